//! Queries and assertions.

use std::time::Duration;

use consensus_api::{Ballot, LogIndex, NodeId, Payload, Rejection, RequestId, Role, decode_ballot};
use simulator::WorldConfig;
use simulator::trace::{Counts, Event};
use simulator::world::{Response, SpanUs};

use super::{MessageNames, ONE, Sim, matching, no_violation};

impl<P: MessageNames> Sim<P> {
    /// All events so far.
    pub(crate) fn history(&mut self) -> &[Event] {
        let news = self.world.trace().take();
        self.history.extend(news.into_iter().map(|(_, event)| event));
        &self.history
    }

    /// The number of received messages of this kind.
    pub(crate) fn received(&mut self, from: NodeId, to: NodeId, kind: &str) -> usize {
        self.received_messages(from, to, kind).len()
    }

    /// The descriptions of received messages of this kind.
    pub(crate) fn received_messages(&mut self, from: NodeId, to: NodeId, kind: &str) -> Vec<String> {
        let arrived = self.history().iter().filter_map(|event| match event {
            Event::Received(packet) if (packet.from, packet.to) == (from, to) => Some(packet.message.describe()),
            _ => None,
        });
        arrived.filter(|words| words.split(' ').next() == Some(kind)).collect()
    }

    /// The number of entries that have arrived at a node, copies included.
    pub(crate) fn entries_received(&mut self, by: NodeId) -> usize {
        let entries = self.history().iter().filter_map(|event| match event {
            Event::Received(packet) if packet.to == by => packet.message.carried_entries(),
            _ => None,
        });
        entries.map(|carried| carried.entries.len()).sum()
    }

    pub(crate) fn in_flight(&self, from: NodeId, to: NodeId, kind: &str) -> usize {
        self.world.in_flight(&matching(from, to, kind))
    }

    /// The number of snapshots that the node has installed.
    pub(crate) fn installed(&mut self, node: NodeId) -> u64 {
        let is_meant = |it: &&Event| matches!(it, Event::SnapshotInstalled(id, _) if *id == node);
        self.history().iter().filter(is_meant).count() as u64
    }

    pub(crate) fn counts(&self) -> Counts {
        self.world.counts()
    }

    pub(crate) fn leads(&self, node: NodeId) -> bool {
        self.world.status(node).is_some_and(|status| status.role == Role::Leader)
    }

    #[track_caller]
    pub(crate) fn ballot(&self, node: NodeId) -> Ballot {
        self.world.status(node).expect("the node runs").ballot
    }

    #[track_caller]
    pub(crate) fn commit(&self, node: NodeId) -> LogIndex {
        self.world.status(node).expect("the node runs").commit_index
    }

    #[track_caller]
    pub(crate) fn last(&self, node: NodeId) -> LogIndex {
        self.world.status(node).expect("the node runs").last_index
    }

    /// The highest ballot that the node has durably voted for: in its hard state, or in an entry that names a leader.
    pub(crate) fn ballot_on_disk(&self, node: NodeId) -> Ballot {
        let disk = self.world.disk(node).expect("the node has one");
        let named = disk.durable_entries().into_iter().filter_map(|entry| match entry.payload {
            Payload::Leader(epoch) => Some(epoch.ballot),
            _ => None,
        });
        named.fold(decode_ballot(disk.durable_hard_state().as_deref()).expect("is legible"), Ballot::max)
    }

    /// Whether this many unsuccessful campaigns have taken `node` beyond the epoch of `other`. A campaign for an entry
    /// of the log is repeated for the same epoch, so all such campaigns count as one.
    pub(crate) fn has_campaigned_beyond(&self, node: NodeId, other: NodeId, campaigns: u64) -> bool {
        match P::LOG_NAMES_LEADER {
            true => self.ballot_on_disk(node) == Ballot::new(self.ballot(other).round + 1, node),
            false => self.ballot(node).round >= self.ballot(other).round + campaigns,
        }
    }

    /// The index of a request in the node's durable log.
    pub(crate) fn index_on_disk(&self, node: NodeId, id: RequestId) -> Option<LogIndex> {
        let entries = self.world.disk(node).expect("the node has one").durable_entries();
        entries.iter().find(|entry| entry.payload.request_id() == Some(id)).map(|entry| entry.index)
    }

    pub(crate) fn on_disk(&self, node: NodeId, id: RequestId) -> bool {
        self.index_on_disk(node, id).is_some()
    }

