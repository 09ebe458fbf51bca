//! Replaces a node's damaged tables during its start. The node serves no request meanwhile.

use std::sync::Arc;
use std::time::Duration;

use kv_cli::stop::Stop;
use quorate::{Node, Ready};
use tokio::sync::watch;

use super::ports::Ports;
use crate::error::ServiceError;
use crate::node_store::NodeStore;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Replaces the tables from the node's own snapshots or log, or else from a peer. Returns false if the node is stopped
/// first.
pub(super) async fn replace_tables<S: NodeStore>(
    store: &Arc<S>,
    ready: &Ready<S>,
    damage: &str,
    ports: &Ports,
    stop: &mut Stop,
) -> Result<bool, ServiceError> {
    tracing::warn!(damage, "repairing the tables");
    let progress = watch::Sender::new("this node is repairing its damaged tables; use another node".to_owned());
    let replaced = ports.wait_for(replace(store, ready, damage, &progress), &progress, stop).await;
    Ok(replaced.transpose()?.is_some())
}

async fn replace<S: NodeStore>(
    store: &Arc<S>,
    ready: &Ready<S>,
    damage: &str,
    progress: &watch::Sender<String>,
) -> Result<(), ServiceError> {
    let own = store.clone();
    let repaired = tokio::task::spawn_blocking(move || own.repair_tables()).await;
    if repaired.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))? {
        return Ok(());
    }
    let is_only_founder = ready.founders().members.keys().eq([&store.ident().owner.node]);
    if is_only_founder && store.peer_starts().map_err(ServiceError::storage)?.is_empty() {
        return Err(ServiceError::Failed(format!(
            "the tables are damaged: {damage}; this node has no intact snapshot and knows no peer, so restore a backup \
             into a new data directory"
        )));
    }
    let reason = "this node's tables are damaged, and it needs a snapshot from another member; keep them running";
    tracing::warn!("{reason}");
    progress.send_replace(reason.to_owned());
    Ok(ready.fetch_tables().await?)
}

/// Waits until the node has applied the entries that it knows to be committed. The new tables may be much older than
/// the damaged tables were, and a stale read must not return to their keys and users. Returns false if the node stops
/// first.
pub(super) async fn apply_log(node: &Node, ports: &Ports, stop: &mut Stop) -> bool {
    let progress = watch::Sender::new("this node is applying its log to repaired tables; use another node".to_owned());
    let commit = node.status().engine.commit_index;
    let applying = async {
        while node.status().applied_index < commit {
            if tokio::time::timeout(POLL_INTERVAL, node.stopped()).await.is_ok() {
                return false;
            }
        }
        tracing::info!("tables repaired");
        true
    };
    ports.wait_for(applying, &progress, stop).await.unwrap_or(false)
}
