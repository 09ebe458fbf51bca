//! Finds the engine that a node's cluster was bootstrapped with. Stores and handshakes keep its name after a switch.
//!
//! | the node | learns the first engine from | `--engine` may name |
//! | --- | --- | --- |
//! | bootstraps a cluster | `--engine` | any engine |
//! | restarts | its store | the first engine; any of its engines if the store has seen a switch |
//! | joins | a member | nothing or the first engine; any of its engines if the cluster has switched |
//!
//! The flag never causes a switch. Before the first switch, naming another engine is an error, so that no experiment
//! measures the wrong engine.

use consensus_api::EngineName;
use kv_core::certificates::Certificates;
use tokio::sync::watch;

use crate::bootstrap;
use crate::config::{Join, NodeConfig, check_read_mode};
use crate::engine_options;
use crate::engines;
use crate::error::ServiceError;
use crate::join;
use crate::node_store::{NodeStore, StoredEngine};

/// Opens the node's store under its cluster's first engine. A blank node that joins waits for a member without a time
/// limit; `waiting_for` receives the reason.
pub(crate) async fn open_store<S: NodeStore>(
    config: &NodeConfig,
    certificates: &Certificates,
    waiting_for: &watch::Sender<String>,
) -> Result<S, ServiceError> {
    crate::init::check(config)?;
    check_closed_store(config, certificates)?;
    let Some(join) = &config.join else {
        let named = config.engine.ok_or_else(engines::none_chosen)?;
        return S::open(config, named).or_else(|error| match S::stored_engine(config) {
            Ok(Some(StoredEngine { first, era, .. })) if may_have_run(first, era.number, named) => {
                S::open(config, first)
            }
            _ => Err(error),
        });
    };
    let Some(StoredEngine { first, era, is_member }) = S::stored_engine(config)? else {
        return S::open(config, ask_cluster(config, join, certificates, waiting_for).await?);
    };
    if let Err(error) = check_flags(config, first, era.number, engines::catalog().in_era(first, era).as_str()) {
        if is_member {
            return Err(error);
        }
        // The node may have stopped before it learned the era in which it joined.
        ask_cluster(config, join, certificates, waiting_for).await?;
    }
    S::open(config, first)
}

/// Rejects flags that contradict the store's cluster. This runs before the store is opened, because opening writes to
/// it.
fn check_closed_store(config: &NodeConfig, certificates: &Certificates) -> Result<(), ServiceError> {
    if config.engine_options.is_empty() && config.write_quorum.fixed_size().is_none() {
        return Ok(());
    }
    // Opening the store reports an unreadable identity.
    let Ok(Some(ident)) = crate::store::read_ident(config) else { return Ok(()) };
    Ok(bootstrap::builder(config, engines::factory(ident.owner.engine)?, certificates).check(&ident)?)
}

/// Returns whether a cluster that began with `first` and has reached `era` may have switched to `named`. A store
/// does not keep the engines of all earlier eras.
fn may_have_run(first: EngineName, era: u32, named: EngineName) -> bool {
    era > 0 && engines::catalog().switches_to(first).contains(&named)
}

async fn ask_cluster(
    config: &NodeConfig,
    join: &Join,
    certificates: &Certificates,
    waiting_for: &watch::Sender<String>,
) -> Result<EngineName, ServiceError> {
    waiting_for.send_replace(bootstrap::waiting_for(config));
    let reply = join::engine(join, certificates, waiting_for).await?;
    if reply.protocol_version != transport_quic::PROTOCOL_VERSION {
        let reason = "its nodes use another protocol version; join with their build, or copy the data to a new \
                      cluster with 'kv-service import'";
        return Err(ServiceError::Joining { reason: reason.to_owned() });
    }
    let first = engines::parse(&reply.first_engine).map_err(|_| {
        let name = reply.first_engine.escape_debug();
        ServiceError::Joining {
            reason: format!("this program lacks its engine {name}; run the same build on every node"),
        }
    })?;
    check_flags(config, first, reply.era, &reply.engine.escape_debug().to_string())?;
    Ok(first)
}

/// Checks `--engine`, `--engine-option` and `--reads` of a node with `--join`. The engine `current` runs in `era`.
fn check_flags(config: &NodeConfig, first: EngineName, era: u32, current: &str) -> Result<(), ServiceError> {
    if let Some(named) = config.engine.filter(|named| *named != first && !may_have_run(first, era, *named)) {
        let reason =
            format!("it runs {current}, not {named}; start this node with --engine {current}, or without --engine");
        return Err(ServiceError::Joining { reason });
    }
    engine_options::parse(first, &config.engine_options)?;
    // After a switch, `index` replaces a read mode that the engine lacks, so every mode is accepted.
    if era == 0 {
        check_read_mode(config.reads, first)?;
    }
    Ok(())
}
