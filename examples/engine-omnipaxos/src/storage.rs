//! Starts the library, and copies its changes into the log. The library reads its state once, and afterwards only
//! writes.
//!
//! The accepted round is not stored: after a restart it is the ballot of the last entry. That is lower only if the
//! leader's no-op is missing, and an acknowledgement without the no-op decides nothing (as in the Raft paper, §5.4.2).
//! In return the round is also right after a snapshot, of which the library knows nothing.

use std::sync::mpsc::{Receiver, Sender, channel};

use consensus_api::{Ballot, LogIndex, SharedEntry};
use omnipaxos::ballot_leader_election::Ballot as LibraryBallot;
use omnipaxos::storage::{NoSnapshot, StopSign, StorageOp, StorageResult};
use omnipaxos::{ClusterConfig, ServerConfig};

use crate::OmniPaxosProtocol;
use crate::message::CONFIGURATION;

/// The library replaces a dead leader after two to four rounds, so this gives one to two election timeouts.
const ROUNDS_PER_ELECTION_TIMEOUT: u32 = 2;

pub(crate) type Paxos = omnipaxos::OmniPaxos<Value, Storage>;

#[derive(Clone, Debug)]
pub(crate) struct Value(pub(crate) SharedEntry);

impl omnipaxos::storage::Entry for Value {
    type Snapshot = NoSnapshot;
}

pub(crate) struct Library {
    pub(crate) paxos: Paxos,
    // Emptied after each call.
    changes: Receiver<StorageOp<Value>>,
}

impl OmniPaxosProtocol {
    /// Starts the library from the log, as after a crash. The library has no other way to step down, or to learn of
    /// entries that it has not written.
    pub(crate) fn restart(&mut self) {
        (self.library, self.leader) = (None, None);
        self.log.set_ballot(self.log.ballot().max(self.log.last().ballot));
        if !self.config.is_voter_in(&self.membership) || !self.load_undecided() {
            return;
        }
        if self.voters.0.len() > 1 {
            self.library = Some(self.start_library());
        } else {
            self.log.set_ballot(Ballot::new(self.log.ballot().round + 1, self.config.node));
            self.become_leader();
        }
    }

    fn start_library(&self) -> Library {
        let (log, timing) = (&self.log, &self.config.timing);
        let (sender, changes) = channel();
        let storage = Storage {
            promise: (log.ballot() != Ballot::ZERO).then(|| self.voters.library_ballot(log.ballot())),
            accepted: self.voters.library_ballot(log.last().ballot),
            decided: log.commit().0 as usize,
            length: log.last().index.0 as usize,
            changes: sender,
        };
        let round = timing.election_timeout / ROUNDS_PER_ELECTION_TIMEOUT;
        let round_ticks = (round.div_duration_f64(timing.heartbeat_interval).round() as u64).max(1);
        let server = ServerConfig {
            pid: self.voters.pid(self.config.node),
            election_tick_timeout: round_ticks,
            resend_message_tick_timeout: round_ticks,
            buffer_size: self.voters.0.len(),
            ..ServerConfig::default()
        };
        let nodes = (1..=self.voters.0.len() as u64).collect();
        let cluster = ClusterConfig { configuration_id: CONFIGURATION, nodes, flexible_quorum: None };
        match cluster.build_for_server(server, storage) {
            Ok(paxos) => {
                // The library writes the promise that it has just read.
                changes.try_iter().for_each(drop);
                Library { paxos, changes }
            }
            Err(error) => unreachable!("this node is one of several voters: {error}"),
        }
    }

    /// Calls the library, and follows its changes of the log and of the leader.
    pub(crate) fn call(&mut self, action: impl FnOnce(&mut Paxos)) {
        let Some(library) = &mut self.library else { return };
        action(&mut library.paxos);
        let decided = LogIndex(library.paxos.get_decided_idx() as u64);
        while let Some(change) = self.library.as_ref().and_then(|library| library.changes.try_recv().ok()) {
            self.apply(change);
        }
        self.decide(decided);
        if !self.is_accepting() || self.log.ballot().node != self.config.node {
            self.leader = None;
        } else if self.leader.is_none() {
            self.become_leader();
        }
    }

    /// Returns whether the library is in its accept phase: the log is a prefix of that of the promised leader.
    pub(crate) fn is_accepting(&self) -> bool {
        matches!(self.library.as_ref().and_then(|library| library.paxos.get_current_leader()), Some((_, true)))
    }

