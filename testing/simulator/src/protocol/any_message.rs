//! A message of any engine, behind a trait object.

use std::any::Any;
use std::fmt;
use std::hash::{Hash, Hasher};

use consensus_api::codec::{self, CodecError};

use super::{CarriedEntries, DurableClaims, InvariantError, Sending, SimulatedEngine};

/// A message of any engine. It prints, compares and hashes exactly like the engine's own message, so the fingerprint of
/// a run does not depend on this wrapper.
pub type AnyMessage = Box<dyn DescribedMessage>;

/// The functions of [`SimulatedEngine`] and of the codec, as methods of a message.
pub trait DescribedMessage: Any + fmt::Debug + Send + Sync {
    /// Calls [`SimulatedEngine::describe`].
    fn describe(&self) -> String;
    /// Calls [`SimulatedEngine::name`].
    fn name(&self) -> String;
    /// Calls [`SimulatedEngine::claims`].
    fn claims(&self) -> DurableClaims;
    /// Calls [`SimulatedEngine::check_sent`].
    fn check_sent(&self, sending: Sending<'_>) -> Result<(), InvariantError>;
    /// Calls [`SimulatedEngine::is_vote`].
    fn is_vote(&self) -> bool;
    /// Calls [`SimulatedEngine::carried_entries`].
    fn carried_entries(&self) -> Option<CarriedEntries<'_>>;
    /// Calls [`SimulatedEngine::largest_value_bytes`].
    fn largest_value_bytes(&self) -> usize;
    /// Returns the size of the encoded message.
    fn encoded_bytes(&self) -> Result<usize, CodecError>;
    /// Encodes the message, and decodes the result.
    fn round_trip(&self) -> Result<AnyMessage, CodecError>;

    fn dyn_clone(&self) -> AnyMessage;
    fn dyn_eq(&self, other: &dyn Any) -> bool;
    fn dyn_hash(&self, state: &mut dyn Hasher);
}

struct MessageOf<P: SimulatedEngine>(P::Message);

pub(super) fn wrap<P: SimulatedEngine>(message: P::Message) -> AnyMessage {
    Box::new(MessageOf::<P>(message))
}

pub(super) fn unwrap<P: SimulatedEngine>(message: AnyMessage) -> P::Message {
    match (message as Box<dyn Any>).downcast::<MessageOf<P>>() {
        Ok(message) => message.0,
        Err(_) => panic!("{} has received a message from the world of another engine", P::label()),
    }
}

impl<P: SimulatedEngine> DescribedMessage for MessageOf<P> {
    fn describe(&self) -> String {
        P::describe(&self.0)
    }

    fn name(&self) -> String {
        P::name(&self.0)
    }

    fn claims(&self) -> DurableClaims {
        P::claims(&self.0)
    }

    fn check_sent(&self, sending: Sending<'_>) -> Result<(), InvariantError> {
        P::check_sent(&self.0, sending)
    }

    fn is_vote(&self) -> bool {
        P::is_vote(&self.0)
    }

    fn carried_entries(&self) -> Option<CarriedEntries<'_>> {
        P::carried_entries(&self.0)
    }

    fn largest_value_bytes(&self) -> usize {
        P::largest_value_bytes(&self.0)
    }

    fn encoded_bytes(&self) -> Result<usize, CodecError> {
        codec::encoded_bytes(&self.0)
    }

    fn round_trip(&self) -> Result<AnyMessage, CodecError> {
        codec::decode(&codec::encode(&self.0)?).map(wrap::<P>)
    }

    fn dyn_clone(&self) -> AnyMessage {
        wrap::<P>(self.0.clone())
    }

    fn dyn_eq(&self, other: &dyn Any) -> bool {
        other.downcast_ref::<Self>().is_some_and(|other| self.0 == other.0)
    }

    fn dyn_hash(&self, mut state: &mut dyn Hasher) {
        self.0.hash(&mut state);
    }
}

impl<P: SimulatedEngine> fmt::Debug for MessageOf<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Clone for AnyMessage {
    fn clone(&self) -> AnyMessage {
        self.dyn_clone()
    }
}

impl PartialEq for dyn DescribedMessage {
    fn eq(&self, other: &Self) -> bool {
        self.dyn_eq(other)
    }
}

impl Eq for dyn DescribedMessage {}

impl Hash for dyn DescribedMessage {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.dyn_hash(state);
    }
}
