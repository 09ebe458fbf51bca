//! Applies the [steps of an import](kv_api::ImportStep).
//!
//! The items go straight to the tables, [beyond the last change](crate::tables::import), and bypass the index and the
//! change log. Each step is one batch together with the applied index, so a restart or a snapshot finds a whole number
//! of steps. The last step moves the start of the change log behind the items, and reloads the state as after an
//! installed snapshot.
//!
//! A client's write takes the number of the first item. So the batch with that write first discards the import.

use std::ops::ControlFlow;

use bytes::Bytes;
use consensus_api::{AppliedState, StateMachine, TableBatch, codec};
use kv_api::{Change, ImportError, ImportReply, ImportRequest, ImportStep, ImportedLease, KvLimits, ScanItem};
use twox_hash::XxHash3_64;

use super::KvMachine;
use crate::error::KvError;
use crate::sessions::{Sessions, session_store};
use crate::state::history::flush::QueuedWrite;
use crate::state::history::leftovers::Leftovers;
use crate::state::owner::Owner;
use crate::tables::block::{BlockWriter, scan_changes};
use crate::tables::import::ImportRecord;
use crate::tables::read;
use crate::tables::record::{change_bytes, item_hash};
use crate::tables::schema::{
    CHANGES, HISTORY_KEY, IMPORT_KEY, META, MVCC_KEY, PROGRESS_KEY, Progress, REMAINING, VALUES,
};

/// Why a step is not applied: it is rejected without a change, or the machine fails.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Rejected(#[from] ImportError),
    #[error(transparent)]
    Failed(#[from] KvError),
}

impl KvMachine {
    /// Applies a step, and returns the encoded `Result<ImportReply, ImportError>`. The sessions must not be locked.
    pub(super) fn apply_import(&mut self, request: ImportRequest) -> Result<Bytes, KvError> {
        let reply = match self.execute_step(request) {
            Ok(reply) => Ok(reply),
            Err(StepError::Rejected(error)) => Err(error),
            Err(StepError::Failed(error)) => return Err(error),
        };
        // Even a rejected step must not be applied again after a part of a later write; see `Leftovers`.
        self.queue_write()?;
        Ok(codec::encode(&reply)?)
    }

    /// Discards an unfinished import if a key has changed since it began.
    pub(super) fn discard_outdated_import(&mut self) {
        if self.import.as_ref().is_some_and(|record| self.is_outdated(record)) {
            self.discard_import();
        }
    }

    fn is_outdated(&self, record: &ImportRecord) -> bool {
        record.finished_at.is_none() && record.first_number != self.store.read().change_log.next_number()
    }

    fn execute_step(&mut self, ImportRequest { id, step }: ImportRequest) -> Result<ImportReply, StepError> {
        step.check(&KvLimits::APPLIED)?;
        let record = self.import.clone().filter(|record| record.id == id && !self.is_outdated(record));
        match (step, record) {
            (_, Some(record)) if record.finished_at.is_some() => Ok(record.reply()),
            (ImportStep::Begin, Some(record)) => Ok(record.reply()),
            (ImportStep::Begin, None) => self.begin_import(id),
            (ImportStep::Add { offset, .. }, Some(record)) if offset < record.keys => Ok(record.reply()),
            (ImportStep::Add { offset, items }, Some(record)) => {
                check_count(&record, offset)?;
                self.add_items(record, items)
            }
            (ImportStep::Finish { keys, revision, leases }, Some(record)) => {
                check_count(&record, keys)?;
                self.finish_import(record, revision, &leases)
            }
            (ImportStep::Cancel, Some(_)) => {
                self.discard_import();
                self.write_step(TableBatch::default())?;
                Ok(ImportReply::default())
            }
            (ImportStep::Cancel, None) => Ok(ImportReply::default()),
            (ImportStep::Add { .. } | ImportStep::Finish { .. }, None) => Err(ImportError::Discarded.into()),
        }
    }

    fn check_empty(&self) -> Result<(), ImportError> {
        let has_keys = self.store.read().key_count() > 0;
        if has_keys || self.sessions.lock().leases.first().is_some() { Err(ImportError::NotEmpty) } else { Ok(()) }
    }

    /// Forgets an unfinished import. The next write deletes it from the tables.
    fn discard_import(&mut self) {
        if let Some(record) = self.import.take_if(|record| record.finished_at.is_none()) {
            self.leftovers = Some(Leftovers { first: record.first_number, ends_import: true });
        }
    }

    /// Writes the changes of a step, followed by everything else that has changed.
    fn write_step(&mut self, mut step: TableBatch) -> Result<(), KvError> {
        if let Some(record) = &self.import {
            step.put(META, IMPORT_KEY, codec::encode(record)?);
        }
        let write = QueuedWrite { import: step, ..self.take_write()? };
        self.write_now(write)
    }

    fn begin_import(&mut self, id: u64) -> Result<ImportReply, StepError> {
        self.check_empty()?;
        self.discard_import();
        let first_number = self.store.read().change_log.next_number();
        self.import = Some(ImportRecord { id, first_number, ..ImportRecord::default() });
        self.write_step(TableBatch::default())?;
        Ok(ImportReply::default())
    }

