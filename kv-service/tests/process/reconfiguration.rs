//! Adds and removes members under load, while members are killed and restarted.
//!
//! ```text
//!   node 1 ──▶ 2 and 3 join ──▶ 4 and 5 join ──▶ the leader is removed ──▶ another node is removed ──▶ three members
//! ```

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::{Duration, Instant};

use consensus_api::SeededRandom;
use kv_client::protocol::{BallotReply, MembersReply};
use linearizability::Outcome;

use crate::harness::{Cluster, HttpTestClient, TIMEOUT, wait_for};
use crate::history_clients::{HistoryClients, check_history, choose_victim, count};
use crate::members::voters;

const CLIENTS: u64 = 8;
/// Snapshots are so frequent that some new nodes need one.
const FLAGS: [&str; 6] = ["--election-timeout-ms", "300", "--snapshot-entries", "500", "--log-tail-entries", "100"];
/// Longer than the longest election timeout: by then a removed node would have started an election.
const REMOVED_NODES_WAIT: Duration = Duration::from_millis(900);

/// The pause between two kills, in milliseconds. One or two voters have no quorum while one is stopped, so they get more
/// time.
const PAUSE_OF_ONE_OR_TWO: (u64, u64) = (500, 1000);
const PAUSE_OF_MORE: (u64, u64) = (100, 500);
/// Each kill of a step makes the pause this much longer. A step needs a restart and an election between two kills, which
/// on a busy machine take longer than the first pauses.
const PAUSE_INCREASE: Duration = Duration::from_millis(100);

/// Kills members and restarts them.
struct NodeKiller {
    random: SeededRandom,
    /// The nodes to kill.
    members: BTreeSet<u64>,
    /// How many of them may not vote yet.
    joining: usize,
    /// The killed nodes, and when to restart them.
    stopped: Vec<(u64, Instant)>,
    next_kill: Instant,
    extra_pause: Duration,
    kills: u64,
}

impl NodeKiller {
    fn new(seed: u64, members: &[u64]) -> NodeKiller {
        let members = members.iter().copied().collect();
        NodeKiller {
            random: SeededRandom::new(seed),
            members,
            joining: 0,
            stopped: Vec::new(),
            next_kill: Instant::now(),
            extra_pause: Duration::ZERO,
            kills: 0,
        }
    }

    /// Kills nodes from a random moment of `step` until it has ended and at least two nodes were killed.
    async fn during<R>(&mut self, cluster: &mut Cluster, step: impl Future<Output = R>) -> R {
        let mut step = pin!(step);
        let goal = self.kills + 2;
        self.extra_pause = Duration::ZERO;
        self.next_kill = Instant::now() + self.millis((0, 300));
        let result = loop {
            tokio::select! {
                done = &mut step => break done,
                () = tokio::time::sleep_until(self.next_turn()) => self.turn(cluster).await,
            }
        };
        while self.kills < goal {
            tokio::time::sleep_until(self.next_turn()).await;
            self.turn(cluster).await;
        }
        result
    }

    fn next_turn(&self) -> tokio::time::Instant {
        let restarts = self.stopped.iter().map(|(_, until)| *until);
        restarts.chain([self.next_kill]).min().unwrap_or(self.next_kill).into()
    }

    async fn turn(&mut self, cluster: &mut Cluster) {
        let now = Instant::now();
        self.restart(cluster, |until| until <= now);
        if self.next_kill > now {
            return;
        }
        let voters = self.members.len() - self.joining;
        let pause = if voters < 3 { PAUSE_OF_ONE_OR_TWO } else { PAUSE_OF_MORE };
        self.next_kill = now + self.millis(pause) + self.extra_pause;
        // Keep a quorum of more than two voters.
        let stopped_max = if voters < 5 { 1 } else { 2 };
        if self.stopped.len() >= stopped_max {
            return;
        }
        let is_running = |id: &u64| self.stopped.iter().all(|(stopped, _)| stopped != id);
        let running: Vec<u64> = self.members.iter().copied().filter(is_running).collect();
        let victim = choose_victim(cluster, &running, &mut self.random).await;
        cluster.kill(victim);
        self.kills += 1;
        self.extra_pause += PAUSE_INCREASE;
        let until = Instant::now() + self.millis((50, 500));
        self.stopped.push((victim, until));
    }

