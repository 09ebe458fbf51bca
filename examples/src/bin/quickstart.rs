//! A replicated state machine: three nodes in this process agree on the words of a sentence, and continue without their
//! leader.
//!
//! `cargo run -p examples --bin quickstart`

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{
    EngineConfig, Limits, Member, Membership, NodeId, ReadMode, ReplicatedLog, StoreId, Timing, WriteQuorum,
};
use engine_raft::Raft;
use memory::MemoryNetwork;
use memory::{MemoryLog, MemoryMachine};
use replica::{NoSnapshots, Parts, Replica, ReplicaConfig, SnapshotSettings};

const TIMEOUT: Duration = Duration::from_secs(5);

/// The state machine: each command is a word, and the reply is the sentence so far. All nodes apply the same words in
/// the same order.
fn sentence(members: &Membership) -> MemoryMachine<impl FnMut(&[u8]) -> Bytes + Send + 'static> {
    let mut sentence = String::new();
    MemoryMachine::new(members, move |word| {
        sentence = format!("{sentence} {}", String::from_utf8_lossy(word)).trim().to_owned();
        Bytes::from(sentence.clone())
    })
}

/// Starts a node, which is an engine with four parts. To persist data, use a log on disk. To run on several machines,
/// use a real network.
fn start(node: NodeId, members: &Membership, network: &MemoryNetwork) -> Result<Replica, Box<dyn Error>> {
    let (log, transport) = (Arc::new(MemoryLog::default()), Arc::new(network.connect(node)));
    let parts = Parts::new(log, transport, sentence(members), Arc::new(NoSnapshots));
    let timing = Timing::default();
    let engine = EngineConfig {
        node,
        store: None,
        boot: 1,
        seed: node.0,
        timing,
        limits: Limits::default(),
        write_quorum: WriteQuorum::Majority,
        options: Default::default(),
        first_engine: None,
    };
    let config = ReplicaConfig {
        engine,
        founders: members.clone(),
        requests_max: 1024,
        snapshots: SnapshotSettings::on_demand(),
    };
    // To use Multi-Paxos, write `engine_multipaxos::MultiPaxos` here. Nothing else changes.
    Ok(replica::start::<Raft>(config, parts)?)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let network = MemoryNetwork::default();
    let member = |id: u64| (NodeId(id), Member { address: String::new(), store: StoreId(id.into()), priority: 0 });
    let members = Membership::of_voters((1..=3).map(member));
    let mut nodes = Vec::new();
    for node in members.voters.iter() {
        nodes.push(start(*node, &members, &network)?);
    }

    // Any node accepts a command. The call returns once a majority has it in its log and this node has applied it.
    for (node, word) in nodes.iter().zip(["three", "nodes", "agree"]) {
        let applied = node.propose(Bytes::from(word), TIMEOUT).await?;
        println!("entry {}: {}", applied.index, String::from_utf8_lossy(&applied.reply));
    }

    // Two of three nodes are a majority, so they elect a new leader when the old leader stops.
    let leader = nodes[0].status().engine.leader;
    let at = members.voters.iter().position(|node| Some(*node) == leader).ok_or("no leader is known")?;
    nodes.remove(at).shutdown().await;
    // A command that is sent to the old leader would have an unknown outcome. A read can be repeated, so it waits for
    // the new leader.
    nodes[0].read_barrier(ReadMode::Index, TIMEOUT).await?;
    let applied = nodes[0].propose(Bytes::from("still"), TIMEOUT).await?;
    println!("entry {}: {}", applied.index, String::from_utf8_lossy(&applied.reply));

    // After a barrier a node has applied every command acknowledged before, so both have the same state.
    for node in &nodes {
        node.read_barrier(ReadMode::Index, TIMEOUT).await?;
    }
    assert_eq!(nodes[0].digest().await?, nodes[1].digest().await?);
    Ok(())
}
