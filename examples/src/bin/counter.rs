//! A node that restarts: its counter is in memory, and its log restores it. This example assembles a replica from its
//! parts; `examples/embedding` uses the builder instead.
//!
//! `cargo run -p examples --bin counter -- raft|paxos` adds 1 to 10, restarts the node with the same store
//! and adds them again.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{
    AppliedState, Engine, EngineConfig, InitialCluster, Limits, Member, Membership, NodeId, ReplicatedLog, Store,
    StoreId, StoreOwner, Timing, WriteQuorum,
};
use engine_multipaxos::MultiPaxos;
use engine_raft::Raft;
use memory::MemoryNetwork;
use memory::{MemoryMachine, MemoryStore};
use replica::{NoSnapshots, Parts, Replica, ReplicaConfig, SnapshotSettings};

const NODE: NodeId = NodeId(1);

/// Starts the node from the contents of its store.
fn start<E: Engine>(store: &impl Store) -> Result<Replica, Box<dyn Error>> {
    let ident = store.ident();
    // Each start has a new boot id, so requests of an earlier process are not mistaken for new ones.
    let boot = replica::new_boot_id(&ident);
    let members = Membership::of_voters(ident.initial.founders);
    let mut sum = 0;
    let machine = MemoryMachine::new(&members, move |number| {
        sum += std::str::from_utf8(number).ok().and_then(|number| number.parse().ok()).unwrap_or(0);
        Bytes::from(sum.to_string())
    });
    let engine = EngineConfig {
        node: NODE,
        store: Some(ident.store),
        boot,
        seed: 1,
        timing: Timing::default(),
        limits: Limits::default(),
        write_quorum: WriteQuorum::Majority,
        options: Default::default(),
        first_engine: None,
    };
    let config =
        ReplicaConfig { engine, founders: members, requests_max: 1024, snapshots: SnapshotSettings::on_demand() };
    let transport = Arc::new(MemoryNetwork::default().connect(NODE));
    let parts = Parts::new(store.log(), transport, machine, Arc::new(NoSnapshots));
    Ok(replica::start::<E>(config, parts)?)
}

async fn run<E: Engine>() -> Result<(), Box<dyn Error>> {
    // For a store on disk use `storage_rocks::RocksStore::open`. Nothing else changes.
    let store = MemoryStore::new(StoreId(1), StoreOwner::new(NODE, E::ENGINES.name()), |_| Ok(AppliedState::default()));
    let founder = Member { address: String::new(), store: store.ident().store, priority: 0 };
    store.bind_cluster(InitialCluster::new([(NODE, founder)], None))?;
    for _ in 0..2 {
        let node = start::<E>(&store)?;
        for number in 1..=10_i64 {
            let applied = node.propose(Bytes::from(number.to_string()), Duration::from_secs(5)).await?;
            println!("{:>3}: +{number} = {}", applied.index, String::from_utf8_lossy(&applied.reply));
        }
        node.shutdown().await;
        store.reopen();
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    match std::env::args().nth(1).as_deref() {
        Some("raft") => run::<Raft>().await,
        Some("paxos") => run::<MultiPaxos>().await,
        _ => Err("usage: counter raft|paxos".into()),
    }
}
