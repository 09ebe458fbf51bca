//! The API for tests: a disk on which processes run, and which can lose power, fail, hang, be slow or fill up.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::hooks;
use crate::shadow::{Inode, Shadow};

const LIBRARY: &str = "libpower_loss.so";
const BLOCK_BYTES: usize = 4096;

/// What a power failure does to bytes that were not synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnsyncedData {
    /// All unsynced bytes are lost.
    Lost,
    /// Some unsynced bytes survive, chosen at random for each file with this seed.
    Torn(u64),
}

/// The effect of a power failure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    /// The number of bytes lost, at the ends of files and in lost files.
    pub bytes: u64,
    /// The number of file names lost.
    pub names: usize,
    /// The number of file names that reappeared because their removal was not durable.
    pub returned: usize,
}

/// A directory that keeps only synced data when [`lose_power`](Disk::lose_power) is called. Start processes on it with
/// its [`environment`](Disk::environment).
#[derive(Debug)]
pub struct Disk {
    root: PathBuf,
    shadow: Shadow,
}

impl Disk {
    /// Creates a disk in `directory`. The disk's files are in the subdirectory `files`, and any files already there
    /// count as durable.
    ///
    /// # Errors
    /// Fails if the directories cannot be created or read, or if `files` contains anything but files and directories
    /// with UTF-8 names.
    pub fn new(directory: &Path) -> io::Result<Disk> {
        let (root, shadow) = (directory.join("files"), directory.join("durable"));
        fs::create_dir_all(&root)?;
        fs::create_dir_all(&shadow)?;
        let disk = Disk { root: root.canonicalize()?, shadow: Shadow::at(shadow.canonicalize()?) };
        disk.reset_shadow()?;
        Ok(disk)
    }

