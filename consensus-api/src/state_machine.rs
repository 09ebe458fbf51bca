//! State machines, which apply the committed entries.

use std::time::Duration;

use bytes::Bytes;
use twox_hash::XxHash3_64;

use crate::StoreError;
use crate::codec;
use crate::entry::{Entry, Payload, SharedEntry};
use crate::hedged::DuplicateFilter;
use crate::ids::{LogId, LogIndex, RequestId};
use crate::membership::{AppliedMembership, Epoch, Membership, VOID_REPLY};
use crate::record::Record;
use crate::time::LogTime;

/// How far a state machine has applied the log. The state machine stores this in its tables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct AppliedState {
    /// The last applied entry. Its ballot may differ between nodes and is not part of the
    /// [digest](StateMachine::digest).
    pub position: LogId,
    /// The highest log time of the applied entries.
    pub log_time: LogTime,
    /// A hash of all applied entries, without their ballots. Replicas compare it: if it differs at one index, a disk
    /// has lost or changed entries.
    pub hash: u64,
    /// A hash of the state that the entries have produced, or zero if the state machine keeps none. Replicas compare it
    /// too: if only this hash differs, they have executed an entry differently. It must depend only on the state, and
    /// not on replies, batches, restarts or snapshots. All builds with the same [version](StateMachine::version) must
    /// compute it in the same way.
    pub state_hash: u64,
    /// The earlier index whose state `state_hash` describes, if the state machine hashes its state only from time to
    /// time. `None` means the current state. Replicas compare only hashes of the same index. It need not be stored.
    pub state_hashed_at: Option<LogIndex>,
    /// The members as of the last applied entry. `None` before the cluster is bootstrapped.
    pub membership: Option<AppliedMembership>,
    /// The hedged commands that have taken effect.
    pub duplicates: DuplicateFilter,
}

/// What a state machine does for an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryAction<'a> {
    /// Execute this command, and reply with its result.
    Execute(&'a [u8]),
    /// Execute nothing, and send this reply.
    Reply(Bytes),
}

impl AppliedState {
    /// Advances to the next entry. Every state machine calls this for each entry that it applies.
    ///
    /// # Panics
    /// If the entry does not directly follow the last applied entry.
    pub fn advance<'a>(&mut self, entry: &'a Entry) -> EntryAction<'a> {
        assert_eq!(entry.index, self.position.index.next(), "entries are applied in order and without a gap");
        self.position = LogId { index: entry.index, ballot: entry.ballot };
        // Take the maximum, because in a Paxos log an entry may have an older time than the entry before it.
        self.log_time = self.log_time.max(entry.log_time);
        // An engine has replaced duplicates already, but a tool that replays a log has not.
        let payload = if self.duplicates.admit(entry.index, &entry.payload) { &entry.payload } else { &Payload::Noop };
        self.hash = next_hash(self.hash, self.log_time, entry.index, payload);
        let is_valid = match payload {
            // An empty command is a read.
            Payload::Command { data, .. } | Payload::Hedged { data, .. } if !data.is_empty() => {
                return EntryAction::Execute(data);
            }
            Payload::Membership { membership, .. } => self.members().apply(entry.index, membership),
            Payload::StopSign { membership, position, .. } => {
                self.members().end_era(entry.index, membership, *position)
            }
            Payload::Leader(epoch) => {
                self.members().epoch = Some(*epoch);
                true
            }
            Payload::Command { .. } | Payload::Hedged { .. } | Payload::Noop | Payload::Tick => true,
        };
        EntryAction::Reply(Bytes::from_static(if is_valid { b"" } else { VOID_REPLY }))
    }

    fn members(&mut self) -> &mut AppliedMembership {
        self.membership.get_or_insert_with(|| AppliedMembership::initial(Default::default()))
    }

    /// Advances over no-ops, with the same result as [`advance`](Self::advance) for each of them.
    ///
    /// # Panics
    /// If `run` does not hold no-ops that follow the last entry.
    pub fn advance_noops(&mut self, run: &Record) {
        let first = run.first();
        assert_eq!(first.payload, Payload::Noop);
        self.advance(first);
        let next = |hash, index| next_hash(hash, self.log_time, LogIndex(index), &Payload::Noop);
        self.hash = (first.index.0 + 1..=run.last_index().0).fold(self.hash, next);
        self.position.index = run.last_index();
    }
}

/// Returns the hash after an entry. Nodes compare the results and store them, so a change of this function needs a new
/// data format and a new protocol version.
#[inline]
fn next_hash(previous: u64, log_time: LogTime, index: LogIndex, payload: &Payload) -> u64 {
    let (kind, id, content) = match payload {
        Payload::Noop => (0, RequestId::default(), 0),
        Payload::Tick => (1, RequestId::default(), 0),
        Payload::Command { id, data } | Payload::Hedged { id, data, .. } => (2, *id, XxHash3_64::oneshot(data)),
        Payload::Membership { id, membership } => (3, *id, membership_hash(membership)),
        Payload::StopSign { id, membership, .. } => (4, *id, membership_hash(membership)),
        Payload::Leader(Epoch { ballot, boot }) => {
            (5, RequestId { origin: ballot.node, boot: *boot, sequence: ballot.round }, 0)
        }
    };
    let RequestId { origin, boot, sequence } = id;
    let parts = [previous, index.0, log_time.millis, kind, origin.0, boot, sequence, content];
    XxHash3_64::oneshot(parts.map(u64::to_le_bytes).as_flattened())
}

