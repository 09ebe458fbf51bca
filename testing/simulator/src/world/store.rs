//! Reads of a node's store through the multi-version API, and comparisons of the store with the reference model.

use consensus_api::{NodeId, StateMachine};
use kv_machine::mvcc::{self, Op, Outcome, Rejection};
use kv_machine::{Item, KeyRange, KvError, KvReader, ScanLimits};

use crate::checks::{StoreState, Violation};
use crate::trace::Event;
use crate::world::World;

/// Scan limits that admit all items or changes.
pub(super) const NO_LIMITS: ScanLimits = ScanLimits { items_max: usize::MAX, bytes_max: usize::MAX };

impl World {
    /// Returns a reader of the node's store, or `None` if the node is down or paused.
    pub(crate) fn reader(&self, id: NodeId) -> Option<KvReader> {
        self.process(id).filter(|process| !process.paused).map(|process| process.machine.reader())
    }

    /// Reads a range at an explicit revision, and checks the result. Does nothing if the node is down or paused.
    pub(crate) fn read_history(&mut self, id: NodeId, range: &mvcc::Range) -> Result<(), Violation> {
        assert!(range.revision != 0, "a historical read needs a revision");
        let Some(process) = self.process(id).filter(|process| !process.paused) else { return Ok(()) };
        let (applied, reader) = (process.applied_by_tables(), process.machine.reader());
        let found = reader.read(&Op::Range(range.clone())).map_err(|error| Violation::engine(id, error))?;
        let revision = range.revision.cast_unsigned();
        match &found {
            Ok(reply) if revision < reply.revision => self.record(Event::HistoryRead(id, revision)),
            Err(Rejection::Compacted { .. }) => self.record(Event::HistoryCompacted(id, revision)),
            _ => {}
        }
        self.checks.read_history((id, applied), range, &found)
    }

    /// Returns a key's current item as etcd's API reads it: from memory if possible, and otherwise from the tables.
    pub(super) fn peek_mvcc(&self, id: NodeId, key: Vec<u8>) -> Result<Option<Item>, Violation> {
        let Some(reader) = self.reader(id) else { return self.peek(id, &key) };
        let op = Op::Range(mvcc::Range::new(KeyRange::key(key)));
        let found = reader.read_recent(&op).map_or_else(|| reader.read(&op), |reply| Ok(Ok(reply)));
        match found.map_err(|error| Violation::engine(id, error))? {
            Ok(mvcc::Reply { outcome: Outcome::Range { mut items, .. }, .. }) => {
                Ok(items.pop().map(|found| found.item))
            }
            other => Err(Violation::engine(id, format!("replies {other:?} to {op:?}"))),
        }
    }

    /// Compares a node's store with the reference model, if the run has a model.
    pub(super) fn compare_store(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(process) = self.process(id).filter(|_| self.config.checks_store) else { return Ok(()) };
        let failed = |error| Violation::engine(id, error);
        let (applied, reader) =
            (process.machine.applied().map_err(KvError::from).map_err(failed)?, process.machine.reader());
        let state = StoreState {
            revision: reader.revision(),
            compacted: reader.compacted(),
            items: reader.scan(&KeyRange::default(), NO_LIMITS).map_err(failed)?.items.into(),
            leases: reader.leases(),
            users: reader.auth(),
        };
        self.checks.compare_store(id, applied.position.index, &state)
    }
}
