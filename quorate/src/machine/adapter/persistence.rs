//! Saves and restores the state together with the header and the sessions.
//!
//! | the state is | after each batch | a checkpoint writes to the tables |
//! | --- | --- | --- |
//! | in memory | nothing is written | the state as a stream |
//! | on disk | the tables are written | nothing |
//! | in the program's database | the database commits | the header, and [on demand](crate::machine::full_snapshots) a stream |

use std::sync::atomic::Ordering;

use consensus_api::{StoreError, TableBatch, Tables};
use replica::catch_panic;

use super::Adapter;
use crate::machine::checkpoint::{Checkpoint, Content};
use crate::machine::error::MachineError;
use crate::machine::executor::MachineKind;
use crate::machine::metadata;
use crate::machine::sessions::Sessions;
use crate::machine::tables::{self, Header, SavedBy};

impl Adapter {
    /// Replaces the state by the stored state, if there is one.
    pub(super) fn load(&mut self) -> Result<(), MachineError> {
        let header = Header::read(&*self.tables)?;
        header.iter().try_for_each(|header| self.check_header(header))?;
        self.progress.build.check(&*self.tables)?;
        let saved_by = header.as_ref().and_then(|header| header.extension.saved_by);
        // A state that another version has saved is saved again, so that the next build is compared with this build.
        let is_current =
            self.kind != MachineKind::InMemory || saved_by.is_some_and(|it| it.version == self.progress.build.version);
        self.saved = header.as_ref().map(Header::index).filter(|_| is_current);
        if self.kind == MachineKind::OwnDatabase {
            self.load_database(header)?;
        } else if let Some(header) = header {
            self.restore_stream(&header)?;
            self.continue_from(header, &*self.tables.clone())?;
        }
        self.progress.keys_max.store(self.sessions.keys_max(), Ordering::Release);
        self.state_hash.update(&*self.executor)?;
        saved_by.map_or(Ok(()), |saved_by| self.check_unchanged(saved_by))
    }

    /// Fails if a build of the same version has saved another state than this build has restored.
    fn check_unchanged(&self, saved: SavedBy) -> Result<(), MachineError> {
        // The fingerprint may only depend on the order of a set, which does no harm to a single node. A format of the
        // program has no exact hash, and passes.
        let exact_hash = || Some(self.executor.copy()?.save(&mut std::io::sink()).ok()??.hash);
        let is_same = || saved.fingerprint == self.state_hash.last() || exact_hash() == saved.exact_hash;
        if saved.version != self.progress.build.version || is_same() {
            return Ok(());
        }
        Err(MachineError::VersionNotRaised { what: "the state", version: saved.version })
    }

    fn check_header(&self, header: &Header) -> Result<(), MachineError> {
        if header.kind() != self.kind {
            return Err(MachineError::OtherKind { kind: header.kind().description() });
        }
        self.check_version(header.index(), header.version())
    }

    fn restore_stream(&mut self, header: &Header) -> Result<(), MachineError> {
        tables::read_stream(&*self.tables, header.stream, |saved| catch_panic(|| self.executor.restore(saved))?)
    }

    /// Continues from the database. The tables are ahead of it only if they come from a peer or from a backup.
    fn load_database(&mut self, of_tables: Option<Header>) -> Result<(), MachineError> {
        let index_in = |stored: &dyn Tables| Header::read(stored).map(|header| header.map(|it| it.index()));
        let mut stored = metadata::load(&*self.executor)?;
        if let Some(header) = &of_tables
            && index_in(&stored)? < Some(header.index())
        {
            if header.has_stream() {
                self.restore_stream(header)?;
                stored = metadata::load(&*self.executor)?;
            }
            if index_in(&stored)? != Some(header.index()) {
                return Err(MachineError::DatabaseBehind { index: header.index() });
            }
        }
        // At the same index the tables count, because only they know that a backup now belongs to a new cluster.
        let newest = Header::read(&stored)?.into_iter().chain(of_tables).max_by_key(Header::index);
        newest.map_or(Ok(()), |header| self.check_header(&header).and_then(|()| self.continue_from(header, &stored)))
    }

    fn continue_from(&mut self, header: Header, sessions: &dyn Tables) -> Result<(), MachineError> {
        self.sessions = Sessions::load(sessions)?;
        self.progress.version.store(header.version(), Ordering::Release);
        (self.index_offset, self.applied) = (header.extension.index_offset, header.into_applied());
        self.progress.log_time_ms.store(self.applied.log_time.millis, Ordering::Release);
        Ok(())
    }

    /// Returns the header and the changes that are not stored yet, apart from a stream.
    fn take_changes(&mut self) -> Result<(Header, TableBatch), MachineError> {
        let mut batch = TableBatch::default();
        self.executor.take_changes(&mut batch);
        self.sessions.take_changes(&mut batch)?;
        Ok((Header::new(&self.applied, self.progress.version(), self.kind, self.index_offset), batch))
    }

    pub(super) fn end_batch(&mut self) -> Result<(), StoreError> {
        if self.kind == MachineKind::InMemory {
            return Ok(());
        }
        let has_new_shapes = self.executor.has_new_shapes();
        let (header, mut batch) = self.take_changes()?;
        header.put(&mut batch)?;
        if self.kind == MachineKind::OwnDatabase {
            return Ok(metadata::commit(&*self.executor, &batch)?);
        }
        self.saved = Some(header.index());
        self.tables.write(batch)?;
        // If a crash lost the shape, a build with another type could replay the log unnoticed.
        if has_new_shapes { self.tables.flush() } else { Ok(()) }
    }

    /// Copies the state for a checkpoint, unless the tables or the last checkpoint have it. A database is copied only if
    /// the checkpoint `is_full`.
    pub(super) fn begin_checkpoint(&mut self, is_full: bool) -> Result<(), MachineError> {
        let index = self.applied.position.index;
        if self.saved == Some(index) && (!is_full || Header::read(&*self.tables)?.is_some_and(|it| it.has_stream())) {
            return Ok(());
        }
        self.checkpoints.clone().begin(|| {
            let (header, batch) = self.take_changes()?;
            let mut content =
                self.executor.copy().map_or(Content::Nothing, |it| Content::State(it, self.progress.build.version));
            let synced = self.executor.with_database(&mut |database| {
                database.sync()?;
                if let Some(demand) = self.progress.demand.clone().filter(|_| is_full) {
                    content =
                        Content::Database(database.snapshot().unwrap_or_else(|error| Box::new(|_| Err(error))), demand);
                }
                Ok(())
            });
            synced.map_err(MachineError::Database)?;
            self.saved = Some(index);
            Ok(Checkpoint { header, batch, content })
        })
    }
}
