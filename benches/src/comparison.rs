//! Code shared by the programs `compare`, `compare-etcd` and `measure`.

pub mod closed_loop;
mod conditions;
pub mod history_check;
mod load_generator;
pub mod machine;
pub mod results;
pub mod sampling;
pub mod stats;
pub mod units;
