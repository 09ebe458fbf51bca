//! An example of an invariant that a protocol adds to the simulator's checks.

use std::collections::BTreeMap;

use engine_kit::{Ballot, LogIndex, NodeId, ValueId};
use kit_engines::multi_paxos::Message;
use simulator::protocol::{Invariant, InvariantError};

/// Paxos proposes only one value for a slot under each ballot (Lamport, "Paxos Made Simple", §2.2).
#[derive(Default)]
pub(crate) struct OneValuePerBallot(BTreeMap<(u64, LogIndex, Ballot), ValueId>);

impl Invariant<engine_kit::Message<Message>> for OneValuePerBallot {
    fn on_send(&mut self, from: NodeId, packet: &engine_kit::Message<Message>) -> Result<(), InvariantError> {
        for (version, message) in packet.of_rules() {
            let Message::Accept(vote) = message else { continue };
            let first = *self.0.entry((version, vote.slot, vote.ballot)).or_insert(vote.value.id());
            if first != vote.value.id() {
                let details = format!("node {from} proposes {vote:?}, but that ballot has proposed {first:?}");
                return Err(InvariantError { slot: Some(vote.slot), details });
            }
        }
        Ok(())
    }
}
