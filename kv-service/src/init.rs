//! `--init`: the explicit act that allows a node to bootstrap a cluster.
//!
//! A blank data directory may be new, or it may be a lost or unmounted disk. Only the operator knows which. So a
//! deployed founder, which has `--config`, `--tls-dir` or `--insecure`, starts only on a directory that `--init` or a
//! restore has created. That covers every node that other machines can reach. `--init` exits instead of running the node,
//! and is neither a setting of the file nor a variable, so it cannot stay in a configuration. Nodes for experiments on
//! loopback, nodes that join, and pods create their directories themselves.

use kv_cli::commands::output;

use crate::config::NodeConfig;
use crate::error::ServiceError;
use crate::store;

/// Creates the data directory of a founder.
pub(crate) fn run(config: &NodeConfig) -> Result<(), ServiceError> {
    if config.pods.is_some() {
        return Err(ServiceError::Usage("pods bootstrap their cluster by themselves; leave out --init".to_owned()));
    }
    if config.store.is_volatile() || config.join.is_some() {
        let message = "--init is only for a founder that keeps its data on disk; start this node without it";
        return Err(ServiceError::Usage(message.to_owned()));
    }
    let (node, dir) = (config.node, config.data_dir.display());
    if !is_blank(config) {
        let message = format!("{dir} is not blank; start the node without --init, or choose another --data-dir");
        return Err(ServiceError::Failed(message));
    }
    store::keep_files_private();
    #[cfg(feature = "rocksdb")]
    {
        let engine = config.engine.ok_or_else(crate::engines::none_chosen)?;
        drop(<store::disk::RocksStore as crate::node_store::NodeStore>::open(config, engine)?);
    }
    Ok(output::line(&format!("{dir}: node {node} of a new cluster\nnext: start the node without --init"))?)
}

/// Refuses to let a deployed node bootstrap a cluster on a blank directory. Writes nothing.
pub(crate) fn check(config: &NodeConfig) -> Result<(), ServiceError> {
    let is_deployed = config.has_config_file || config.tls_dir.is_some() || config.insecure;
    if !is_deployed || config.join.is_some() || config.pods.is_some() || !is_blank(config) {
        return Ok(());
    }
    Err(ServiceError::Failed(format!(
        "{} is missing or blank; if this node had data, mount its disk, restore a backup, or join under a new id; to \
         bootstrap a new, empty cluster, run this command once with --init",
        config.data_dir.display()
    )))
}

/// Returns whether the node has a data directory without a store. An unreadable directory is not blank.
fn is_blank(config: &NodeConfig) -> bool {
    !config.store.is_volatile() && matches!(store::read_ident(config), Ok(None))
}
