//! Measures the points of a round.
//!
//! ```text
//!   round ──▶ cluster (nodes, links) ─┬─▶ aging, load: generator, event, readings ──▶ load_figures ────┬─▶ Point
//!                                     ├─▶ ranges, features, or kubernetes and apiserver ─▶ closed_loop ┤
//!                                     └─▶ open_tail, storage ─────────────────────────────────────────┘
//!   simulated ──▶ the subject's program, in virtual time ──▶ load_figures ──▶ Point
//! ```

mod aging;
mod apiserver;
mod closed_loop;
mod cluster;
mod command_line;
mod event;
mod faulty_disk;
mod features;
mod generator;
mod kubernetes;
mod leader_cpu;
mod load;
mod load_figures;
mod metrics;
mod offered_load;
mod open_tail;
mod operator;
mod ranges;
mod round;
mod simulated;
mod storage;
mod zookeeper;

pub(crate) use self::aging::PausedClusters;
pub(crate) use self::round::Round;
pub(crate) use self::simulated::{PointResult, SimulatedPoint, Simulation};

/// The size of a page of a list, as in kubectl.
const PAGE_ITEMS: u64 = 500;

/// A wrong response of a cluster. Unlike other failures, it is a bug of the subject.
#[derive(Debug, thiserror::Error)]
#[error("the cluster gave a wrong response: {0}")]
struct Violation(String);
