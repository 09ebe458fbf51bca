//! Measures the points of a round.
//!
//! ```text
//!   round ──▶ cluster (nodes, links) ─┬─▶ load: generator, backlog, event, readings ──▶ load_figures ─┬─▶ Point
//!                                     └─▶ open_tail ─────────────────────────────────────────────────┘
//! ```

mod cluster;
mod command_line;
mod event;
mod generator;
mod load;
mod load_figures;
mod metrics;
mod open_tail;
mod operator;
mod round;

pub(crate) use self::round::Round;

/// A wrong response of a cluster. Unlike other failures, it is a bug of the subject.
#[derive(Debug, thiserror::Error)]
#[error("the cluster gave a wrong response: {0}")]
struct Violation(String);
