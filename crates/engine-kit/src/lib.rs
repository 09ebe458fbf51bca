//! Turns the rules of a consensus protocol into a durable engine, for experiments. `docs/engine-kit.md` is the guide.
//!
//! You write the [`Rules`]: how a fixed set of voters decides the value of a slot. [`Kit`] adds the rest of a
//! [`Protocol`](consensus_api::Protocol):
//!
//! ```text
//!   commands ──▶ proposals ──propose──▶ ┌───────┐ ──accept, decide──▶ slots ──▶ disk, commit index
//!   links ─────────────────receive────▶ │ Rules │ ──send, broadcast─▶ disk ──▶ links
//!   stall timer ───────────recover────▶ └───────┘
//!
//!   beside the rules: a coordinator, catch-up and snapshots, quorum reads, membership changes
//! ```

#![warn(missing_docs)]

mod context;
mod kit;
mod link;
mod message;
mod peers;
mod quorum;
mod slots;
mod value;

pub use consensus_api::{Ballot, EngineInfo, EngineOption, LogIndex, MonoTime, NodeId, OptionKind};
pub use engine_core::Registry;

pub use self::context::{Context, Rules};
pub use self::kit::{COORDINATOR_FALLBACK, Kit};
pub use self::message::Message;
pub use self::quorum::{Acknowledgements, Promise, Promises};
pub use self::value::{Value, ValueId, Vote};

/// The engine with these [`Rules`].
pub type KitEngine<R> = engine_core::ProtocolEngine<Kit<R>>;
