//! Variations of an existing protocol, which override only what differs.
//!
//! ```text
//!   ProtocolEngine ──▶ Varied ──▶ step, append, take_output, deadline ──▶ Variation ──▶ base protocol
//!                         └─────▶ every other method ─────────────────────────────────▶ base protocol
//! ```
//!
//! A wrapper that implements [`Protocol`] by hand silently loses a feature for each default that it does not override.
//! [`Varied`] forwards everything, also when the trait grows, because Clippy rejects a missing method.
//! `docs/engines.md` has an example.

use std::fmt::Debug;
use std::sync::Arc;

use consensus_api::{
    EngineConfig, EngineError, EngineInfo, EngineName, EngineOption, EngineStatus, Leadership, LogId, LogIndex,
    LogTime, Membership, MonoTime, NodeId, Payload, Protocol, ProtocolInput, ProtocolOutput, QuorumView, ReadMode,
    Recovered, Rejection, RequestId, Rollback, Serial,
};

/// The messages of the variation `V`, which are the messages of its base protocol.
pub type MessageOf<V> = <<V as Variation>::Base as Protocol>::Message;

/// The differences between a new protocol and an existing protocol. `ProtocolEngine<Varied<V>>` is the new engine.
///
/// Each method that receives the base protocol calls the method of the same name by default. An override may change,
/// delay or add inputs and outputs, and must keep the contract of [`Protocol`]. A variation's own state is lost in a
/// restart.
pub trait Variation: Debug + Send + Sized + 'static {
    /// The protocol that is varied.
    type Base: Protocol;

    /// The name of the new engine. It must differ from the names of all other engines.
    const NAME: EngineName;

    /// The options that the variation adds to the options of the base protocol. Together they are at most 32.
    const OPTIONS: &'static [EngineOption] = &[];

    /// Creates the variation's state at each start of a node.
    fn new(config: &EngineConfig, now: MonoTime) -> Self;

    /// Shows the variation what the node has stored, before the base protocol recovers from it.
    fn on_recover(&mut self, _recovered: &Recovered) {}

    /// Replaces [`Protocol::step`].
    fn step(&mut self, base: &mut Self::Base, now: MonoTime, input: ProtocolInput<MessageOf<Self>>) {
        base.step(now, input);
    }

    /// Replaces [`Protocol::append`].
    ///
    /// # Errors
    /// A [`Rejection`], which promises that the entry was not appended.
    fn append(&mut self, base: &mut Self::Base, payload: Payload, log_time: LogTime) -> Result<(), Rejection> {
        base.append(payload, log_time)
    }

    /// Replaces [`Protocol::take_output`].
    fn take_output(&mut self, base: &mut Self::Base) -> ProtocolOutput<MessageOf<Self>> {
        base.take_output()
    }

    /// Replaces [`Protocol::deadline`].
    fn deadline(&self, base: &Self::Base) -> MonoTime {
        base.deadline()
    }
}

/// The protocol that results from a [`Variation`]. It has the read modes, quorums, options, membership changes and
/// leadership transfers of the base protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Varied<V: Variation> {
    variation: V,
    base: V::Base,
}

impl<V: Variation> Varied<V> {
    /// The options of the base protocol and of the variation.
    const OPTIONS: &'static [EngineOption] = {
        let count = V::Base::ENGINES[0].options.len() + V::OPTIONS.len();
        const { &concatenate(V::Base::ENGINES[0].options, V::OPTIONS) }.split_at(count).0
    };
}

/// Returns both lists, followed by padding: the length of an array cannot depend on a generic type.
const fn concatenate(first: &[EngineOption], second: &[EngineOption]) -> [EngineOption; 32] {
    let mut all = [EngineOption::optimisation("", ""); 32];
    let (head, tail) = all.split_at_mut(first.len());
    head.copy_from_slice(first);
    tail.split_at_mut(second.len()).0.copy_from_slice(second);
    all
}

#[deny(clippy::missing_trait_methods)]
impl<V: Variation> Protocol for Varied<V> {
    type Message = MessageOf<V>;

    const ENGINES: &'static [EngineInfo] = {
        assert!(V::Base::ENGINES.len() == 1, "vary the protocols within a `Switchable`, not the `Switchable`");
        &[EngineInfo { name: V::NAME, options: Self::OPTIONS, ..V::Base::ENGINES[0] }]
    };

    fn recover(config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Self, EngineError> {
        let mut variation = V::new(&config, now);
        variation.on_recover(&recovered);
        Ok(Varied { variation, base: V::Base::recover(config, recovered, now)? })
    }

    fn step(&mut self, now: MonoTime, input: ProtocolInput<Self::Message>) {
        self.variation.step(&mut self.base, now, input);
    }

    fn append(&mut self, payload: Payload, log_time: LogTime) -> Result<(), Rejection> {
        self.variation.append(&mut self.base, payload, log_time)
    }

    fn take_output(&mut self) -> ProtocolOutput<Self::Message> {
        self.variation.take_output(&mut self.base)
    }

    fn deadline(&self) -> MonoTime {
        self.variation.deadline(&self.base)
    }

    fn leadership(&self) -> Leadership {
        self.base.leadership()
    }

    fn status(&self) -> EngineStatus {
        self.base.status()
    }

    fn rollback(&self) -> Option<Rollback> {
        self.base.rollback()
    }

    fn is_active(&self, peer: NodeId) -> bool {
        self.base.is_active(peer)
    }

    fn changeable_members(&self) -> Result<Arc<Membership>, Rejection> {
        self.base.changeable_members()
    }

    fn transfer_leadership(&mut self, to: NodeId) -> Result<(), Rejection> {
        self.base.transfer_leadership(to)
    }

    fn abandon_commands(&mut self, ids: &[RequestId], fence: RequestId) {
        self.base.abandon_commands(ids, fence);
    }

    fn undecided_commands(&self) -> Vec<(RequestId, Serial)> {
        self.base.undecided_commands()
    }

    fn read_mode(&self, mode: ReadMode) -> Option<ReadMode> {
        self.base.read_mode(mode)
    }

    fn quorum_view(&self) -> Option<QuorumView<'_>> {
        self.base.quorum_view()
    }

    fn committed_at_most(&self, last: LogId) -> LogIndex {
        self.base.committed_at_most(last)
    }
}
