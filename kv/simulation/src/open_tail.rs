//! Measures an election with an open tail: entries that the leader has sent, and that no node knows to be committed.

use std::time::Duration;

use consensus_api::NodeId;
use kv_api::{Command, Operation, Txn};
use kv_relay::Faults;
use scenario::{OpenTail, Outcome, Protocol};

use crate::point::PREPARATION_MAX;
use crate::simulation::{Simulated, Simulation, invalid, unfit};

const LEADER: NodeId = NodeId(1);
const SUCCESSOR: NodeId = NodeId(2);

impl Simulation<'_> {
    pub(crate) fn measure_open_tail(mut self, tail: &OpenTail) -> Simulated<Outcome> {
        self.put_at_successor()?;
        self.wait_in_sync()?;
        self.open(tail)?;
        self.run_until(self.now() + Duration::from_millis(self.scenario.warmup_ms))?;
        self.kill(LEADER)?;
        let (before, since) = (self.node_counts(), self.now());
        self.world.campaign(SUCCESSOR)?;
        // The request to campaign and the put each take a round trip of their client.
        let client_us = self.scenario.model.clients.of(Protocol::Http).round_trip_us;
        self.put_at_successor()?;
        let first_put_us = Some(self.now().micros - since.micros + client_us);
        self.wait_in_sync()?;
        Ok(Outcome { counts: self.counts_since(&before, |it| it.received_bytes), first_put_us, ..Outcome::default() })
    }

    fn put_at_successor(&mut self) -> Simulated {
        match self.put(SUCCESSOR, OpenTail::VALUE_BYTES, self.now() + PREPARATION_MAX)? {
            true => Ok(()),
            false => unfit("node 2 acknowledges no put; leave out this engine"),
        }
    }

    fn open(&mut self, tail: &OpenTail) -> Simulated {
        let is_cut = |from, to| to == LEADER.0 || (from == LEADER.0 && tail.missed_by.contains(&to));
        self.change_links(&Faults { cut: true, ..Faults::default() }, is_cut);
        let goal = self.world.status(LEADER).map_or(0, |status| status.commit_index.0) + tail.entries;
        for number in 0..tail.entries {
            let put = |put| Operation::put(format!("{number:04x}{put:02}"), vec![b'v'; OpenTail::VALUE_BYTES]);
            let txn = (0..tail.puts_per_entry).map(put).fold(Txn::new(), Txn::then);
            self.propose(LEADER, Command::Txn(txn).encode().map_err(invalid)?)?;
        }
        let holders: Vec<NodeId> = self.world.ids().into_iter().filter(|it| !tail.missed_by.contains(&it.0)).collect();
        let holds = |it: &Self, node: &NodeId| it.holds_at(*node, |status| status.last_index.0 == goal);
        match self.wait(self.now() + Duration::from_secs(20), |it| Ok(holders.iter().all(|node| holds(it, node))))? {
            true => Ok(()),
            false => unfit("entries are missing; raise the options uncommitted-entries-max and inflight-messages-max"),
        }
    }
}
