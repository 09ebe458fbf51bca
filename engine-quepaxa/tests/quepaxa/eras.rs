//! The end of an era that QuePaxa runs.

use consensus_api::{
    Ballot, EngineConfig, EngineError, EngineName, EngineStatus, Era, Input, LogTime, MonoTime, NodeId, Payload,
    Protocol, ProtocolInput, ProtocolOutput, Recovered, Rejection, Role,
};
use engine_core::switchable::Switchable;
use engine_quepaxa::{Message, QuePaxaProtocol};
use testkit::node::voters;

use crate::common::*;

/// QuePaxa under another name, as the engine of the next era.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Successor(QuePaxaProtocol);

impl Protocol for Successor {
    type Message = Message;

    const NAME: EngineName = EngineName::new("next");

    fn recover(config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Successor, EngineError> {
        QuePaxaProtocol::recover(config, recovered, now).map(Successor)
    }

    fn step(&mut self, now: MonoTime, input: ProtocolInput<Message>) {
        self.0.step(now, input);
    }

    fn append(&mut self, payload: Payload, log_time: LogTime) -> Result<(), Rejection> {
        self.0.append(payload, log_time)
    }

    fn take_output(&mut self) -> ProtocolOutput<Message> {
        self.0.take_output()
    }

    fn deadline(&self) -> MonoTime {
        self.0.deadline()
    }

    fn role(&self) -> Role {
        self.0.role()
    }

    fn leader(&self) -> Option<NodeId> {
        self.0.leader()
    }

    fn ballot(&self) -> Ballot {
        self.0.ballot()
    }

    fn status(&self) -> EngineStatus {
        self.0.status()
    }

    fn is_active(&self, peer: NodeId) -> bool {
        self.0.is_active(peer)
    }

    fn transfer_leadership(&mut self, to: NodeId) -> Result<(), Rejection> {
        self.0.transfer_leadership(to)
    }

    fn appends_at_any_node(&self) -> bool {
        true
    }
}

/// Returns a cluster whose leader has proposed a stop sign in slot 2. No other node has received it yet.
fn switching() -> Cluster<Switchable<QuePaxaProtocol, Successor>> {
    let mut cluster = Cluster::of(&voters(&[1, 2, 3]), |_| {});
    cluster.node(1).step(Input::SwitchEngine { id: request(1, 1), to: Successor::NAME });
    assert_eq!((cluster.node(1).rejections(), cluster.node(1).last()), (vec![], 2));
    cluster
}

#[test]
fn a_stop_sign_that_loses_its_slot_is_proposed_again() {
    let mut cluster = switching();
    cluster.decide_without_the_leader();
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
