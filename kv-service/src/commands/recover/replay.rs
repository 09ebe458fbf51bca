//! Applies a log without a quorum.
//!
//! The commit index is ignored: a follower can hold an entry that was acknowledged to a client without knowing yet that
//! the entry is committed.

use std::sync::Arc;

use consensus_api::{Entry, LogIndex, LogStore, LogTime, Payload, StateMachine};
use kv_machine::KvError;

use crate::error::ServiceError;

const READ_BYTES_MAX: usize = 4 << 20;

/// Applies the entries up to `through` that the machine lacks, and returns the last applied index. A missing entry
/// becomes a no-op, as it would under a new Multi-Paxos leader.
pub(super) fn apply_log(
    log: &impl LogStore,
    machine: &mut impl StateMachine<Error = KvError>,
    through: LogIndex,
) -> Result<LogIndex, ServiceError> {
    let mut last = machine.applied()?.position.index;
    loop {
        let entries = log.read(last.next()..=LogIndex(u64::MAX), READ_BYTES_MAX).map_err(ServiceError::storage)?;
        if entries.is_empty() {
            return Ok(last);
        }
        for entry in entries {
            if entry.index > through {
                return Ok(last);
            }
            let (ballot, log_time) = (entry.ballot, LogTime::default());
            while last < entry.index {
                last = last.next();
                // Skip a StopSign, which may be uncommitted. If it were applied, a retry after a crash would treat the
                // remaining entries as void.
                let is_noop = last < entry.index || matches!(entry.payload, Payload::StopSign { .. });
                let noop = || Arc::new(Entry { index: last, ballot, log_time, payload: Payload::Noop });
                machine.apply(&[if is_noop { noop() } else { entry.clone() }])?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use consensus_api::{Ballot, EngineName, Era, NodeId, RequestId, Store, StoreId, StoreOwner, Write};
    use kv_machine::{KvMachine, read_applied};
    use storage_memory::MemoryStore;

    use super::*;

    const ENGINE: EngineName = EngineName::new("any");

    fn entry(index: u64, era: u32, payload: Payload) -> Arc<Entry> {
        let ballot = Ballot::new(Era(era).first_ballot().round + 1, NodeId(1));
        Arc::new(Entry { index: LogIndex(index), ballot, log_time: LogTime { millis: index }, payload })
    }

    /// Replays the entries up to `through`. Returns the resulting log time and era. In these tests, the log time is the
    /// index of the last entry that was not replaced with a no-op.
    fn replay(entries: &[Arc<Entry>], through: u64) -> (u64, u32) {
        let store = MemoryStore::new(StoreId(1), StoreOwner::new(NodeId(1), ENGINE), read_applied);
        store.log().write(&[Write { entries: entries.to_vec().into(), ..Write::default() }]).unwrap();
        let mut machine = KvMachine::open(store.tables()).unwrap();
        machine.bootstrap(Arc::default()).unwrap();
        let last = apply_log(&*store.log(), &mut machine, LogIndex(through)).unwrap();
        let applied = machine.applied().unwrap();
        assert_eq!(applied.position.index, last);
        (applied.log_time.millis, applied.membership.unwrap().era.0)
    }

    #[test]
    fn entries_after_a_hole_are_kept_unless_the_operator_drops_them() {
        let entries = [1, 2, 5, 7].map(|index| entry(index, 0, Payload::Tick));
        assert_eq!([replay(&entries, 7), replay(&entries, 2)], [(7, 0), (2, 0)]);
    }

    #[test]
    fn a_stop_sign_in_the_log_makes_no_entries_void() {
        let stop_sign = Payload::StopSign { id: RequestId::default(), engine: ENGINE, membership: Arc::default() };
        for era in [0, 1] {
            assert_eq!(replay(&[entry(1, 0, stop_sign.clone()), entry(2, era, Payload::Tick)], 2), (2, 0));
        }
    }
}
