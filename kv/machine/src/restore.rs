//! Prepares the tables of a backup for a new cluster, and chooses that cluster's first revision.
//!
//! The old cluster kept running after the backup, and so may other clusters that were restored from it. Their clients
//! know later revisions, with other changes. If the new cluster reused those revisions, a watch would miss changes, a
//! condition would hold for a different value, and a lock would have a lower fencing token than its last holder.
//!
//! So the revisions [continue at the time of the restore](consensus_api::restore). The new cluster has no changes at the
//! skipped revisions, and refuses to watch from them.

use std::sync::Arc;

use consensus_api::Tables;

use crate::apply::machine::KvMachine;
use crate::error::KvError;

/// Durably removes the members and the ballot of the last applied entry. A new cluster can start from the result, under
/// any engine, with [`KvMachine::bootstrap_at`].
///
/// # Errors
/// If the tables fail or are damaged. Discard them in that case.
pub fn strip_cluster_state<T: Tables>(tables: Arc<T>) -> Result<(), KvError> {
    KvMachine::open(tables)?.strip_cluster_state()
}
