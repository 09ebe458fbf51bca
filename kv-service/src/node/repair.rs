//! Tells clients about the repair of a node's tables during its start. The node serves no request meanwhile.

use kv_cli::stop::Stop;
use quorate::{Node, Ready};
use tokio::sync::watch;

use super::ports::Ports;
use crate::error::ServiceError;
use crate::node_store::NodeStore;

/// Replaces the tables if they are damaged, and returns whether they were. Returns `None` if the node is stopped first.
pub(super) async fn replace_tables<S: NodeStore>(
    ready: &Ready<S>,
    ports: &Ports,
    stop: &mut Stop,
) -> Result<Option<bool>, ServiceError> {
    let progress = watch::Sender::new("this node is repairing its damaged tables; use another node".to_owned());
    let reason = "this node's tables are damaged, and it needs a snapshot from another member; keep them running";
    let repair = ready.repair_tables(|| _ = progress.send_replace(reason.to_owned()));
    Ok(ports.wait_for(repair, &progress, stop).await.transpose()?)
}

/// Waits until the repaired tables have the entries that the node knows to be committed. Returns false if the node stops
/// first.
pub(super) async fn apply_log(node: &Node, ports: &Ports, stop: &mut Stop) -> bool {
    let progress = watch::Sender::new("this node is applying its log to repaired tables; use another node".to_owned());
    ports.wait_for(node.apply_stored_log(), &progress, stop).await.is_some_and(|applied| applied.is_ok())
}
