//! The engines of this process: the [built-in engines](builtin_engines), and those that a program has added.
//!
//! A separate program can [`add`] an engine without changing this crate; see `examples/kv-engines`.

pub use builtin_engines::has_independent_slots;
use consensus_api::{Engine, EngineName, Era, ReadMode};
use kv_api::{EngineCatalog, EngineInfo, UnknownEngine};
use parking_lot::Mutex;
use quorate::EngineFactory;

use crate::error::ServiceError;

/// The engines that another program has added.
static ADDED: Mutex<Vec<EngineFactory>> = Mutex::new(Vec::new());

/// Adds an engine to this process. Call it before [`run`](crate::cli::run).
///
/// # Panics
/// If another engine has the same name.
pub fn add<E: Engine>() {
    assert!(find(E::NAME).is_none(), "engine {} exists already; use another name", E::NAME);
    ADDED.lock().push(EngineFactory::of::<E>());
}

fn all() -> impl Iterator<Item = EngineFactory> {
    let added = ADDED.lock().clone();
    builtin_engines::ALL.iter().copied().chain(added)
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

/// Returns the modes in which the engine can make reads linearizable. The list is empty for an unknown engine.
pub fn reads(name: EngineName) -> &'static [ReadMode] {
    find(name).map_or(&[], |engine| engine.reads())
}

/// Returns whether the engine supports quorums other than majorities. Returns false for an unknown engine.
pub fn has_flexible_quorums(name: EngineName) -> bool {
    find(name).is_some_and(|engine| engine.has_flexible_quorums())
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
    let describe = |engine: EngineFactory| EngineInfo {
        name: engine.name(),
        switches_to: engine.engines().into_iter().skip(1).collect(),
        has_flexible_quorums: engine.has_flexible_quorums(),
        options: engine.options(),
        used_options: engine.options_in(Era::FIRST).iter().map(|option| option.name).collect(),
    };
    EngineCatalog(all().map(describe).collect())
}

/// Returns the error of a node that needs `--engine`.
pub(crate) fn none_chosen() -> ServiceError {
    ServiceError::Usage(format!("no engine is chosen; add --engine with one of: {}", known()))
}
