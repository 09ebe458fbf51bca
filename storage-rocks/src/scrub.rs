//! Reads all stored data in small steps, to find damage before a client or a peer needs the data.
//!
//! ```text
//!   lengths of the files, manifests ──▶ records of the tables ──▶ records of the log ──▶ its archived entries
//!                                   ──▶ checksums of each snapshot
//! ```
//!
//! A pass checks every file that the next start needs. It rewrites a damaged file whose content is still in memory.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use consensus_api::{LogIndex, ScrubStep, Store};

use crate::directory;
use crate::error::StorageError;
use crate::integrity::{self, Cursor};
use crate::settings::{DEFAULT, ENTRIES};
use crate::snapshots::SnapshotCheck;
use crate::store::RocksStore;

/// One pass over a store. It keeps no file open between two steps, so the caller may pause for any time.
pub struct ScrubPass {
    /// The remaining work, or `None` before the first step.
    stages: Option<VecDeque<Stage>>,
}

enum Stage {
    Tables(Cursor),
    Log(Cursor),
    /// The indexes that remain to be read.
    Archive(RangeInclusive<LogIndex>),
    Snapshot(Box<SnapshotCheck>),
}

impl RocksStore {
    /// Begins a pass of the scrub. Does not access the disk.
    pub fn begin_scrub(&self) -> ScrubPass {
        ScrubPass { stages: None }
    }
}

impl ScrubPass {
    /// Reads about 1 MiB, or one larger record. Damaged tables are marked for a
    /// [repair](RocksStore::open_for_repair), and a damaged snapshot is deleted. Blocks on the disk.
    ///
    /// # Errors
    /// Fails on an I/O error that says nothing about the data. Begin a new pass then.
    pub fn step(&mut self, store: &RocksStore) -> Result<ScrubStep, StorageError> {
        let step = match self.advance(store) {
            Err(error) if error.damage().is_some() => ScrubStep::Damaged(error.to_string()),
            outcome => outcome?,
        };
        let snapshots = store.snapshots();
        let mut counts = snapshots.scrub_counts.lock();
        match &step {
            ScrubStep::Read(bytes) => counts.bytes += *bytes,
            ScrubStep::Done => counts.passes += 1,
            ScrubStep::DamagedSnapshot(_) | ScrubStep::Damaged(_) => {}
        }
        Ok(step)
    }

    fn advance(&mut self, store: &RocksStore) -> Result<ScrubStep, StorageError> {
        let (live, log, snapshots) = (store.tables().live(), store.log(), store.snapshots());
        snapshots.mark_tables_with_damaged_file();
        live.check_undamaged()?;
        let Some(stages) = &mut self.stages else {
            live.check_files_and_manifest().map_err(|error| live.note_damage(error))?;
            integrity::check_files(&log.database().db, &store.path.join(directory::LOG), &[DEFAULT, ENTRIES])?;
            let record = store.path.join(directory::LOG_MANIFEST_LENGTH);
            crate::manifest_repair::check(&store.path.join(directory::LOG), Some(&record))?;
            log.database().check_wal(&store.path.join(directory::LOG))?;
            log.database().replace_damaged_wal(&store.path.join(directory::LOG))?;
            snapshots.generations.restore_pointer()?;
            crate::preflight::check_sorted_files(&store.path)?;
            directory::check_lock_file(&store.path)?;
            self.stages = Some(stages_of(store));
            return Ok(ScrubStep::Read(0));
        };
        let Some(stage) = stages.front_mut() else { return Ok(ScrubStep::Done) };
        let step = match stage {
            Stage::Tables(cursor) => {
                cursor.step(&live.db).map_err(|error| live.note_damage(error))?.map(ScrubStep::Read)
            }
            Stage::Log(cursor) => cursor.step(&log.database().db)?.map(ScrubStep::Read),
            Stage::Archive(rest) => log.check_archived(rest)?.map(ScrubStep::Read),
            Stage::Snapshot(check) => check.step(&snapshots)?,
        };
        if !matches!(step, Some(ScrubStep::Read(_))) {
            stages.pop_front();
        }
        Ok(step.unwrap_or(ScrubStep::Read(0)))
    }
}

fn stages_of(store: &RocksStore) -> VecDeque<Stage> {
    let mut stages =
        VecDeque::from([Stage::Tables(store.tables().live().cursor()), Stage::Log(Cursor::new(&[DEFAULT, ENTRIES]))]);
    stages.push_back(Stage::Archive(LogIndex::ZERO..=store.log().highest()));
    let snapshots = store.snapshots().retained.list();
    stages.extend(snapshots.into_iter().map(|snapshot| Stage::Snapshot(Box::new(SnapshotCheck::new(snapshot)))));
    stages
}
