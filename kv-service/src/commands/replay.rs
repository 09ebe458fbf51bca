//! Applies a log without a quorum, for `recover` and `salvage`.
//!
//! The commit index is ignored: a follower can hold an entry that was acknowledged to a client without knowing yet that
//! the entry is committed.

use std::sync::Arc;

use consensus_api::{Entry, LogIndex, LogStore, LogTime, Payload, SharedEntry, StateMachine};
use kv_machine::KvError;

use crate::error::ServiceError;

const READ_BYTES_MAX: usize = 4 << 20;

/// Reads entries from an index on, up to a size in bytes, like [`LogStore::read`].
pub(super) trait ReadLog: Fn(LogIndex, usize) -> Result<Vec<SharedEntry>, ServiceError> {}
impl<F: Fn(LogIndex, usize) -> Result<Vec<SharedEntry>, ServiceError>> ReadLog for F {}

pub(super) fn reader_of(log: &impl LogStore) -> impl ReadLog {
    |first, bytes_max| log.read(first..=LogIndex(u64::MAX), bytes_max).map_err(ServiceError::storage)
}

/// Applies the entries up to `through` that the machine lacks, and returns the last applied index. A missing entry
/// becomes a no-op, as it would under a new Multi-Paxos leader.
pub(super) fn apply_log(
    read: &impl ReadLog,
    machine: &mut impl StateMachine,
    through: LogIndex,
) -> Result<LogIndex, ServiceError> {
    let mut last = machine.applied().map_err(KvError::from)?.position.index;
    loop {
        let entries = read(last.next(), READ_BYTES_MAX)?;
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
                let is_noop = last < entry.index || is_skipped(read, &*machine, &entry)?;
                let noop = || Arc::new(Entry { index: last, ballot, log_time, payload: Payload::Noop });
                machine.apply(&[if is_noop { noop() } else { entry.clone() }]).map_err(KvError::from)?;
            }
        }
    }
}

