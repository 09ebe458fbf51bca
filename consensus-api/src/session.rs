//! The parts of client sessions, with which a state machine executes each request exactly once (Raft thesis §6.3).
//!
//! ```text
//!   client: SessionNumbers ── number, acked_below ──▶ log ──▶ state machine: ReplyWindow, Deadlines, RenewalTimers
//! ```
//!
//! A client numbers its requests, and repeats a request under the same number. The state machine keeps each reply until
//! the client acknowledges it or the session expires. Limits, ids and the stored format are left to the state machine.

mod deadlines;
mod numbers;
mod replies;
mod timers;

pub use deadlines::{Deadlines, deadline};
pub use numbers::SessionNumbers;
pub use replies::{ReplyWindow, RequestState};
pub use timers::{AgeBound, RenewalTimers};
