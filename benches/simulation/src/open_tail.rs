//! Measures an election with an open tail: entries that the leader has sent, and that no node knows to be committed.

use std::time::Duration;

use consensus_api::NodeId;
use kv_api::{Command, Operation, Txn};
use kv_relay::Faults;
use runtime::time::{Instant, sleep, timeout};
use scenario::{ClientApi, OpenTail, Outcome};

use crate::point::PREPARATION_MAX;
use crate::simulation::{Simulated, Simulation, unless_unfit, wait};

const LEADER: NodeId = NodeId(1);
const SUCCESSOR: NodeId = NodeId(2);
/// The time in which the leader takes an entry.
const APPEND_TIME: Duration = Duration::from_millis(1);

impl Simulation<'_> {
    pub(crate) async fn measure_open_tail(mut self, tail: &OpenTail) -> Simulated<Outcome> {
        self.put_at_successor().await?;
        self.wait_in_sync().await?;
        self.open(tail).await?;
        sleep(Duration::from_millis(self.scenario.warmup_ms)).await;
        self.kill(LEADER);
        let (before, since) = (self.node_counts(), Instant::now());
        self.campaign(SUCCESSOR).await?;
        // The request to campaign and the put each take a round trip of their client.
        let client_us = self.scenario.model.clients.of(ClientApi::Http).round_trip_us;
        self.put_at_successor().await?;
        let first_put_us = Some(since.elapsed().as_micros() as u64 + client_us);
        self.wait_in_sync().await?;
        Ok(Outcome {
            counts: self.counts_since(&before, |it| it.traffic.received_bytes),
            first_put_us,
            ..Outcome::default()
        })
    }

    async fn put_at_successor(&self) -> Simulated {
        let is_done = self.put(SUCCESSOR, "key".to_owned(), OpenTail::VALUE_BYTES, Instant::now() + PREPARATION_MAX);
        unless_unfit(is_done.await, "node 2 acknowledges no put; leave out this engine")
    }

    async fn open(&self, tail: &OpenTail) -> Simulated {
        let is_cut = |from, to| to == LEADER.0 || (from == LEADER.0 && tail.missed_by.contains(&to));
        self.change_links(&Faults { cut: true, ..Faults::default() }, is_cut);
        let goal = self.cluster.status(LEADER).map_or(0, |status| status.engine.commit_index.0) + tail.entries;
        let limit = Instant::now() + Duration::from_secs(40);
        while self.holds_at(LEADER, |status| status.last_index.0 < goal) && Instant::now() < limit {
            let number = self.cluster.status(LEADER).map_or(0, |status| status.engine.last_index.0);
            let put = |put| Operation::put(format!("{number:04x}{put:02}"), vec![b'v'; OpenTail::VALUE_BYTES]);
            let txn = Command::Txn((0..tail.puts_per_entry).map(put).fold(Txn::new(), Txn::then));
            // Each caller leaves, because the leader would not admit thousands of proposals that wait.
            if timeout(APPEND_TIME, self.propose(LEADER, &txn, limit)).await.is_ok() {
                break;
            }
        }
        let holds =
            |node: NodeId| tail.missed_by.contains(&node.0) || self.holds_at(node, |it| it.last_index.0 == goal);
        let is_open = wait(limit, || self.cluster.ids().into_iter().all(holds)).await;
        unless_unfit(
            is_open,
            "entries are missing; raise the options uncommitted-entries-max and inflight-messages-max",
        )
    }
}
