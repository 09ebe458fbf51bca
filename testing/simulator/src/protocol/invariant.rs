//! Invariants that a protocol adds to those of the simulator. As in a TLA+ specification of Paxos, they are stated over all
//! messages that any node has ever sent.

use std::any::Any;
use std::collections::BTreeMap;

use consensus_api::{Era, LogIndex, NodeId};

/// Observes the messages `M` of all nodes, including messages that are then lost. It survives the crashes of nodes, and begins
/// as its default in each run and after each switch of engines. `()` accepts everything.
pub trait Invariant<M>: Default + Send + 'static {
    /// Checks a message at the moment when it leaves its sender.
    ///
    /// # Errors
    /// What is wrong. The run then fails with the violation `invariant`.
    fn on_send(&mut self, from: NodeId, message: &M) -> Result<(), InvariantError>;
}

/// The violation of an [`Invariant`].
#[derive(Debug)]
pub struct InvariantError {
    /// The slot whose history explains the violation, if there is one.
    pub slot: Option<LogIndex>,
    /// What is wrong.
    pub details: String,
}

impl<M> Invariant<M> for () {
    fn on_send(&mut self, _: NodeId, _: &M) -> Result<(), InvariantError> {
        Ok(())
    }
}

/// The [`Invariant`] of each era of a run.
pub(crate) type Invariants = BTreeMap<Era, Box<dyn Any + Send>>;

/// The sending of one message.
#[derive(Debug)]
pub struct Sending<'a> {
    pub(crate) from: NodeId,
    pub(crate) era: Era,
    pub(crate) invariants: &'a mut Invariants,
}

impl Sending<'_> {
    /// Shows the message to the run's instance of `I`.
    ///
    /// # Errors
    /// Those of [`Invariant::on_send`].
    ///
    /// # Panics
    /// If the protocol uses several types for `I`.
    pub fn check<I: Invariant<M>, M>(self, message: &M) -> Result<(), InvariantError> {
        let invariant = self.invariants.entry(self.era).or_insert_with(|| Box::new(I::default()));
        let Some(invariant) = invariant.downcast_mut::<I>() else {
            panic!("combine the protocol's invariants in one type")
        };
        invariant.on_send(self.from, message)
    }
}
