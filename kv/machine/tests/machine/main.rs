//! Tests of the state machine through its public API.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod auth;
mod blocks;
mod bounds;
mod changes;
mod durability;
mod ephemeral;
mod expiry;
mod fast_path;
mod hedged;
mod import;
mod key_set;
mod lease_access;
mod leases;
mod lookahead;
mod members;
mod model;
mod mvcc;
mod purge;
mod read_work;
mod reads;
mod recording_tables;
mod removed_users;
mod salvage;
mod sessions;
mod short_forms;
mod snapshots;
mod table_writer;
mod test_kv;
mod txn;