    /// Returns the absolute path of the directory that holds the disk's files.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the environment variables for a process on this disk. `library` is the result of [`library_beside`].
    pub fn environment(&self, library: &Path) -> [(&'static str, OsString); 3] {
        [
            ("LD_PRELOAD", library.into()),
            (hooks::ROOT, self.root.clone().into()),
            (hooks::SHADOW, self.shadow.directory().into()),
        ]
    }

    /// Simulates a power failure: reduces the files to what is durable, clears all injected faults, and returns what
    /// was lost. Kill all processes on the disk first.
    ///
    /// # Errors
    /// Fails if the files or the record of durable data cannot be read or rewritten.
    ///
    /// # Panics
    /// If no process has run on the disk with the library preloaded since the last power failure, or if a process
    /// overwrote synced bytes. The result would be meaningless in both cases.
    pub fn lose_power(&self, unsynced: UnsyncedData) -> io::Result<Loss> {
        assert!(self.shadow.is_watched(), "no process ran on {} with the library preloaded", self.root.display());
        self.check_append_only()?;
        let before = sizes(&self.root)?;
        let root = fs::metadata(&self.root)?.ino();
        clear(&self.root)?;
        Rebuild { shadow: &self.shadow, unsynced, restored: BTreeSet::new() }.directory(root, &self.root)?;
        let after = sizes(&self.root)?;
        self.reset_shadow()?;
        let lost = |(path, bytes): (&PathBuf, &u64)| bytes.saturating_sub(after.get(path).copied().unwrap_or(0));
        Ok(Loss {
            bytes: before.iter().map(lost).sum(),
            names: before.keys().filter(|path| !after.contains_key(*path)).count(),
            returned: after.keys().filter(|path| !before.contains_key(*path)).count(),
        })
    }

    /// Makes the next sync on the disk fail with `EIO`.
    ///
    /// # Errors
    /// Fails if the control file for this fault cannot be written.
    pub fn fail_next_sync(&self) -> io::Result<()> {
        self.shadow.arm_sync_failure()
    }

    /// Returns whether the sync requested by [`fail_next_sync`](Disk::fail_next_sync) has failed.
    pub fn has_sync_failed(&self) -> bool {
        self.shadow.has_sync_failed()
    }

    /// Kills each process that is started from now until the next power failure at its `sync`-th sync, counted from 1.
    /// The kill comes before the sync has any effect. A test can thus try every moment at which a power failure makes a
    /// difference.
    ///
    /// # Errors
    /// Fails if the control file for this fault cannot be written.
    pub fn kill_at_sync(&self, sync: u64) -> io::Result<()> {
        self.shadow.arm_kill(sync)
    }

    /// Makes every write and every sync hang, like `fsfreeze`, until [`thaw`](Disk::thaw) or a power failure.
    ///
    /// # Errors
    /// Fails if the control file for this fault cannot be written.
    pub fn freeze(&self) -> io::Result<()> {
        self.shadow.freeze()
    }

    /// Undoes [`freeze`](Disk::freeze). Does nothing if the disk is not frozen.
    ///
    /// # Errors
    /// Fails if the control file for this fault cannot be removed.
    pub fn thaw(&self) -> io::Result<()> {
        self.shadow.thaw()
    }

    /// Makes every sync hang until [`end_sync_delay`](Disk::end_sync_delay) or a power failure. Writes still succeed,
    /// as they would into the page cache.
    ///
    /// # Errors
    /// Fails if the control file for this fault cannot be written.
    pub fn hang_syncs(&self) -> io::Result<()> {
        self.shadow.delay_syncs(Duration::MAX)
    }

    /// Makes every sync take `delay` longer, rounded down to milliseconds, until
    /// [`end_sync_delay`](Disk::end_sync_delay) or a power failure.
    ///
    /// # Errors
    /// Fails if the control file for this fault cannot be written.
    pub fn delay_syncs(&self, delay: Duration) -> io::Result<()> {
        self.shadow.delay_syncs(delay)
    }

    /// Removes the sync delay and releases hanging syncs. Does nothing if there is no delay.
    ///
    /// # Errors
    /// Fails if the control file for this fault cannot be removed.
    pub fn end_sync_delay(&self) -> io::Result<()> {
        self.shadow.end_sync_delay()
    }

    /// Makes every write fail with `ENOSPC`, until [`free_capacity`](Disk::free_capacity) or a power failure.
    ///
    /// # Errors
    /// Fails if the control file for this fault cannot be written.
    pub fn fill(&self) -> io::Result<()> {
        self.shadow.fill(&self.root)
    }

    /// Makes the disk full for `path` and everything below it, like a quota. `path` must be below the disk's root,
    /// but need not exist. The call replaces an earlier fill.
    ///
    /// # Errors
    /// Fails if the control file for this fault cannot be written.
    pub fn fill_beneath(&self, path: &Path) -> io::Result<()> {
        self.shadow.fill(path)
    }

    /// Undoes [`fill`](Disk::fill) or [`fill_beneath`](Disk::fill_beneath).
    ///
    /// # Errors
    /// Fails if the disk is not full, or if the control file for this fault cannot be removed.
    pub fn free_capacity(&self) -> io::Result<()> {
        self.shadow.free_capacity()
    }

    /// Resets the shadow, so that all existing files count as durable and no fault is active.
    fn reset_shadow(&self) -> io::Result<()> {
        clear(self.shadow.directory())?;
        let mut waiting = vec![self.root.clone()];
        while let Some(directory) = waiting.pop() {
            let names = self.shadow.list(&directory)?;
            self.shadow.set_durable_names(fs::metadata(&directory)?.ino(), &names)?;
            for name in names {
                if name.is_directory {
                    waiting.push(directory.join(name.name));
                } else {
                    self.shadow.set_durable_bytes(name.inode, u64::MAX)?;
                }
            }
        }
        Ok(())
    }

    /// Checks that no synced bytes but padding were overwritten. The check is impossible after a failed sync, which leaves zeros.
    fn check_append_only(&self) -> io::Result<()> {
        if self.shadow.has_sync_failed() {
            return Ok(());
        }
        for inode in self.shadow.pinned()? {
            let live = fs::read(self.shadow.live(inode))?;
            let durable = read_if_exists(&self.shadow.durable(inode))?;
            let common = live.len().min(self.shadow.final_bytes(inode)? as usize);
            assert!(live[..common] == durable[..common], "inode {inode} was synced and then overwritten in place");
        }
        Ok(())
    }
}

/// Finds the shared library next to a program that Cargo built, or in the subdirectory `deps`.
///
/// # Errors
/// Fails with [`io::ErrorKind::NotFound`] if the library is in neither directory.
pub fn library_beside(program: &Path) -> io::Result<PathBuf> {
    let directory = program.parent().unwrap_or(program);
    let places = [directory.join("deps").join(LIBRARY), directory.join(LIBRARY)];
    places.into_iter().find(|path| path.exists()).ok_or_else(|| {
        let problem = format!(
            "{LIBRARY} is not in {} or its subdirectory deps; build it with 'cargo build -p power-loss', in this profile",
            directory.display()
        );
        io::Error::new(io::ErrorKind::NotFound, problem)
    })
}

/// Rebuilds the files from the shadow. They keep their inodes, as on a real disk.
struct Rebuild<'a> {
    shadow: &'a Shadow,
    unsynced: UnsyncedData,
    /// The files that have already been restored. A file with several names must be restored only once.
    restored: BTreeSet<Inode>,
}

