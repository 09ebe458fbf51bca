//! The conformance suite for each protocol. Separate modules let the protocols run in parallel.

use testkit::cluster::Cluster;
use testkit::node::members;

/// The link gives the command up, because the log passes it. Only the coordinator's report reveals the loss.
#[test]
fn a_learner_forwards_a_lost_command_again() {
    let mut cluster =
        Cluster::<engine_kit::Kit<kit_engines::Mencius>>::new(1..=4, &members(0, &[1, 2, 3], &[4]), |_| {});
    cluster.run(500);
    cluster.loses = Box::new(|_, _, message| format!("{message:?}").starts_with("Forward ("));
    let id = cluster.propose(4);
    for _ in 0..20 {
        cluster.propose(1);
        cluster.run(5);
    }
    assert!(!cluster.has_applied(4, id));
    cluster.loses = Box::new(|_, _, _| false);
    cluster.run(300);
    assert!(cluster.has_applied(4, id));
}

mod plain {
    testkit::engine_conformance!(engine_kit::KitEngine<kit_engines::MultiPaxos>, testkit::engine::Capabilities::ALL);
}

mod mencius {
    testkit::engine_conformance!(engine_kit::KitEngine<kit_engines::Mencius>, testkit::engine::Capabilities::ALL);
}

mod fast {
    testkit::engine_conformance!(engine_kit::KitEngine<kit_engines::FastPaxos>, testkit::engine::Capabilities::ALL);
}

mod pigpaxos {
    testkit::engine_conformance!(engine_kit::KitEngine<kit_engines::PigPaxos>, testkit::engine::Capabilities::ALL);
}
