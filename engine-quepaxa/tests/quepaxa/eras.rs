//! The end of an era that QuePaxa runs.

use consensus_api::{EngineConfig, EngineName, Era, Input, MonoTime, Rejection};
use engine_core::switchable::Switchable;
use engine_core::{Variation, Varied};
use engine_quepaxa::QuePaxaProtocol;
use testkit::node::voters;

use crate::common::*;

/// QuePaxa under another name, as the engine of the next era.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Renamed;
type Successor = Varied<Renamed>;

impl Variation for Renamed {
    type Base = QuePaxaProtocol;

    const NAME: EngineName = EngineName::new("next");

    fn new(_: &EngineConfig, _: MonoTime) -> Renamed {
        Renamed
    }
}

/// Returns a cluster whose leader has proposed a stop sign in slot 2. No other node has received it yet.
fn switching() -> Cluster<Switchable<QuePaxaProtocol, Successor>> {
    let mut cluster = cluster_of(&voters(&[1, 2, 3]), |_| {});
    cluster.node(1).step(Input::SwitchEngine { id: request(1, 1), to: Renamed::NAME });
    assert_eq!((cluster.node(1).rejections(), cluster.node(1).last()), (vec![], 2));
    cluster
}

#[test]
fn a_stop_sign_that_loses_its_slot_is_proposed_again() {
    let mut cluster = switching();
    decide_without_the_leader(&mut cluster);
    assert_eq!((cluster.slots_of(request(2, 1)), cluster.slots_of(request(1, 1))), (vec![2], vec![3]));
    assert!((1..=3).all(|id| cluster.node(id).ballot().era() > Era::FIRST));
    assert_eq!(cluster.node(2).rejections(), []);
}

#[test]
fn a_command_is_rejected_if_its_era_ends_without_it() {
    let mut cluster = switching();
    cluster.node(2).propose(1);
    assert_eq!(cluster.node(2).rejections(), []);
    cluster.run(3 * DELAY_MS);
    assert!(matches!(cluster.node(2).rejections()[..], [Rejection::NotLeader { .. }]));
    assert_eq!(cluster.slots_of(request(1, 1)), [2]);
    assert!(cluster.slots_of(request(2, 1)).is_empty());
}
