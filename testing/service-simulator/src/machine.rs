//! The key-value state machine, with a cost for each change and a check that all nodes apply the same entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{
    AppliedState, DigestTask, LogIndex, Lookahead, Record, SharedEntry, StateMachine, StoreError, WriteTask,
};
use kv_machine::KvMachine;
use parking_lot::Mutex;
use runtime::simulation::spend;

use crate::Costs;

/// A state machine whose changes take longer than this applies one entry at a time, and none on the engine's thread.
const QUICK_CHANGE_NS_MAX: u64 = 100_000;

/// The first hash of the log up to each index at which a batch has ended. It covers all earlier entries.
pub(crate) type Hashes = Arc<Mutex<BTreeMap<LogIndex, u64>>>;

/// It offers no table writer, which needs a real thread. The applier then writes the tables itself.
pub(crate) struct TimedMachine {
    pub(crate) machine: KvMachine,
    pub(crate) costs: Arc<Mutex<Costs>>,
    pub(crate) hashes: Hashes,
}

impl StateMachine for TimedMachine {
    fn apply(&mut self, entries: &[SharedEntry]) -> Result<Vec<Bytes>, StoreError> {
        let (before, change_ns) = (self.machine.revision(), self.costs.lock().change_ns);
        let replies = self.machine.apply(if change_ns > QUICK_CHANGE_NS_MAX { &entries[..1] } else { entries })?;
        spend(Duration::from_nanos((self.machine.revision() - before) * change_ns));
        let AppliedState { position, hash, .. } = self.machine.applied()?;
        let first = *self.hashes.lock().entry(position.index).or_insert(hash);
        assert_eq!(first, hash, "agreement: two nodes have applied different entries up to {}", position.index);
        Ok(replies)
    }

    fn is_quick(&self, entries: &[SharedEntry]) -> bool {
        self.costs.lock().change_ns <= QUICK_CHANGE_NS_MAX && self.machine.is_quick(entries)
    }

    fn applied(&self) -> Result<AppliedState, StoreError> {
        self.machine.applied()
    }

    fn version(&self) -> u32 {
        self.machine.version()
    }

    fn persisted(&self) -> Result<LogIndex, StoreError> {
        self.machine.persisted()
    }

    fn apply_noops(&mut self, run: Record) -> Result<(), StoreError> {
        self.machine.apply_noops(run)
    }

    fn lookahead(&self) -> Option<Lookahead> {
        self.machine.lookahead()
    }

    fn tick_interval(&self) -> Option<Duration> {
        self.machine.tick_interval()
    }

    fn begin_write_tables(&mut self) -> Result<WriteTask, StoreError> {
        self.machine.begin_write_tables()
    }

    fn prepare_install(&mut self) -> Result<(), StoreError> {
        self.machine.prepare_install()
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.machine.flush()
    }

    fn reload(&mut self) -> Result<AppliedState, StoreError> {
        self.machine.reload()
    }

    fn digest(&mut self) -> Result<DigestTask, StoreError> {
        self.machine.digest()
    }
}
