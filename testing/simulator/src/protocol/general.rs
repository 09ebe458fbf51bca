//! Runs any protocol in the simulator without a description of its messages.

use std::fmt;
use std::hash::Hash;
use std::marker::PhantomData;
use std::sync::Arc;

use consensus_api::{
    EngineConfig, EngineError, EngineInfo, EngineStatus, Leadership, LogId, LogIndex, LogTime, Membership, MonoTime,
    NodeId, Payload, Protocol, ProtocolInput, ProtocolOutput, QuorumView, ReadMode, Recovered, Rejection, RequestId,
    Rollback, Serial, codec,
};

use super::{CarriedEntries, DescribedProtocol, DurableClaims, Family, Invariant, InvariantError, Sending};

/// The protocol `P` with the checks of [`Family::General`] and the invariant `I`. Traces show the `Debug` text of its messages.
pub struct General<P, I = ()>(P, PhantomData<fn() -> I>);

impl<P: fmt::Debug, I> fmt::Debug for General<P, I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<P: Protocol<Message: Clone + Eq + Hash + Sync>, I: Invariant<P::Message>> DescribedProtocol for General<P, I> {
    const FAMILY: Family = Family::General;

    fn check_sent(message: &Self::Message, sending: Sending<'_>) -> Result<(), InvariantError> {
        sending.check::<I, _>(message)
    }

    fn describe(message: &Self::Message) -> String {
        format!("{message:?}")
    }

    fn claims(_: &Self::Message) -> DurableClaims {
        DurableClaims::nothing()
    }

    fn is_vote(_: &Self::Message) -> bool {
        false
    }

    fn carried_entries(_: &Self::Message) -> Option<CarriedEntries<'_>> {
        None
    }

    fn largest_value_bytes(message: &Self::Message) -> usize {
        codec::encoded_bytes(message).unwrap_or(0)
    }
}

#[deny(clippy::missing_trait_methods)]
impl<P: Protocol, I: 'static> Protocol for General<P, I> {
    type Message = P::Message;

    const ENGINES: &'static [EngineInfo] = P::ENGINES;

    fn recover(config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Self, EngineError> {
        P::recover(config, recovered, now).map(|protocol| General(protocol, PhantomData))
    }

    fn step(&mut self, now: MonoTime, input: ProtocolInput<Self::Message>) {
        self.0.step(now, input);
    }

    fn append(&mut self, payload: Payload, log_time: LogTime) -> Result<(), Rejection> {
        self.0.append(payload, log_time)
    }

    fn take_output(&mut self) -> ProtocolOutput<Self::Message> {
        self.0.take_output()
    }

    fn deadline(&self) -> MonoTime {
        self.0.deadline()
    }

    fn leadership(&self) -> Leadership {
        self.0.leadership()
    }

    fn status(&self) -> EngineStatus {
        self.0.status()
    }

    fn rollback(&self) -> Option<Rollback> {
        self.0.rollback()
    }

    fn is_active(&self, peer: NodeId) -> bool {
        self.0.is_active(peer)
    }

    fn changeable_members(&self) -> Result<Arc<Membership>, Rejection> {
        self.0.changeable_members()
    }

    fn transfer_leadership(&mut self, to: NodeId) -> Result<(), Rejection> {
        self.0.transfer_leadership(to)
    }

    fn undecided_commands(&self) -> Vec<(RequestId, Serial)> {
        self.0.undecided_commands()
    }

    fn abandon_commands(&mut self, ids: &[RequestId], fence: RequestId) {
        self.0.abandon_commands(ids, fence);
    }

    fn read_mode(&self, mode: ReadMode) -> Option<ReadMode> {
        self.0.read_mode(mode)
    }

    fn quorum_view(&self) -> Option<QuorumView<'_>> {
        self.0.quorum_view()
    }

    fn committed_at_most(&self, last: LogId) -> LogIndex {
        self.0.committed_at_most(last)
    }
}
