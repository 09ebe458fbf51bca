//! The directories of the tables. Each installation of a snapshot creates a new directory, called a generation, and a
//! pointer file names the current generation.
//!
//! ```text
//!   DIR/tables/           generation 0: no snapshot was ever installed
//!   DIR/tables-000001/    generation 1, and so on; one is live, a crash may leave others
//!   DIR/live              the pointer: number · position of the snapshot; missing for generation 0
//!
//!   prepare ──▶ a whole new directory, synced, opened ──▶ switch: live.new ─rename─▶ live, synced ──▶ old one removed
//!               a crash leaves an orphan                   the atomic step            when its last reader is done
//! ```
//!
//! Orphans are removed only after the live generation was opened: if the pointer is damaged, no tables are lost.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use consensus_api::{LogId, SnapshotFile};
use parking_lot::Mutex;
use rocksdb::DB;
use serde::{Deserialize, Serialize};

use crate::database::open_error;
use crate::directory;
use crate::error::StorageError;
use crate::file_sizes::{Background, FileSizes};
use crate::files;
use crate::manifest_repair;
use crate::preflight;
use crate::record::{decode, encode};
use crate::settings::{self, DEFAULT, MEMORY_BYTES_DEFAULT};

const POINTER: &str = "live";
const NEXT_POINTER: &str = "live.new";
/// The directory of the blank tables that stand in for damaged tables. The pointer never names it.
const PLACEHOLDER: &str = "tables-blank";
/// Files with these extensions never change, so a hard link is as good as a copy.
const IMMUTABLE: [&str; 2] = ["sst", "blob"];
/// The open-file limit of read-only tables, which a running node opens beside its own. It is RocksDB's minimum.
const READ_ONLY_FILES_MAX: i32 = 20;

/// The content of the pointer file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LivePointer {
    pub(crate) number: u64,
    /// The last entry that the installed snapshot covers.
    pub(crate) installed: Option<LogId>,
}

pub(crate) struct Generation {
    // Dropped, and so closed, before `directory` removes the files.
    pub(crate) db: DB,
    pub(crate) names: Arc<[String]>,
    /// The background compaction of the tables. The mutex is held during a manual compaction.
    pub(crate) background: Mutex<Background>,
    /// A description of the damage, once the tables are known to need a [repair](crate::repair).
    pub(crate) damage: OnceLock<String>,
    number: u64,
    directory: GenerationDir,
}

/// The directory of a generation, which is removed on drop if `delete_on_drop` is set.
struct GenerationDir {
    path: PathBuf,
    delete_on_drop: AtomicBool,
}

impl Drop for GenerationDir {
    fn drop(&mut self) {
        if self.delete_on_drop.load(Ordering::Acquire) {
            files::discard(&self.path);
        }
    }
}

impl Generation {
    fn open(
        path: PathBuf,
        number: u64,
        names: &Arc<[String]>,
        memory_bytes: usize,
    ) -> Result<Generation, StorageError> {
        let options = settings::tables_open(memory_bytes);
        if preflight::exists(&path)? {
            let known = |found: &String| found == DEFAULT || names.contains(found);
            if let Some(found) = list_tables(&path)?.into_iter().find(|found| !known(found)) {
                return Err(StorageError::UnknownTable { path, found });
            }
        }
        // Compactions begin immediately, and opening the log needs free space too.
        let free_bytes = files::file_system(path.parent().unwrap_or(&path))?.available_bytes / 2;
        let background = FileSizes::of(&path).background_within(free_bytes);
        let db = DB::open_cf_descriptors(&options, &path, settings::table_families(names, memory_bytes, background))
            .map_err(|source| open_error(&path, "open the tables", source))?;
        let generation = Generation {
            db,
            names: names.clone(),
            background: Mutex::new(background),
            damage: OnceLock::new(),
            number,
            directory: GenerationDir { path, delete_on_drop: AtomicBool::new(false) },
        };
        generation.check_files()?;
        Ok(generation)
    }

    /// Opens the tables read-only. A missing table reads as empty: a node that was killed during its first start
    /// may lack some tables.
    pub(crate) fn open_to_read(path: &Path, names: &Arc<[String]>) -> Result<Generation, StorageError> {
        Generation::open_read_only(path, names, true)
    }

    /// Works like [`open_to_read`](Generation::open_to_read), but a missing or short file fails only the reads that need it.
    pub(crate) fn open_damaged(path: &Path, names: &Arc<[String]>) -> Result<Generation, StorageError> {
        Generation::open_read_only(path, names, false)
    }

