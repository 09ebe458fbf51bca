//! Four protocols on the engine kit, for experiments. Read [`multi_paxos`] first; `docs/engine-kit.md` is the guide.

pub mod fast_paxos;
pub mod mencius;
pub mod multi_paxos;
pub mod pig_paxos;

pub use fast_paxos::FastPaxos;
pub use mencius::Mencius;
pub use multi_paxos::MultiPaxos;
pub use pig_paxos::PigPaxos;