impl Rebuild<'_> {
    fn directory(&mut self, inode: Inode, path: &Path) -> io::Result<()> {
        for name in self.shadow.durable_names(inode)? {
            let path = path.join(&name.name);
            if name.is_directory {
                fs::create_dir(&path)?;
                self.directory(name.inode, &path)?;
            } else {
                let live = self.shadow.live(name.inode);
                if self.restored.insert(name.inode) {
                    fs::write(&live, self.bytes(name.inode)?)?;
                }
                fs::hard_link(live, &path)?;
            }
        }
        Ok(())
    }

    fn bytes(&self, inode: Inode) -> io::Result<Vec<u8>> {
        let mut bytes = read_if_exists(&self.shadow.durable(inode))?;
        if let UnsyncedData::Torn(seed) = self.unsynced {
            let live = fs::read(self.shadow.live(inode))?;
            let (durable_length, synced) = (bytes.len(), self.shadow.final_bytes(inode)? as usize);
            // A short write into long padding must be torn as often as any other write.
            let written = live.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            let written = if live.len() > durable_length && synced == durable_length { live.len() } else { written };
            if written > synced {
                bytes.truncate(synced);
                tear(&mut bytes, &live[..written], &mut Rng(seed ^ inode));
                bytes.resize(bytes.len().max(durable_length), 0);
            }
        }
        Ok(bytes)
    }
}

/// Adds some unsynced bytes: none, a prefix, a prefix followed by zeros (the length was saved before the blocks), or
/// some blocks and not others.
fn tear(bytes: &mut Vec<u8>, live: &[u8], rng: &mut Rng) {
    let synced = bytes.len();
    let kept = synced + rng.below(live.len() - synced + 1);
    match rng.below(4) {
        0 => {}
        1 => bytes.extend_from_slice(&live[synced..kept]),
        2 => {
            bytes.extend_from_slice(&live[synced..kept]);
            bytes.resize(live.len(), 0);
        }
        _ => {
            bytes.extend_from_slice(&live[synced..]);
            let mut block = synced;
            while block < bytes.len() {
                let end = ((block / BLOCK_BYTES + 1) * BLOCK_BYTES).min(bytes.len());
                if rng.below(2) == 0 {
                    bytes[block..end].fill(0);
                }
                block = end;
            }
        }
    }
}

/// A SplitMix64 random number generator (Steele, Lea, Flood 2014).
struct Rng(u64);

impl Rng {
    /// Returns a random number below `bound`, which must not be zero. The result is slightly biased.
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^= bits >> 31;
        (bits % bound as u64) as usize
    }
}

fn read_if_exists(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        file => drop(file?.read_to_end(&mut bytes)?),
    }
    Ok(bytes)
}

/// Returns all files below `root` with their lengths.
fn sizes(root: &Path) -> io::Result<BTreeMap<PathBuf, u64>> {
    let mut found = BTreeMap::new();
    let mut waiting = vec![root.to_owned()];
    while let Some(directory) = waiting.pop() {
        for item in fs::read_dir(directory)? {
            let item = item?;
            if item.file_type()?.is_dir() {
                waiting.push(item.path());
            } else {
                found.insert(item.path(), item.metadata()?.len());
            }
        }
    }
    Ok(found)
}

/// Empties a directory. The directory keeps its inode.
fn clear(directory: &Path) -> io::Result<()> {
    for item in fs::read_dir(directory)? {
        let item = item?;
        if item.file_type()?.is_dir() { fs::remove_dir_all(item.path())? } else { fs::remove_file(item.path())? }
    }
    Ok(())
}
