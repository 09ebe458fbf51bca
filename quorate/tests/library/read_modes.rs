//! `Node::read` uses the builder's read mode, and a mode that cannot work is refused.

use std::sync::Arc;

use quorate::engine::EngineFactory;
use quorate::store::InMemory;
use quorate::transport::MemoryNetwork;
use quorate::{Builder, NodeId, ReadMode, StartError};

use crate::counter::{Command, Counter, TEST_TIMEOUT, founder};

const LOCAL_READS: [&str; 3] =
    ["local-reads-hold-ms=20", "local-reads-clock-skew-ms=2", "local-reads-check-clock=false"];

fn builder(id: u64, engine: EngineFactory, network: &MemoryNetwork) -> Builder {
    founder(id, engine, Arc::new(network.connect(NodeId(id)))).request_timeout(TEST_TIMEOUT)
}

async fn each_mode_sees_the_commands_of_other_nodes(engine: EngineFactory) {
    let network = MemoryNetwork::default();
    let start = |id, mode| {
        builder(id, engine, &network).engine_options(LOCAL_READS).read_mode(mode).start(InMemory, Counter::default())
    };
    let nodes: [_; 3] =
        tokio::try_join!(start(1, ReadMode::Local), start(2, ReadMode::Quorum), start(3, ReadMode::Log))
            .unwrap()
            .into();
    let served_locally = |at: usize| nodes[at].status().diagnostics.local_reads.map_or(0, |state| state.served);
    while served_locally(0) < 5 {
        for (writer, reader) in [(1, 0), (2, 1), (0, 2)] {
            let count = nodes[writer].propose(Command::Increment).await.unwrap();
            assert_eq!(nodes[reader].read(|counter| counter.count).await.unwrap(), count);
        }
    }
    assert_eq!([1, 2].map(served_locally), [0, 0]);
}

async fn a_mode_without_its_settings_is_refused(engine: EngineFactory) {
    let of_lease = if engine.name() == quorate::QUEPAXA.name() { "another engine" } else { "a lease" };
    for (mode, remedy) in [(ReadMode::Local, "local-reads-hold-ms"), (ReadMode::Lease, of_lease)] {
        let started = builder(1, engine, &MemoryNetwork::default()).read_mode(mode).start(InMemory, Counter::default());
        let error = started.await.err().unwrap();
        assert!(matches!(error, StartError::ReadMode { .. }) && error.to_string().contains(remedy), "{error}");
    }
}

with_each_engine!(each_mode_sees_the_commands_of_other_nodes, a_mode_without_its_settings_is_refused);