    fn open_read_only(path: &Path, names: &Arc<[String]>, checks_files: bool) -> Result<Generation, StorageError> {
        let mut current = list_tables(path)?;
        current.retain(|name| names.contains(name));
        let families = settings::table_families(&current, MEMORY_BYTES_DEFAULT, Background::Nothing);
        let mut options = settings::tables_open(MEMORY_BYTES_DEFAULT);
        options.set_max_open_files(READ_ONLY_FILES_MAX);
        options.set_paranoid_checks(checks_files);
        let db = DB::open_cf_descriptors_read_only(&options, path, families, false)
            .map_err(StorageError::rocks("open the tables of a snapshot"))?;
        let directory = GenerationDir { path: path.to_owned(), delete_on_drop: AtomicBool::new(false) };
        let (background, damage) = (Mutex::new(Background::Nothing), OnceLock::new());
        Ok(Generation { db, names: names.clone(), background, damage, number: 0, directory })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.directory.path
    }

    pub(crate) fn is_placeholder(&self) -> bool {
        self.path().ends_with(PLACEHOLDER)
    }

    fn set_delete_on_drop(&self, delete_on_drop: bool) {
        self.directory.delete_on_drop.store(delete_on_drop, Ordering::Release);
    }
}

pub(crate) struct Generations {
    root: PathBuf,
    names: Arc<[String]>,
    memory_bytes: usize,
    pointer: Mutex<PointerState>,
}

struct PointerState {
    live: LivePointer,
    /// Whether the pointer was replaced but not synced. No further switch is allowed then.
    uncertain: bool,
}

impl Generations {
    /// Opens the live generation; creates generation 0 in an empty directory.
    pub(crate) fn open(
        root: &Path,
        names: &[&str],
        memory_bytes: usize,
    ) -> Result<(Generations, Generation), StorageError> {
        let names: Arc<[String]> = names.iter().map(|name| (*name).to_owned()).collect();
        let live = read_pointer(root)?;
        let path = live_path(root, live)?;
        manifest_repair::cut_off(&path, None)?;
        let generation = Generation::open(path, live.number, &names, memory_bytes)?;
        let pointer = Mutex::new(PointerState { live, uncertain: false });
        Ok((Generations { root: root.to_owned(), names, memory_bytes, pointer }, generation))
    }

    /// Opens blank tables in place of the live generation, which is damaged. The pointer and all generations stay as
    /// they are until the next [`switch`](Generations::switch).
    pub(crate) fn open_placeholder(
        root: &Path,
        names: &[&str],
        memory_bytes: usize,
    ) -> Result<(Generations, Generation), StorageError> {
        let names: Arc<[String]> = names.iter().map(|name| (*name).to_owned()).collect();
        // The next generation must not overwrite any other, nor be named by the old pointer before it is complete.
        let on_disk = generations_in(root)?.iter().filter_map(|path| number_of(path)).max();
        let number = on_disk.max(read_pointer(root).ok().map(|live| live.number)).unwrap_or(0);
        let path = root.join(PLACEHOLDER);
        files::remove(&path)?;
        let placeholder = Generation::open(path, number, &names, memory_bytes)?;
        placeholder.set_delete_on_drop(true);
        let pointer = Mutex::new(PointerState { live: LivePointer { number, installed: None }, uncertain: false });
        Ok((Generations { root: root.to_owned(), names, memory_bytes, pointer }, placeholder))
    }

    pub(crate) fn live(&self) -> LivePointer {
        self.pointer.lock().live
    }

    /// Creates and opens the next generation from these files in `from`. If it is dropped before
    /// [`switch`](Generations::switch), its directory is removed.
    pub(crate) fn prepare(&self, from: &Path, manifest: &[SnapshotFile]) -> Result<Generation, StorageError> {
        let number = self.live().number + 1;
        let path = path_of(&self.root, number);
        let prepared = link_or_copy(&path, from, manifest)
            .and_then(|()| Generation::open(path.clone(), number, &self.names, self.memory_bytes));
        match prepared {
            Ok(generation) => {
                generation.set_delete_on_drop(true);
                files::sync_directory(&path)?;
                Ok(generation)
            }
            Err(error) => {
                files::discard(&path);
                Err(error)
            }
        }
    }

    /// Makes a prepared generation live. After [`StorageError::PointerNotSynced`], either generation may be live; after
    /// any other error, the old generation is live.
    pub(crate) fn switch(&self, next: &Generation, installed: LogId) -> Result<(), StorageError> {
        let mut pointer = self.pointer.lock();
        if pointer.uncertain {
            return Err(StorageError::EarlierWriteFailed);
        }
        assert_eq!(next.number, pointer.live.number + 1, "two installations at the same time");
        let live = LivePointer { number: next.number, installed: Some(installed) };
        let mut bytes = Vec::new();
        encode(|| "the pointer to the tables".into(), &live, &mut bytes)?;
        let (temporary, path) = (self.root.join(NEXT_POINTER), self.root.join(POINTER));
        files::write_synced(&temporary, &bytes).inspect_err(|_| files::discard(&temporary))?;
        fs::rename(&temporary, &path).map_err(StorageError::io("rename", &temporary))?;
        next.set_delete_on_drop(false);
        if let Err(source) = files::sync_directory(&self.root) {
            pointer.uncertain = true;
            return Err(StorageError::PointerNotSynced { path, source: Box::new(source) });
        }
        pointer.live = live;
        Ok(())
    }

