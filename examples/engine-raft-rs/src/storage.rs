//! The library's view of the log. It never waits: it notes what is missing, and the library tries again later.

use std::cell::RefCell;
use std::collections::BTreeSet;

use consensus_api::{Ballot, EngineConfig, EngineError, LogIndex, NodeId, Recovered};
use engine_core::entry_cache::EntryCache;
use engine_core::membership_log::MembershipLog;
use engine_core::sequential_log::SequentialLog;
use raft::eraftpb::{Entry, EntryType, HardState, Snapshot};
use raft::{Config, GetEntriesContext, RaftState, RawNode, StorageError};

use crate::election::{NEVER_TICKS, election_ticks};
use crate::membership::conf_state;
use crate::message::to_library;

#[derive(Clone)]
pub(crate) struct Storage {
    me: NodeId,
    pub(crate) log: SequentialLog,
    /// The configurations in the log. The committed configuration is the one that the library has applied.
    pub(crate) configs: MembershipLog,
    /// The result of a log read, kept while the library sends it.
    pub(crate) fetched: EntryCache,
    /// The first index of each range that the library wanted to send and is not cached.
    pub(crate) missing: RefCell<BTreeSet<LogIndex>>,
    /// Peers that need a snapshot.
    pub(crate) lagging: RefCell<BTreeSet<NodeId>>,
}

impl Storage {
    pub(crate) fn recover(me: NodeId, recovered: Recovered) -> Result<Storage, EngineError> {
        Ok(Storage {
            me,
            log: SequentialLog::recover(&recovered)?,
            configs: MembershipLog::recovered(recovered.membership, recovered.applied.index, &recovered.log),
            fetched: EntryCache::default(),
            missing: RefCell::default(),
            lagging: RefCell::default(),
        })
    }

    /// Starts the library as a follower, after a restart or a snapshot.
    pub(crate) fn start(mut self, config: &EngineConfig) -> Result<RawNode<Storage>, EngineError> {
        let last = self.log.last();
        if last.ballot.round > self.log.ballot().round {
            self.log.set_ballot(Ballot::new(last.ballot.round, NodeId::NONE));
        }
        self.configs.remove_from(last.index.next());
        // The library is safe only if a node's members are at most one change behind its log, and a store may lose the
        // commit index. But a change in the log proves that the one before it is committed.
        if let [.., committed, _] = self.configs.uncommitted().collect::<Vec<_>>()[..] {
            self.log.commit_through(committed);
        }
        self.configs.commit_through(self.log.commit());
        let settings = Config {
            id: config.node.0,
            applied: self.log.commit().0,
            heartbeat_tick: 1,
            election_tick: election_ticks(&config.timing),
            max_election_tick: NEVER_TICKS + 1,
            pre_vote: config.timing.pre_vote,
            check_quorum: config.timing.checks_quorum(),
            max_size_per_msg: config.limits.message_bytes_max as u64,
            max_inflight_msgs: config.limits.inflight_messages_max,
            // Unsafe where messages can be lost: see findings/raft-rs-batch-append.sh.
            batch_append: false,
            ..Config::default()
        };
        RawNode::new(&settings, self, &slog::Logger::root(slog::Discard, slog::o!()))
            .map_err(|error| EngineError::Log { reason: format!("raft-rs does not start with it: {error}") })
    }

    /// Returns an entry without its content.
    fn header(&self, index: u64) -> raft::Result<Entry> {
        let is_change = self.configs.uncommitted().any(|change| change.0 == index);
        let entry_type = if is_change { EntryType::EntryConfChangeV2 } else { EntryType::EntryNormal };
        Ok(Entry { entry_type, index, term: raft::Storage::term(self, index)?, ..Entry::default() })
    }
}

impl raft::Storage for Storage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let (ballot, commit) = (self.log.ballot(), self.log.commit().0);
        let hard_state = HardState { term: ballot.round, vote: ballot.node.0, commit, ..HardState::default() };
        Ok(RaftState::new(hard_state, conf_state(&self.configs.committed().latest, self.me)))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        // The library can wait only for entries that it sends. Otherwise it lists committed entries, or looks for
        // membership changes among them, and needs no content.
        if !context.can_async() {
            return (low..high).map(|index| self.header(index)).collect();
        }
        let (first, bytes_max) = (LogIndex(low), max_size.into().map_or(usize::MAX, |bytes| bytes as usize));
        let Some(cache) = [self.log.cache(), &self.fetched].into_iter().find(|cache| cache.get(first).is_some()) else {
            self.missing.borrow_mut().insert(first);
            return Err(StorageError::LogTemporarilyUnavailable.into());
        };
        Ok(cache.run(first, LogIndex(high - 1), bytes_max).iter().map(|entry| to_library(entry)).collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match self.log.id_at(LogIndex(index)) {
            Some(id) => Ok(id.ballot.round),
            None if index < self.log.base().index.0 => Err(StorageError::Compacted.into()),
            None => Err(StorageError::Unavailable.into()),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.log.base().index.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.log.last().index.0)
    }

    /// The driver sends snapshots. The library would wait for a snapshot that it has sent, which may never arrive.
    fn snapshot(&self, _request_index: u64, to: u64) -> raft::Result<Snapshot> {
        self.lagging.borrow_mut().insert(NodeId(to));
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}
