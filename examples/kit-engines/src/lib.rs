//! Four protocols on the engine kit, for experiments. Read [`multi_paxos`] first; `docs/engine-kit.md` is the guide.

pub mod fast_paxos;
pub mod mencius;
pub mod multi_paxos;
pub mod pig_paxos;

use engine_kit::{Kit, Registry};

pub use fast_paxos::FastPaxos;
pub use mencius::Mencius;
pub use multi_paxos::MultiPaxos;
pub use pig_paxos::PigPaxos;

/// Adds the four protocols to a tool.
pub fn register<R: Registry>(registry: R) -> R {
    registry.add::<Kit<MultiPaxos>>().add::<Kit<Mencius>>().add::<Kit<FastPaxos>>().add::<Kit<PigPaxos>>()
}