    fn restart(&mut self, cluster: &mut Cluster, is_due: impl Fn(Instant) -> bool) {
        for (id, _) in self.stopped.extract_if(.., |(_, until)| is_due(*until)) {
            cluster.run(id);
        }
    }

    fn millis(&mut self, (least, most): (u64, u64)) -> Duration {
        Duration::from_millis(least + self.random.below(most - least))
    }
}

/// Waits until any node reports such members.
async fn wait_for_members(client: &HttpTestClient, what: &str, is_expected: impl Fn(&MembersReply) -> bool) {
    wait_for(what, async || client.members().await.ok().filter(|members| is_expected(members))).await;
}

/// The leader, and the highest ballot of these nodes.
async fn leadership(cluster: &Cluster, members: &[u64]) -> (u64, BallotReply) {
    let mut highest = BallotReply::default();
    for id in members {
        highest = highest.max(cluster.wait_until_up(*id).await.ballot);
    }
    (cluster.leader_of(members).await, highest)
}

async fn members_are_added_and_removed_while_members_are_killed(engine: &'static str) {
    let (started, seed) = (Instant::now(), u64::from(std::process::id()));
    println!("{engine}, seed {seed}");
    let mut cluster = Cluster::start_with(engine, 1, &FLAGS).await;
    for id in 2..=5 {
        cluster.add_joining_node(id, 1, &[]);
    }
    let all = [1, 2, 3, 4, 5];
    let client = cluster.http_client(&all);
    // The clients know only node 1, which is removed later.
    let clients = HistoryClients::start(&cluster, CLIENTS, &[1]).await;
    let mut killer = NodeKiller::new(seed, &[1]);
    killer.during(&mut cluster, clients.progress(200)).await;

    for new_nodes in [[2, 3], [4, 5]] {
        for id in new_nodes {
            cluster.run(id);
            killer.members.insert(id);
        }
        killer.joining = new_nodes.len();
        let all_vote = |members: &MembersReply| {
            let voters = voters(members);
            !members.changing && new_nodes.iter().all(|id| voters.contains(id))
        };
        killer.during(&mut cluster, wait_for_members(&client, "the new nodes vote", all_vote)).await;
        killer.joining = 0;
        println!("{engine}: {new_nodes:?} vote after {:?}", started.elapsed());
    }

    let leader = cluster.leader_of(&all).await;
    let other = if leader == 1 { 2 } else { 1 };
    for gone in [leader, other] {
        killer.members.remove(&gone);
        let staying: Vec<u64> = killer.members.iter().copied().collect();
        let client = cluster.http_client(&staying);
        killer.during(&mut cluster, client.remove_member_until_ok(gone)).await;
        println!("{engine}: {gone} is removed after {:?}", started.elapsed());
    }
    killer.during(&mut cluster, clients.progress(300)).await;
    killer.restart(&mut cluster, |_| true);

    let members: Vec<u64> = killer.members.iter().copied().collect();
    cluster.leader_of(&members).await;
    let client = cluster.http_client(&members);
    wait_for_members(&client, "three are members", |found| !found.changing && voters(found) == members).await;
    clients.all_succeed().await;
    let history = clients.finish(&cluster, &members).await;
    println!("{engine}: {} kills; {:?}", killer.kills, started.elapsed());
    // The removed nodes still run, and must not disturb the members.
    let before = leadership(&cluster, &members).await;
    tokio::time::sleep(REMOVED_NODES_WAIT).await;
    assert_eq!(leadership(&cluster, &members).await, before);
    for gone in all.into_iter().filter(|id| !members.contains(id)) {
        cluster.kill(gone);
    }
    cluster.assert_same_tables().await;
    check_history(&format!("reconfiguration-{engine}-{seed}"), &history);
    let ok = count(&history, Outcome::Ok);
    assert!(ok > 500 && started.elapsed() < TIMEOUT, "{ok} ok after {:?}", started.elapsed());
}

mod long {
    use super::*;

    long_tests!(each_engine: [members_are_added_and_removed_while_members_are_killed]);
}