    pub(crate) fn acknowledged(&self, id: RequestId) -> bool {
        self.world.acknowledged_at(id).is_some()
    }

    /// The value in the node's tables.
    pub(crate) fn value(&self, node: NodeId, key: &str) -> Option<String> {
        let found = no_violation(self.world.peek(node, key.as_bytes()));
        found.map(|item| String::from_utf8_lossy(&item.value.0).into_owned())
    }

    /// All answers to a request so far.
    pub(crate) fn responses(&mut self, id: RequestId) -> Vec<Response> {
        self.responses.extend(self.world.take_responses());
        self.responses.iter().filter(|response| response.id() == id).cloned().collect()
    }

    /// The value that a read returned. Panics unless it got exactly one answer.
    #[track_caller]
    pub(crate) fn read_value(&mut self, id: RequestId) -> Option<String> {
        match self.responses(id).as_slice() {
            [Response::Read { found, .. }] => {
                found.as_ref().map(|item| String::from_utf8_lossy(&item.value.0).into_owned())
            }
            other => panic!("{id} has not got one answer: {other:?}"),
        }
    }

    pub(crate) fn rejections(&mut self) -> Vec<(RequestId, Rejection)> {
        let rejected = self.history().iter().filter_map(|event| match event {
            Event::Rejected(rejected) => Some((rejected.id, rejected.reason.clone())),
            _ => None,
        });
        rejected.collect()
    }
}

impl<P: MessageNames> Sim<P> {
    /// Runs for this many election timeouts. Then a leader must have a majority of followers.
    #[track_caller]
    pub(crate) fn elects_leader_within(&mut self, timeouts: u32) -> NodeId {
        self.run(timeouts);
        let ids = self.world.ids();
        let leader = self.world.leader().unwrap_or_else(|| panic!("no leader after {timeouts} election timeouts"));
        let follows = |node: &&NodeId| self.world.status(**node).is_some_and(|status| status.leader == Some(leader));
        let followers = ids.iter().filter(follows).count();
        assert!(2 * followers > ids.len(), "{leader} leads, and only {followers} of {} follow", ids.len());
        leader
    }

    /// Runs for this many election timeouts, without any election.
    #[track_caller]
    pub(crate) fn keeps_leader_for(&mut self, timeouts: u32) {
        let before = self.counts().elections;
        self.run(timeouts);
        assert_eq!(
            self.counts().elections,
            before,
            "elections within {timeouts} election timeouts of a working leader"
        );
    }

    /// Proposes a command at the node, which must be acknowledged.
    #[track_caller]
    pub(crate) fn commits_write(&mut self, node: NodeId) {
        let id = self.append(node, "alive", ".");
        self.run(2);
        assert!(self.acknowledged(id), "a command at node {node} was not acknowledged");
    }

    /// Runs for a few election timeouts. Then these nodes must have equal tables.
    #[track_caller]
    pub(crate) fn converges(&mut self, nodes: &[NodeId]) {
        self.run(4);
        let applied: Vec<LogIndex> = nodes.iter().filter_map(|node| self.world.applied(*node)).collect();
        assert_eq!(applied.len(), nodes.len(), "not all of {nodes:?} run");
        assert!(applied.windows(2).all(|pair| pair[0] == pair[1]), "{nodes:?} have applied {applied:?}");
        for node in nodes {
            no_violation(self.world.compare_digest(*node));
        }
    }

    /// Runs until the request has a response, and returns how many whole milliseconds that took.
    #[track_caller]
    pub(crate) fn latency_ms(&mut self, id: RequestId) -> u64 {
        for elapsed_ms in 0..5000 {
            self.run_for(Duration::from_millis(1));
            if let Some(response) = self.responses(id).first() {
                assert!(!matches!(response, Response::Rejected { .. }), "{response:?}");
                return elapsed_ms;
            }
        }
        panic!("{id} gets no response");
    }

    /// Returns a cluster that node 1 leads, in which every message takes this long, and a sync takes no time.
    pub(crate) fn across_regions(config: WorldConfig, one_way_ms: u64) -> Sim<P> {
        let mut config = WorldConfig { trace_max: 1_000_000, ..config };
        config.links.delay = SpanUs::new(one_way_ms * 1000, one_way_ms * 1000);
        let mut sim = Sim::with(config);
        sim.campaign(ONE);
        sim.run(2);
        let first = sim.append(ONE, "first", "x");
        sim.run(4);
        assert!(sim.leads(ONE) && sim.acknowledged(first));
        sim
    }
}
