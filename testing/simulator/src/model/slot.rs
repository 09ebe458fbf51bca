//! A model of one slot of QuePaxa: three recorders and two or three proposers, with the registers and proposers that
//! ship. Unlike the model of a whole engine, it enumerates the priorities: 1 or 2 for each request, or H.
//!
//! A request may arrive repeatedly or never, and its response is lost, delayed, or processed at once. A proposer starts
//! with its own value, or joins from a recorder's summary and so relays another proposal. A restarted proposer has a
//! new boot count and a new value, and does not lead. A recorder that loses power loses its unsynced changes.
//!
//! These rules keep the state space small:
//!
//! - **The recorders are interchangeable.** States that differ only in the order of the recorders count as one state.
//! - **Requests are recorded in the order of their steps.** A request changes nothing at a recorder in a later step, so
//!   sorting a run by step does not change the decisions. The same argument covers delayed requests. A proposer that
//!   falls behind can only catch up, so it is reset to its initial state. [`SlotScope::any_order`] drops this rule.
//! - **One recorder at a time has unsynced changes**, and only while it may still lose power.
//!
//! The model assumes that a proposer never counts a response to a request of its earlier boots. The engine must ensure
//! this, because that request may have carried another proposal in the same step.

mod roles;
mod space;

pub(crate) use space::Slot;

/// The bounds that apply only to the model of one slot.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct SlotScope {
    /// With --slot: the number of proposers
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(2..=3))]
    pub proposers: u8,
    /// With --slot: proposer 1 does not lead, so no proposal has the highest priority
    #[arg(long)]
    pub no_leader: bool,
    /// With --slot: the total number of restarts of proposers
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=3))]
    pub restarts: u8,
    /// With --slot: the number of recorders that may have a delayed response in the network at the same time
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=3))]
    pub delayed: u8,
    /// With --slot: let recorders receive requests of a step after another recorder has seen a later step
    #[arg(long)]
    pub any_order: bool,
}

impl Default for SlotScope {
    fn default() -> SlotScope {
        SlotScope { proposers: 2, no_leader: false, restarts: 0, delayed: 0, any_order: false }
    }
}