/// Returns whether the next entry to apply becomes a no-op: if its epoch has ended, or if it would end an era or an
/// epoch that the log does not leave.
///
/// An entry of the second kind may be uncommitted. If it were applied, the remaining entries would count as void. But
/// if the log does continue in a later era or epoch, the entry must be applied, because a StopSign resets the
/// duplicate filter, and a new epoch makes the earlier epoch's later entries void.
fn is_skipped(read: &impl ReadLog, machine: &impl StateMachine, entry: &Entry) -> Result<bool, ServiceError> {
    let epoch = machine.applied().map_err(KvError::from)?.membership.and_then(|members| members.epoch);
    if epoch.is_some_and(|epoch| entry.ballot.round < epoch.ballot.round) {
        return Ok(true);
    }
    let next_round = match &entry.payload {
        Payload::StopSign { position, .. } => entry.ballot.era().next(*position).first_ballot().round,
        Payload::Leader(next) => next.ballot.round,
        Payload::Membership { .. } if epoch.is_some() => entry.ballot.round + 1,
        _ => return Ok(false),
    };
    let following = read(entry.index.next(), 0)?;
    Ok(following.first().is_none_or(|following| following.ballot.round < next_round))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use consensus_api::{Ballot, EngineName, Epoch, Era, NodeId, RequestId, Serial, Store, StoreId, StoreOwner, Write};
    use kv_machine::{Command, Expect, KvMachine, read_applied};
    use memory::MemoryStore;

    use super::*;

    const ENGINE: EngineName = EngineName::new("any");

    fn entry(index: u64, era: u32, payload: Payload) -> Arc<Entry> {
        let era = Era { number: era, position: u8::from(era == 1) };
        let ballot = Ballot::new(era.first_ballot().round + 1, NodeId(1));
        Arc::new(Entry { index: LogIndex(index), ballot, log_time: LogTime { millis: index }, payload })
    }

    /// Replays the entries up to `through`. Returns the resulting log time and era. In these tests, the log time is the
    /// index of the last entry that was not replaced with a no-op.
    fn replay(entries: &[Arc<Entry>], through: u64) -> (u64, u32) {
        let applied = replayed(entries, through).applied().unwrap();
        (applied.log_time.millis, applied.membership.unwrap().era.number)
    }

    fn replayed(entries: &[Arc<Entry>], through: u64) -> KvMachine {
        let store = MemoryStore::new(StoreId(1), StoreOwner::new(NodeId(1), ENGINE), read_applied);
        store.log().write(&[Write { entries: entries.to_vec().into(), ..Write::default() }]).unwrap();
        let mut machine = KvMachine::open(store.tables()).unwrap();
        machine.bootstrap(Arc::default()).unwrap();
        let last = apply_log(&reader_of(&*store.log()), &mut machine, LogIndex(through)).unwrap();
        assert_eq!(machine.applied().unwrap().position.index, last);
        machine
    }

    fn stop_sign(position: u8) -> Payload {
        Payload::StopSign { id: RequestId::default(), engine: ENGINE, membership: Arc::default(), position }
    }

    /// Returns a hedged put with this serial number. Each execution raises the revision.
    fn hedged(number: u64) -> Payload {
        hedged_after(LogIndex::ZERO, number)
    }

    fn hedged_after(after: LogIndex, number: u64) -> Payload {
        let put = Command::Put { key: "k".into(), value: "v".into(), expect: Expect::Any };
        let (id, serial) = (RequestId::default(), Serial { number, pending_from: 0, after });
        Payload::Hedged { id, data: put.encode().unwrap().into(), serial }
    }

    /// Replays entries with these rounds from index 1 on, and returns the number of executed commands.
    fn executed(entries: Vec<(u64, Payload)>) -> u64 {
        let at = |(index, (round, payload)): (u64, (u64, Payload))| {
            Arc::new(Entry { ballot: Ballot::new(round, NodeId::NONE), ..Entry::clone(&entry(index, 0, payload)) })
        };
        replayed(&(1..).zip(entries).map(at).collect::<Vec<_>>(), u64::MAX).revision()
    }

    #[test]
    fn entries_after_a_hole_are_kept_unless_the_operator_drops_them() {
        let entries = [1, 2, 5, 7].map(|index| entry(index, 0, Payload::Tick));
        assert_eq!([replay(&entries, 7), replay(&entries, 2)], [(7, 0), (2, 0)]);
    }

    #[test]
    fn a_stop_sign_in_the_log_makes_no_entries_void() {
        for era in [0, 1] {
            assert_eq!(replay(&[entry(1, 0, stop_sign(1)), entry(2, era, Payload::Tick)], 2), (2, era));
        }
    }

    #[test]
    fn a_hedged_command_is_executed_once_in_each_era() {
        let again = hedged_after(LogIndex(4), 0);
        let eras = [(0, hedged(0)), (0, hedged(0)), (0, stop_sign(1)), (1, stop_sign(0)), (2, again)];
        let entries: Vec<_> = (1..).zip(eras).map(|(index, (era, payload))| entry(index, era, payload)).collect();
        assert_eq!(replayed(&entries, 5).revision(), 2);
    }

    #[test]
    fn an_epoch_ends_only_if_the_log_continues_in_a_later_epoch() {
        let leader = |round| Payload::Leader(Epoch { ballot: Ballot::new(round, NodeId(1)), boot: 1 });
        assert_eq!(executed(vec![(1, leader(2)), (1, hedged(0))]), 1);
        assert_eq!(executed(vec![(1, leader(2)), (2, hedged(0)), (1, hedged(1))]), 1, "the last entry is void");
        // If the change were applied, the last command would be void.
        let membership = Arc::new(consensus_api::Membership { version: 1, ..Default::default() });
        let change = Payload::Membership { id: RequestId::default(), membership };
        assert_eq!(executed(vec![(1, leader(2)), (2, hedged(0)), (2, change), (2, hedged(0)), (2, hedged(1))]), 2);
    }
}
