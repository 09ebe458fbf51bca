//! openraft: whole nodes, each with its tasks, on one current-thread tokio runtime; a log, a state machine and a network
//! in memory, written here.
//!
//! ```text
//!   client_write × count ──▶ node 1: core task ──▶ replication tasks ──▶ Network: a call of the other node's handle
//!                                  └──▶ Log: a shared vector, "flushed" at once      └──▶ Machine: counts bytes
//! ```
//!
//! openraft is not a pure state machine: its channels, wake-ups and task switches are part of the measurement. There are no
//! ticks and no heartbeats, and only the first election.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::{
    BasicNode, Config, EntryPayload, LogState, Raft, RaftLogReader, RaftNetworkFactory, RaftNetworkV2,
    RaftSnapshotBuilder, SnapshotPolicy, StoredMembership,
};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

const WAIT_MAX: Duration = Duration::from_secs(60);

openraft::declare_raft_types!(
    /// Commands are bytes, and have no reply.
    Types:
        D = Command,
        R = (),
);

/// An opaque command.
#[derive(Clone, Debug)]
struct Command(Bytes);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

type Peers = Arc<OnceLock<Vec<Raft<Types, Machine>>>>;

/// Nodes on a runtime of their own.
pub(crate) struct OpenRaft {
    runtime: Runtime,
    peers: Peers,
    applied_bytes: Vec<Arc<AtomicU64>>,
}

impl OpenRaft {
    pub(crate) fn elected(voters: u64) -> OpenRaft {
        let runtime = Builder::new_current_thread().enable_time().build().unwrap();
        let applied_bytes: Vec<Arc<AtomicU64>> = (0..voters).map(|_| Arc::default()).collect();
        let peers = Peers::default();
        runtime.block_on(async {
            let mut nodes = Vec::new();
            for (id, applied_bytes) in (1..).zip(&applied_bytes) {
                let machine = Machine { applied_bytes: applied_bytes.clone(), ..Machine::default() };
                nodes.push(Raft::new(id, config(), Network(peers.clone()), Log::default(), machine).await.unwrap());
            }
            let first = nodes[0].clone();
            assert!(peers.set(nodes).is_ok(), "set once");
            let members: BTreeMap<_, _> = (1..=voters).map(|id| (id, BasicNode::default())).collect();
            first.initialize(members).await.unwrap();
            // The membership has index 0, and the leader's no-op has index 1.
            first.wait(Some(WAIT_MAX)).applied_index_at_least(Some(1), "the first node leads").await.unwrap();
        });
        OpenRaft { runtime, peers, applied_bytes }
    }

    /// Makes `count` writes at the leader from each of `proposers` tasks, and waits until all nodes have applied them.
    pub(crate) fn write(&self, proposers: u64, count: u64) {
        let wanted = self.applied_bytes[0].load(Ordering::Relaxed) + proposers * count * size_of::<u64>() as u64;
        let propose = |leader: Raft<Types, Machine>| async move {
            for number in 0..count {
                leader.client_write(Command(Bytes::copy_from_slice(&number.to_le_bytes()))).await.unwrap();
            }
        };
        self.runtime.block_on(async {
            JoinSet::from_iter((0..proposers).map(|_| propose(self.peers.get().unwrap()[0].clone()))).join_all().await;
            let since = Instant::now();
            while self.applied_bytes.iter().any(|bytes| bytes.load(Ordering::Relaxed) < wanted) {
                assert!(since.elapsed() < WAIT_MAX, "a follower does not apply the commands");
                tokio::task::yield_now().await;
            }
        });
    }
}

fn config() -> Arc<Config> {
    let config = Config {
        enable_tick: false,
        enable_heartbeat: false,
        enable_elect: false,
        // These times also limit each RPC and the leader's lease, which must not expire on a busy machine.
        heartbeat_interval: 10_000,
        election_timeout_min: 60_000,
        election_timeout_max: 120_000,
        max_payload_entries: 4096,
        snapshot_policy: SnapshotPolicy::Never,
        ..Config::default()
    };
    Arc::new(config.validate().unwrap())
}

struct Network(Peers);

struct Link {
    peers: Peers,
    target: u64,
}

impl Link {
    fn raft(&self) -> &Raft<Types, Machine> {
        &self.peers.get().unwrap()[self.target as usize - 1]
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, _: &BasicNode) -> Link {
        Link { peers: self.0.clone(), target }
    }
}

// No node is ever unreachable or stopped while it is measured.
impl RaftNetworkV2<Types> for Link {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        Ok(self.raft().append_entries(rpc).await.unwrap())
    }

    async fn vote(&mut self, rpc: VoteRequest<Types>, _: RPCOption) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.raft().vote(rpc).await.unwrap())
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        _: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        unreachable!("no node lags")
    }
}

/// A log in memory without purging. Entry `i` has index `i` in the vector.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<StoredLog>>);

#[derive(Default)]
struct StoredLog {
    entries: Vec<EntryOf<Types>>,
    vote: Option<VoteOf<Types>>,
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        let state = self.0.lock();
        let length = state.entries.len();
        let end = match range.end_bound() {
            Bound::Included(end) => *end as usize + 1,
            Bound::Excluded(end) => *end as usize,
            Bound::Unbounded => length,
        };
        let start = match range.start_bound() {
            Bound::Included(start) => *start as usize,
            Bound::Excluded(start) => *start as usize + 1,
            Bound::Unbounded => 0,
        };
        let end = end.min(length);
        Ok(state.entries[start.min(end)..end].to_vec())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.0.lock().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let last_log_id = self.0.lock().entries.last().map(|entry| entry.log_id);
        Ok(LogState { last_purged_log_id: None, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Log {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.0.lock().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
        I::IntoIter: Send,
    {
        self.0.lock().entries.extend(entries);
        flushed.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.0.lock().entries.truncate(last.map_or(0, |last| last.index as usize + 1));
        Ok(())
    }

    async fn purge(&mut self, _: LogIdOf<Types>) -> io::Result<()> {
        unreachable!("nothing is purged without snapshots")
    }
}

/// A state machine that counts the bytes of its commands.
#[derive(Clone, Default)]
struct Machine {
    applied_bytes: Arc<AtomicU64>,
    last: Option<LogIdOf<Types>>,
    members: StoredMembershipOf<Types>,
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = ();
    type SnapshotBuilder = Machine;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.last, self.members.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.last = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(Command(data)) => {
                    self.applied_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
                }
                EntryPayload::Membership(members) => self.members = StoredMembership::new(self.last, members),
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Machine {
        self.clone()
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, _: ()) -> io::Result<()> {
        unreachable!("no snapshots")
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, ()>>> {
        Ok(None)
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        unreachable!("no snapshots")
    }
}
