//! Prepares the tables of a backup for a new cluster.

use std::sync::Arc;

use consensus_api::Tables;

use crate::error::KvError;
use crate::machine::KvMachine;
use crate::old_format;

/// How far the revisions of a restored cluster are ahead of its backup.
///
/// The old cluster went on after the backup, so its clients know later revisions, with other changes. If the new cluster
/// used them again, a watch would miss changes, a condition would hold for another value, and a lock would have a lower
/// fencing token than its last holder. Now the new cluster has no changes at these revisions, and refuses to watch from
/// there. At 100,000 changes per second, this many last for four months. 9,000 restores fit into the integers that are
/// exact in JSON, below 2⁵³.
pub const RESTORED_REVISIONS_SKIPPED: u64 = 1_000_000_000_000;

/// Durably removes the state that belongs to one cluster: the members, the ballot of the last applied entry, and the
/// sessions and leases. These end as if they had expired, and their ephemeral keys are deleted, at one revision for each
/// that has keys: no lock may outlive its holder, and late clients of the old cluster get
/// [`Reply::SessionExpired`](crate::Reply::SessionExpired). Revisions continue after [`RESTORED_REVISIONS_SKIPPED`]. A new
/// cluster can start from the result, under any engine. The tables may come from a backup of version 0.1.
pub fn strip_cluster_state<T: Tables>(tables: Arc<T>) -> Result<(), KvError> {
    old_format::convert(&*tables)?;
    KvMachine::open(tables)?.strip_cluster_state(RESTORED_REVISIONS_SKIPPED)
}
