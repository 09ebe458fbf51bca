//! The changes that the store keeps for watches and for reads at older revisions.
//!
//! The [change log](change_log) decides which changes stay, and a [flush](mod@flush) writes them to the tables in [`blocks`].

pub(super) mod blocks;
pub(crate) mod change_log;
pub(crate) mod deletions;
pub(crate) mod flush;
pub(crate) mod leftovers;
pub(crate) mod page_ends;
pub(crate) mod purge;
pub(crate) mod retention;
pub(crate) mod sorted_keys;
