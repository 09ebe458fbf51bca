//! `kv-service import` and `export`, which copy all keys and leases from etcd, and back to etcd.
//!
//! ```text
//!   import   etcd ────────── one revision, in pages ──▶ POST /v1/import ──▶ read back and compared
//!   export   --etcd ports ── one revision, in pages ──▶ puts to etcd ─────▶ read back and compared
//! ```
//!
//! Both commands hold one page in memory, and a few numbers for each lease.

mod checksums;
mod etcd;
pub mod export;
mod flags;
pub mod import;
mod marker;
mod report;
mod source;
