//! Tests of the replica over components in memory.

#![allow(clippy::unwrap_used, unreachable_pub)]

mod gated;
mod parts;
mod table_machine;
mod transfer_simulation;

mod consistency;
mod driver;
mod effects;
mod recovery;
mod repair;
mod snapshots;
mod transfer;