    fn apply(&mut self, change: StorageOp<Value>) {
        match change {
            StorageOp::SetPromise(ballot) => self.log.set_ballot(self.voters.ballot(ballot)),
            StorageOp::AppendEntries(values) => values.into_iter().for_each(|value| self.log.put(value.0)),
            StorageOp::AppendOnPrefix(prefix, values) => {
                let last = LogIndex((prefix + values.len()) as u64);
                values.into_iter().for_each(|value| self.merge(value.0));
                self.log.remove_from(last.next());
            }
            StorageOp::SetAcceptedRound(_) | StorageOp::SetDecidedIndex(_) => {}
            other => unreachable!("no input makes OmniPaxos store {other:?}"),
        }
    }

    /// Writes an entry that the log lacks, in place of all entries from its index on.
    pub(crate) fn merge(&mut self, entry: SharedEntry) {
        if !self.log.holds(&entry) {
            self.log.put(entry);
        }
    }
}

/// The state at the library's start. The library never hands its storage back, so changes leave through a channel.
pub(crate) struct Storage {
    promise: Option<LibraryBallot>,
    accepted: LibraryBallot,
    decided: usize,
    length: usize,
    changes: Sender<StorageOp<Value>>,
}

impl Storage {
    fn record(&self, change: StorageOp<Value>) -> StorageResult<()> {
        Ok(self.changes.send(change)?)
    }
}

impl omnipaxos::storage::Storage<Value> for Storage {
    fn write_atomically(&mut self, changes: Vec<StorageOp<Value>>) -> StorageResult<()> {
        changes.into_iter().try_for_each(|change| self.record(change))
    }

    fn append_entry(&mut self, value: Value) -> StorageResult<()> {
        self.record(StorageOp::AppendEntries(vec![value]))
    }

    fn append_entries(&mut self, values: Vec<Value>) -> StorageResult<()> {
        self.record(StorageOp::AppendEntries(values))
    }

    fn append_on_prefix(&mut self, prefix: usize, values: Vec<Value>) -> StorageResult<()> {
        self.record(StorageOp::AppendOnPrefix(prefix, values))
    }

    fn set_promise(&mut self, ballot: LibraryBallot) -> StorageResult<()> {
        self.record(StorageOp::SetPromise(ballot))
    }

    fn set_decided_idx(&mut self, index: usize) -> StorageResult<()> {
        self.record(StorageOp::SetDecidedIndex(index))
    }

    fn set_accepted_round(&mut self, ballot: LibraryBallot) -> StorageResult<()> {
        self.record(StorageOp::SetAcceptedRound(ballot))
    }

    fn set_stopsign(&mut self, stop_sign: Option<StopSign>) -> StorageResult<()> {
        self.record(StorageOp::SetStopsign(stop_sign))
    }

    fn trim(&mut self, index: usize) -> StorageResult<()> {
        self.record(StorageOp::Trim(index))
    }

    fn set_compacted_idx(&mut self, index: usize) -> StorageResult<()> {
        self.record(StorageOp::SetCompactedIdx(index))
    }

    fn set_snapshot(&mut self, snapshot: Option<NoSnapshot>) -> StorageResult<()> {
        self.record(StorageOp::SetSnapshot(snapshot))
    }

    fn get_promise(&self) -> StorageResult<Option<LibraryBallot>> {
        Ok(self.promise)
    }

    fn get_accepted_round(&self) -> StorageResult<Option<LibraryBallot>> {
        Ok(Some(self.accepted))
    }

    fn get_decided_idx(&self) -> StorageResult<usize> {
        Ok(self.decided)
    }

    fn get_log_len(&self) -> StorageResult<usize> {
        Ok(self.length)
    }

    fn get_compacted_idx(&self) -> StorageResult<usize> {
        Ok(0)
    }

    fn get_stopsign(&self) -> StorageResult<Option<StopSign>> {
        Ok(None)
    }

    fn get_snapshot(&self) -> StorageResult<Option<NoSnapshot>> {
        Ok(None)
    }

    /// The library only puts these entries into a message. `outbound.rs` fills them in, within a bound.
    fn get_suffix(&self, _from: usize) -> StorageResult<Vec<Value>> {
        Ok(Vec::new())
    }

    fn get_entries(&self, _from: usize, _to: usize) -> StorageResult<Vec<Value>> {
        Err("read entries from the log store, not through OmniPaxos".into())
    }
}