    fn add_items(&mut self, mut record: ImportRecord, items: Vec<ScanItem>) -> Result<ImportReply, StepError> {
        let (mut batch, mut writer) = (TableBatch::default(), BlockWriter::default());
        for ScanItem { key, item } in items {
            if key.0 <= record.last_key.0 {
                return Err(ImportError::Invalid("its keys do not ascend".to_owned()).into());
            }
            let (number, hash) = (record.numbers().end, item_hash(&key, &item, XxHash3_64::oneshot(&item.value)));
            record.keys += 1;
            record.key_bytes += key.len() as u64;
            record.items_bytes += change_bytes(&key, item.value.len()) as u64;
            record.items_hash = record.items_hash.wrapping_add(hash);
            record.mod_revision_max = record.mod_revision_max.max(item.mod_revision);
            record.last_key = key.clone();
            writer.put(&mut batch, number, &Change { revision: item.mod_revision, key, item: Some(item) });
        }
        writer.finish(&mut batch);
        let reply = record.reply();
        self.import = Some(record);
        self.write_step(batch)?;
        Ok(reply)
    }

    fn finish_import(
        &mut self,
        mut record: ImportRecord,
        revision: u64,
        leases: &[ImportedLease],
    ) -> Result<ImportReply, StepError> {
        self.check_empty()?;
        let mut owners = self.imported_leases(&record, leases)?;
        // The cluster's current revision is known to be empty, so the keys need a later revision.
        let revision = revision.max(record.mod_revision_max).max(self.revision() + 1);
        record.finished_at = Some(revision);
        self.wait_until_idle()?;
        let mut last = self.delete_history(record.first_number)?;
        session_store::write_modified(&mut owners, &mut last)?;
        drop(owners);
        self.put_imported_state(&record, revision, &mut last)?;
        let mut write = self.take_write()?;
        // No block of the history that is being deleted may get a mark.
        write.dropped.clear();
        write.deletes_blocks = true;
        write.records.changes.append(&mut last.changes);
        self.store.writes.push(write);
        self.wait_until_idle()?;
        self.reload().map_err(KvError::from)?;
        Ok(record.reply())
    }

    /// Grants the leases apart from the state, and checks that each added item can be attached to its lease.
    fn imported_leases(&self, record: &ImportRecord, leases: &[ImportedLease]) -> Result<Sessions, StepError> {
        let mut owners = Sessions::default();
        for lease in leases {
            let granted = owners.leases.import(*lease, self.applied.log_time);
            granted.map_err(|rejection| ImportError::Lease { id: lease.id, rejection })?;
        }
        let mut failure = None;
        scan_changes(&*self.store.tables, record.numbers(), |_, change| {
            if let Some(Owner::Lease(lease)) = change.item.and_then(|item| item.session).map(Owner::from_stored) {
                if let Err(rejection) = owners.leases.check_attach(lease) {
                    failure = Some(ImportError::Lease { id: lease.0, rejection });
                    return ControlFlow::Break(());
                }
                owners.leases.add_key(lease, &Bytes::copy_from_slice(change.key));
            }
            ControlFlow::Continue(())
        })?;
        match failure {
            Some(error) => Err(error.into()),
            None => Ok(owners),
        }
    }

    /// Returns the batch that deletes all changes before the number `end`. If only the change log were dropped, a key
    /// whose deletion is in the log would return from an older block.
    fn delete_history(&self, end: u64) -> Result<TableBatch, KvError> {
        let mut batch = TableBatch::default();
        for table in [CHANGES, REMAINING, VALUES] {
            read::scan(&*self.store.tables, table, &[], Some(&end.to_be_bytes()), |key, _| {
                batch.delete(table, Bytes::copy_from_slice(key));
                Ok(ControlFlow::Continue(()))
            })?;
        }
        Ok(batch)
    }

    /// Adds the records of a state that has exactly the imported items, and no history before `revision`.
    fn put_imported_state(&self, record: &ImportRecord, revision: u64, batch: &mut TableBatch) -> Result<(), KvError> {
        let mut state = self.store.write();
        let mut mvcc = state.use_mvcc().clone();
        mvcc.compacted = Some(revision);
        let mut start = state.change_log.start();
        (start.number, start.revision) = (record.numbers().end, revision);
        start.bytes_before = state.change_log.end_bytes() + record.items_bytes;
        drop(state);
        let AppliedState { position, log_time, hash, .. } = &self.applied;
        let (index, changes, keys, items_hash) = (position.index, start.number - 1, record.keys, record.items_hash);
        let progress = Progress { index, log_time: *log_time, hash: *hash, revision, changes, keys, items_hash };
        batch.put(META, PROGRESS_KEY, codec::encode(&progress)?);
        batch.put(META, HISTORY_KEY, codec::encode(&start)?);
        batch.put(META, MVCC_KEY, codec::encode(&mvcc)?);
        batch.put(META, IMPORT_KEY, codec::encode(record)?);
        Ok(())
    }
}

fn check_count(record: &ImportRecord, keys: u64) -> Result<(), ImportError> {
    if keys == record.keys {
        return Ok(());
    }
    Err(ImportError::Invalid(format!("it follows {keys} keys, but the import has {}", record.keys)))
}
