//! The engines of this process: the built-in engines, and those that a program has added.
//!
//! A separate program can [`add`] an engine without changing this crate; see `examples/kv-engines`.

use consensus_api::{Engine, EngineName};
use kv_api::{EngineCatalog, UnknownEngine};
use parking_lot::Mutex;
use quorate::engine::EngineFactory;

use crate::error::ServiceError;

/// The engines that another program has added.
static ADDED: Mutex<Vec<EngineFactory>> = Mutex::new(Vec::new());

/// Adds an engine to this process. Call it before [`run`](crate::cli::run).
///
/// # Panics
/// If another engine has the same name.
pub fn add<E: Engine>() {
    let name = E::ENGINES.name();
    assert!(find(name).is_none(), "engine {name} exists already; use another name");
    ADDED.lock().push(EngineFactory::of::<E>());
}

fn all() -> impl Iterator<Item = EngineFactory> {
    let added = ADDED.lock().clone();
    [quorate::RAFT, quorate::MULTI_PAXOS, quorate::QUEPAXA].into_iter().chain(added)
}

fn find(name: EngineName) -> Option<EngineFactory> {
    all().find(|engine| engine.name() == name)
}

/// Returns the factory that starts replicas with this engine.
///
/// # Errors
/// [`ServiceError::UnknownEngine`] if this program lacks the engine.
pub fn factory(name: EngineName) -> Result<EngineFactory, ServiceError> {
    find(name).ok_or_else(|| ServiceError::UnknownEngine { found: name.to_string(), known: known() })
}

/// Returns the names of all engines, for error texts and the help.
pub(crate) fn known() -> String {
    all().map(|engine| engine.name().to_string()).collect::<Vec<_>>().join(", ")
}

/// Finds an engine by name.
///
/// # Errors
/// [`ServiceError::UnknownEngine`] if this program has no engine with that name.
pub fn parse(name: &str) -> Result<EngineName, ServiceError> {
    catalog().parse(name).map_err(|UnknownEngine { found, known }| ServiceError::UnknownEngine { found, known })
}

/// Describes all engines of this process.
pub fn catalog() -> EngineCatalog {
    EngineCatalog(all().map(|engine| engine.engines()).collect())
}

/// Returns the error of a node that needs `--engine`.
pub(crate) fn none_chosen() -> ServiceError {
    ServiceError::Usage(format!("no engine is chosen; add --engine with one of: {}", known()))
}