fn membership_hash(membership: &Membership) -> u64 {
    // A configuration that cannot be encoded was never written to a log.
    codec::encode(membership).map_or(0, |bytes| XxHash3_64::oneshot(&bytes))
}

/// A task that computes a digest on any thread, while the state machine applies further entries. It returns the digest
/// and the applied index that the digest belongs to. The argument is a cancellation check: soon after the check returns
/// true, the task returns `None`.
pub type DigestTask = Box<dyn FnOnce(&dyn Fn() -> bool) -> Result<Option<(LogIndex, [u8; 32])>, StoreError> + Send>;

/// A task that waits on any thread for one step of [`StateMachine::begin_write_tables`], while the state machine applies
/// further entries. It returns true if that step was the last.
pub type WriteTask = Box<dyn FnOnce() -> Result<bool, StoreError> + Send>;

/// The body of a thread that writes the tables. It returns when its state machine is dropped, or when a write fails.
pub type TableWriter = Box<dyn FnOnce() -> Result<(), StoreError> + Send>;

/// A function that finds the reply to a committed entry on the thread that must never wait, while the state machine applies
/// entries on its own thread.
///
/// It gets the committed entries that are not known to be applied, in order and without runs of no-ops, and one of them. The
/// state machine may have applied any number of them, or installed a snapshot. It returns `None` if the proposer must wait.
pub type Lookahead = Box<dyn FnMut(&[SharedEntry], &Entry) -> Option<Bytes> + Send>;