    /// Writes the pointer again if its file is missing or damaged.
    pub(crate) fn restore_pointer(&self) -> Result<(), StorageError> {
        let pointer = self.pointer.lock();
        if pointer.uncertain || read_pointer(&self.root).is_ok_and(|stored| stored == pointer.live) {
            return Ok(());
        }
        tracing::warn!("the pointer to the tables is damaged, and is written again; check the disk");
        files::write_note(&self.root.join(POINTER), &pointer.live)
    }

    /// Removes the directory of a replaced generation once its last reader is done.
    pub(crate) fn retire(&self, old: &Generation) {
        assert_ne!(old.number, self.live().number, "the live tables are not removed");
        old.set_delete_on_drop(true);
    }

    /// Removes the files of interrupted installations.
    pub(crate) fn remove_orphans(&self) -> Result<(), StorageError> {
        let live = path_of(&self.root, self.live().number);
        for path in generations_in(&self.root)?.into_iter().filter(|path| *path != live) {
            tracing::info!(path = %path.display(), "removed unused tables");
            files::discard(&path);
        }
        files::discard(&self.root.join(NEXT_POINTER));
        files::discard(&self.root.join(PLACEHOLDER));
        Ok(())
    }
}

pub(crate) fn list_tables(path: &Path) -> Result<Vec<String>, StorageError> {
    DB::list_cf(&settings::tables_open(MEMORY_BYTES_DEFAULT), path).map_err(StorageError::rocks("list the tables"))
}

/// Reads the pointer. A missing pointer means generation 0.
pub(crate) fn read_pointer(root: &Path) -> Result<LivePointer, StorageError> {
    match files::read_if_exists(&root.join(POINTER))? {
        Some(bytes) => decode("the pointer to the tables", &bytes),
        None => Ok(LivePointer::default()),
    }
}

/// Returns the path of the live tables. The tables may be missing, and are then created, only if no snapshot was ever
/// installed.
pub(crate) fn live_path(root: &Path, live: LivePointer) -> Result<PathBuf, StorageError> {
    let path = path_of(root, live.number);
    // If both the pointer and generation 0 are missing, another generation may hold the data: a blank generation 0 must
    // not replace it.
    let orphaned = live.number == 0 && !path.exists() && !generations_in(root)?.is_empty();
    if orphaned || (live.number > 0 && !path.join("CURRENT").exists()) {
        return Err(StorageError::MissingTables { path });
    }
    Ok(path)
}

pub(crate) fn path_of(root: &Path, number: u64) -> PathBuf {
    match number {
        0 => root.join(directory::TABLES),
        _ => root.join(format!("{}-{number:06}", directory::TABLES)),
    }
}

/// Returns the number in the name of a generation's directory. The name of generation 0 has none.
fn number_of(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.rsplit_once('-')?.1.parse().ok()
}

pub(crate) fn generations_in(root: &Path) -> Result<Vec<PathBuf>, StorageError> {
    let mut found = Vec::new();
    for item in fs::read_dir(root).map_err(StorageError::io("list", root))? {
        let name = item.map_err(StorageError::io("list", root))?.file_name();
        if name.to_str().is_some_and(is_generation) {
            found.push(root.join(name));
        }
    }
    Ok(found)
}

fn is_generation(name: &str) -> bool {
    let Some(rest) = name.strip_prefix(directory::TABLES) else { return false };
    let number = rest.strip_prefix('-');
    rest.is_empty() || number.is_some_and(|number| number.len() >= 6 && number.bytes().all(|b| b.is_ascii_digit()))
}

/// Creates the directory `path` durably, with hard links to or copies of the files in the manifest.
fn link_or_copy(path: &Path, from: &Path, manifest: &[SnapshotFile]) -> Result<(), StorageError> {
    files::remove(path)?;
    files::create_directory(path)?;
    for file in manifest {
        let (source, target) = (from.join(&file.name), path.join(&file.name));
        let immutable = Path::new(&file.name)
            .extension()
            .is_some_and(|extension| IMMUTABLE.iter().any(|immutable| extension == *immutable));
        if immutable && fs::hard_link(&source, &target).is_ok() {
            continue;
        }
        fs::copy(&source, &target).map_err(StorageError::io("copy", &source))?;
        files::sync_file(&target)?;
    }
    files::sync_directory(path)
}
