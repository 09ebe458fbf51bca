//! The list of engines, at the end of this file. To build in another one, add its crate and a line there.
//!
//! A separate program can [`add`] an engine without changing this crate; see `examples/kv-engines`.

use std::sync::{Mutex, MutexGuard, PoisonError};

use consensus_api::{
    Engine, EngineName, EngineOption, Era, LogStore, ReadMode, SnapshotStore, StateMachine, Transport,
};
use engine_core::{ProtocolEngine, Switchable};
use kv_api::{EngineCatalog, EngineInfo};
use replica::{Parts, Replica, ReplicaConfig, ReplicaError};

use crate::error::ServiceError;
use crate::store::NodeParts;

macro_rules! engines {
    ($($engine:ty),* $(,)?) => {
        /// The names of the built-in engines.
        pub const NAMES: &[&str] = &[$(<$engine as Engine>::NAME.as_str()),*];

        /// Returns the modes in which the engine can make reads linearizable.
        pub fn reads(name: EngineName) -> &'static [ReadMode] {
            $(if name == <$engine as Engine>::NAME {
                return <$engine as Engine>::READS;
            })*
            external(name).map_or(&[], |external| external.reads)
        }

        /// Returns whether the engine supports quorums other than majorities.
        pub fn has_flexible_quorums(name: EngineName) -> bool {
            $(if name == <$engine as Engine>::NAME {
                return <$engine as Engine>::FLEXIBLE_QUORUMS;
            })*
            external(name).is_some_and(|external| external.has_flexible_quorums)
        }

        /// Returns the options that a node with this engine accepts, including the options of the engine that it can
        /// switch to.
        pub fn options(name: EngineName) -> Vec<EngineOption> {
            $(if name == <$engine as Engine>::NAME {
                return <$engine as Engine>::options();
            })*
            external(name).map_or_else(Vec::new, |external| (external.options)())
        }

        /// Returns whether the option has an effect while this engine runs.
        pub fn reads_option(name: EngineName, option: &EngineOption) -> bool {
            let is_in = |options: Vec<EngineOption>| options.iter().any(|own| own.name == option.name);
            $(if name == <$engine as Engine>::NAME {
                return is_in(<$engine as Engine>::options_in(Era(0)));
            })*
            external(name).is_some_and(|external| is_in((external.options_in)(Era(0))))
        }

        /// Starts a replica with a built-in engine, one of [`NAMES`].
        pub fn start<L, T, S, N>(
            name: EngineName,
            config: ReplicaConfig,
            parts: Parts<L, T, S, N>,
        ) -> Result<Replica, ReplicaError>
        where
            L: LogStore,
            T: Transport,
            S: StateMachine,
            N: SnapshotStore,
        {
            $(if name == <$engine as Engine>::NAME {
                return replica::start::<$engine, L, T, S, N>(config, parts);
            })*
            unreachable!("{name} is one of {NAMES:?}")
        }

        /// Starts a node's replica with an engine that [`parse`] has returned.
        pub fn start_node(name: EngineName, config: ReplicaConfig, parts: NodeParts) -> Result<Replica, ReplicaError> {
            $(if name == <$engine as Engine>::NAME {
                return parts.start::<$engine>(config);
            })*
            match external(name) {
                Some(external) => (external.start)(parts, config),
                None => unreachable!("{name} was parsed"),
            }
        }
    };
}

/// An engine that another program has added.
struct ExternalEngine {
    name: EngineName,
    reads: &'static [ReadMode],
    has_flexible_quorums: bool,
    options: fn() -> Vec<EngineOption>,
    options_in: fn(Era) -> Vec<EngineOption>,
    start: fn(NodeParts, ReplicaConfig) -> Result<Replica, ReplicaError>,
}

fn externals() -> MutexGuard<'static, Vec<&'static ExternalEngine>> {
    static EXTERNAL: Mutex<Vec<&ExternalEngine>> = Mutex::new(Vec::new());
    EXTERNAL.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Adds an engine to this process. Call it before [`run`](crate::cli::run).
///
/// # Panics
/// If another engine has the same name.
pub fn add<E: Engine>() {
    assert!(parse(E::NAME.as_str()).is_err(), "engine {} exists already; use another name", E::NAME);
    externals().push(&ExternalEngine {
        name: E::NAME,
        reads: E::READS,
        has_flexible_quorums: E::FLEXIBLE_QUORUMS,
        options: E::options,
        options_in: E::options_in,
        start: NodeParts::start::<E>,
    });
}

fn external(name: EngineName) -> Option<&'static ExternalEngine> {
    externals().iter().copied().find(|external| external.name == name)
}

/// Returns the names of all engines.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    NAMES.iter().copied().chain(externals().clone().into_iter().map(|external| external.name.as_str()))
}

/// Returns the names of all engines, for error texts.
pub fn known() -> String {
    names().collect::<Vec<_>>().join(", ")
}

/// Finds an engine by name.
pub fn parse(name: &str) -> Result<EngineName, ServiceError> {
    names()
        .find(|known| *known == name)
        .map(EngineName::new)
        .ok_or_else(|| ServiceError::UnknownEngine { found: name.to_owned(), known: known() })
}

/// Describes all engines of this process.
pub fn catalog() -> EngineCatalog {
    let describe = |name| {
        let options = options(name);
        let used = options.iter().filter(|option| reads_option(name, option)).map(|option| option.name);
        EngineInfo { name, switches_to: switches_to(name), used_options: used.collect(), options }
    };
    EngineCatalog(names().map(EngineName::new).map(describe).collect())
}

/// Returns the error of a node that needs `--engine`.
pub(crate) fn none_chosen() -> ServiceError {
    ServiceError::Usage(format!("no engine is chosen; add --engine with one of: {}", known()))
}

/// Returns the engine that a running cluster can switch to from `name`, if any.
pub fn switches_to(name: EngineName) -> Option<EngineName> {
    let pair = [RaftFirst::NAME, PaxosFirst::NAME];
    pair.iter().position(|engine| *engine == name).map(|place| pair[1 - place])
}

/// Returns the engine of an era, in a cluster that was bootstrapped with `first`.
pub fn in_era(first: EngineName, era: Era) -> EngineName {
    switches_to(first).filter(|_| !era.is_even()).unwrap_or(first)
}

/// Returns whether the engine accepts each slot independently of the slots before it, so that its log can mix the
/// values of several leaders. Engines that another program has added are assumed to keep a prefix of one leader's log,
/// as Raft does.
pub fn has_independent_slots(name: EngineName) -> bool {
    name == PaxosFirst::NAME
}

type RaftFirst = ProtocolEngine<Switchable<engine_raft::RaftProtocol, engine_multipaxos::MultiPaxosProtocol>>;
type PaxosFirst = ProtocolEngine<Switchable<engine_multipaxos::MultiPaxosProtocol, engine_raft::RaftProtocol>>;

engines! {
    RaftFirst,
    PaxosFirst,
}
