//! Engines as values, so that a program can choose its engine at run time.

use std::fmt;

use consensus_api::{Engine, EngineName, EngineOption, Era, ReadMode};

use crate::{Parts, Replica, ReplicaConfig, ReplicaError};

/// Describes an [`Engine`], and starts replicas with it. All nodes of a cluster must use the same engine.
#[derive(Clone, Copy)]
pub struct EngineFactory {
    name: EngineName,
    reads: &'static [ReadMode],
    has_flexible_quorums: bool,
    engines: fn() -> Vec<EngineName>,
    options: fn() -> Vec<EngineOption>,
    options_in: fn(Era) -> Vec<EngineOption>,
    start: fn(ReplicaConfig, Parts) -> Result<Replica, ReplicaError>,
}

impl EngineFactory {
    /// Returns the factory of any engine, including an engine from another crate.
    pub const fn of<E: Engine>() -> EngineFactory {
        EngineFactory {
            name: E::NAME,
            reads: E::READS,
            has_flexible_quorums: E::FLEXIBLE_QUORUMS,
            engines: E::engines,
            options: E::options,
            options_in: E::options_in,
            start: crate::start::<E>,
        }
    }

    /// Returns the name that identifies the engine in data directories and handshakes.
    pub const fn name(&self) -> EngineName {
        self.name
    }

    /// Returns the read modes that the engine supports.
    pub fn reads(&self) -> &'static [ReadMode] {
        self.reads
    }

    /// Returns whether the engine supports quorums other than majorities.
    pub fn has_flexible_quorums(&self) -> bool {
        self.has_flexible_quorums
    }

    /// Returns the names of the engines between which a cluster can switch, by [position](Era::position). The first
    /// name is this engine's.
    pub fn engines(&self) -> Vec<EngineName> {
        (self.engines)()
    }

    /// Returns the options that the engine accepts.
    pub fn options(&self) -> Vec<EngineOption> {
        (self.options)()
    }

    /// Returns the options that have an effect in the given era.
    pub fn options_in(&self, era: Era) -> Vec<EngineOption> {
        (self.options_in)(era)
    }

    /// Calls [`start`](crate::start) with this engine.
    ///
    /// # Errors
    /// Fails like [`start`](crate::start).
    pub fn start(&self, config: ReplicaConfig, parts: Parts) -> Result<Replica, ReplicaError> {
        (self.start)(config, parts)
    }
}

impl fmt::Debug for EngineFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EngineFactory({})", self.name)
    }
}
