//! Engines as values, so that a program can choose its engine at run time.

use std::fmt;

use consensus_api::{Engine, EngineName, EngineSet};

use crate::{Parts, Replica, ReplicaConfig, ReplicaError};

/// Describes an [`Engine`], and starts replicas with it. All nodes of a cluster must use the same engine.
#[derive(Clone, Copy)]
pub struct EngineFactory {
    engines: EngineSet,
    start: fn(ReplicaConfig, Parts) -> Result<Replica, ReplicaError>,
}

impl EngineFactory {
    /// Returns the factory of any engine, including an engine from another crate.
    pub const fn of<E: Engine>() -> EngineFactory {
        EngineFactory { engines: E::ENGINES, start: crate::start::<E> }
    }

    /// Returns the factory for clusters that are bootstrapped with another of its engines.
    ///
    /// # Panics
    /// If the factory lacks that engine.
    pub const fn starting_with(self, first: EngineName) -> EngineFactory {
        EngineFactory { engines: self.engines.starting_with(first), ..self }
    }

    /// Returns the name that identifies the engine in data directories and handshakes.
    pub const fn name(&self) -> EngineName {
        self.engines.name()
    }

    /// Describes the engine, and those to which its clusters can switch.
    pub const fn engines(&self) -> EngineSet {
        self.engines
    }

    /// Calls [`start`](crate::start) with this engine.
    ///
    /// # Errors
    /// Fails like [`start`](crate::start).
    pub fn start(&self, mut config: ReplicaConfig, parts: Parts) -> Result<Replica, ReplicaError> {
        config.engine.first_engine = Some(self.name());
        (self.start)(config, parts)
    }
}

impl fmt::Debug for EngineFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EngineFactory({})", self.name())
    }
}
