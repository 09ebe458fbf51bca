//! The conformance suite, and a test of what the variation changes.

use consensus_api::{Input, Role};
use engine_core::Varied;
use testkit::engine::Capabilities;
use testkit::node::{Disk, ProtocolNode, config, voters};

use super::{Linger, LingerEngine};

testkit::engine_conformance!(LingerEngine, Capabilities::ALL);

#[test]
fn commands_within_the_wait_share_one_write() {
    let mut node = ProtocolNode::<Varied<Linger>>::on(config(1), voters(&[1]), Disk::default());
    node.step(Input::Campaign);
    node.sync();
    assert_eq!(node.role(), Role::Leader);

    node.propose(1);
    node.tick(2);
    node.propose(2);
    assert!(node.unsynced.is_empty());
    node.tick(1);
    let entries: Vec<usize> = node.unsynced.iter().map(|write| write.entries.len()).collect();
    assert_eq!(entries, [2]);
}