/// A deterministic state machine. Every replica applies the same entries in the same order, and must end in the same
/// state.
///
/// Only one thread calls it at a time. Every error stops the replica.
pub trait StateMachine: Send + 'static {
    /// Returns how far the state machine has applied the log.
    fn applied(&self) -> Result<AppliedState, StoreError>;

    /// Returns the version of this build's state machine, or zero if it has no versions. Replicas report their versions
    /// to each other, and compare their [states](AppliedState::state_hash) only if their versions are equal.
    fn version(&self) -> u32 {
        0
    }

    /// Returns a hash of this build's types, or zero. Replicas with different shapes do not compare their states either,
    /// so the state machine must keep them from executing each other's commands.
    fn shape(&self) -> u64 {
        0
    }

    /// Returns the last index that would survive a power loss now. The log is never trimmed beyond it.
    fn persisted(&self) -> Result<LogIndex, StoreError>;

    /// Applies these entries, which follow the applied index, atomically with the new [`AppliedState`]. May stop early,
    /// but applies at least one. Returns a reply for each applied entry: [`AppliedState::advance`] provides either the
    /// reply or the command to execute. An invalid command gets a reply that says so; it is not an error.
    ///
    /// The work for one entry must have a bound that no client can raise, because all other requests wait for it.
    fn apply(&mut self, entries: &[SharedEntry]) -> Result<Vec<Bytes>, StoreError>;

    /// Applies a whole run of no-ops, with the same result as [`apply`](Self::apply). A membership change in
    /// Multi-Paxos produces thousands of no-ops, so a state machine may replace this default with
    /// [`AppliedState::advance_noops`].
    fn apply_noops(&mut self, run: Record) -> Result<(), StoreError> {
        let entries: Vec<SharedEntry> = run.into_entries().collect();
        let mut count = 0;
        while count < entries.len() {
            count += self.apply(&entries[count..])?.len();
        }
        Ok(())
    }

    /// Returns whether [`apply`](StateMachine::apply) takes only microseconds for these entries and waits for no disk.
    /// The replica may then call it on the thread that must never wait.
    fn is_quick(&self, entries: &[SharedEntry]) -> bool {
        let _ = entries;
        false
    }

    /// Returns a function for the [early replies](crate::ReplicatedLog::propose_with_early_reply) that must not wait for a slow
    /// command. A replica calls this once.
    fn lookahead(&self) -> Option<Lookahead> {
        None
    }

    /// Returns how often the log time must advance when there are no writes, for example to expire data. Returns `None`
    /// if the state machine currently needs no ticks.
    fn tick_interval(&self) -> Option<Duration> {
        None
    }

    /// Writes any applied changes that the tables still lack, so that a snapshot of the tables covers every applied
    /// entry.
    fn write_tables(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns a writer if the state machine writes its tables in the background. A replica calls this once, and runs
    /// the writer on a thread of its own. Such a state machine also implements
    /// [`begin_write_tables`](Self::begin_write_tables) and [`prepare_install`](Self::prepare_install).
    fn table_writer(&mut self) -> Option<TableWriter> {
        None
    }

    /// Begins one step of [`write_tables`](Self::write_tables), and returns a task that waits for it. The caller runs the
    /// task, and repeats both until the task returns true. Entries may be applied in between. By default, this call
    /// does all the work.
    fn begin_write_tables(&mut self) -> Result<WriteTask, StoreError> {
        self.write_tables()?;
        Ok(Box::new(|| Ok(true)))
    }

    /// Waits until the [table writer](Self::table_writer) is idle. Call this directly before installing a snapshot, or
    /// a write for the old tables could reach the new tables.
    fn prepare_install(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Makes every applied entry durable.
    fn flush(&mut self) -> Result<(), StoreError>;

    /// Discards cached state and returns the applied state of the new tables. Call this after installing a snapshot.
    fn reload(&mut self) -> Result<AppliedState, StoreError>;

    /// Returns a task that hashes the state. Replicas at the same applied index have the same digest. This method
    /// returns quickly: the task takes a consistent view of the tables and reads it.
    fn digest(&mut self) -> Result<DigestTask, StoreError>;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::Data;
    use crate::ids::{Ballot, NodeId};

    fn entry(index: u64, millis: u64, round: u64, command: &'static str) -> Entry {
        let payload = Payload::Command { id: RequestId::default(), data: Data::from(command) };
        let (index, ballot) = (LogIndex(index), Ballot::new(round, NodeId(1)));
        Entry { index, ballot, log_time: LogTime { millis }, payload }
    }

    fn hash_of(entries: &[Entry]) -> u64 {
        let mut state = AppliedState::default();
        entries.iter().for_each(|entry| drop(state.advance(entry)));
        state.hash
    }

    #[test]
    fn the_hash_depends_on_every_entry_and_not_on_ballots() {
        let hash = hash_of(&[entry(1, 5, 1, "a"), entry(2, 6, 1, "b")]);
        assert_eq!(hash, hash_of(&[entry(1, 5, 2, "a"), entry(2, 6, 3, "b")]));
        for other in [
            [entry(1, 5, 1, "x"), entry(2, 6, 1, "b")],
            [entry(1, 5, 1, "a"), entry(2, 6, 1, "x")],
            [entry(1, 5, 1, "a"), entry(2, 7, 1, "b")],
            [entry(1, 5, 1, "a"), Entry { payload: Payload::Noop, ..entry(2, 6, 1, "b") }],
        ] {
            assert_ne!(hash, hash_of(&other), "{other:?}");
        }
    }

    /// Nodes with different builds compare these hashes. The expected value comes from another implementation of XXH3.
    #[test]
    fn the_hash_is_the_same_in_every_build() {
        assert_eq!(hash_of(&[entry(1, 5, 1, "a")]), 0x58a0_2f44_829f_9ce1);
    }

    #[test]
    fn only_a_command_with_data_is_executed() {
        let mut state = AppliedState::default();
        assert_eq!(state.advance(&entry(1, 1, 1, "a")), EntryAction::Execute(b"a"));
        assert_eq!(state.advance(&entry(2, 1, 1, "")), EntryAction::Reply(Bytes::new()));
        let change = |index, version| {
            let membership = std::sync::Arc::new(Membership { version, ..Membership::default() });
            Entry { payload: Payload::Membership { id: RequestId::default(), membership }, ..entry(index, 1, 1, "") }
        };
        assert_eq!(state.advance(&change(3, 1)), EntryAction::Reply(Bytes::new()));
        assert_eq!(state.advance(&change(4, 1)), EntryAction::Reply(Bytes::from_static(VOID_REPLY)));
    }

    #[test]
    fn a_second_copy_of_a_hedged_command_equals_a_no_op() {
        let hedged = Payload::Hedged { id: RequestId::default(), data: Data::from("a"), serial: Default::default() };
        let at = |index, payload: &Payload| Entry { payload: payload.clone(), ..entry(index, index, 1, "") };
        let mut replayed = AppliedState::default();
        assert_eq!(replayed.advance(&at(1, &hedged)), EntryAction::Execute(b"a"));
        let mut emitted = replayed.clone();
        assert_eq!(replayed.advance(&at(2, &hedged)), EntryAction::Reply(Bytes::new()));
        assert_eq!(emitted.advance(&at(2, &Payload::Noop)), EntryAction::Reply(Bytes::new()));
        assert_eq!(replayed, emitted);
    }

    #[test]
    fn a_leader_entry_sets_the_epoch_and_is_part_of_the_hash() {
        let epoch = |round, node, boot| Epoch { ballot: Ballot::new(round, NodeId(node)), boot };
        let naming = |epoch| Entry { payload: Payload::Leader(epoch), ..entry(1, 1, 1, "") };
        let mut state = AppliedState::default();
        assert_eq!(state.advance(&naming(epoch(2, 1, 1))), EntryAction::Reply(Bytes::new()));
        assert_eq!(state.members().epoch, Some(epoch(2, 1, 1)));
        for other in [epoch(3, 1, 1), epoch(2, 2, 1), epoch(2, 1, 2)] {
            assert_ne!(state.hash, hash_of(&[naming(other)]), "{other:?}");
        }
    }
}
