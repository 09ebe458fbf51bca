//! Engines as values, so that a program can choose its engine at run time.

use std::fmt;

use consensus_api::{
    Engine, EngineConfig, EngineError, EngineName, EngineSet, LogId, LogStore, Membership, MonoTime, Recovered,
    StateMachine,
};

use crate::core::Core;
use crate::erased::{self, ErasedEngine};
use crate::recovery::read_stores;
use crate::{Parts, Replica, ReplicaConfig, ReplicaError};

/// Describes an [`Engine`], and starts replicas with it. All nodes of a cluster must use the same engine.
#[derive(Clone, Copy)]
pub struct EngineFactory {
    engines: EngineSet,
    start: fn(ReplicaConfig, Parts) -> Result<Replica, ReplicaError>,
    recover: fn(EngineConfig, Recovered, MonoTime) -> Result<ErasedEngine, EngineError>,
}

impl EngineFactory {
    /// Returns the factory of any engine, including an engine from another crate.
    pub const fn of<E: Engine>() -> EngineFactory {
        EngineFactory { engines: E::ENGINES, start: crate::start::<E>, recover: erased::recover::<E> }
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

    /// Works like [`recover`](crate::recover), for a simulator that chooses its engine at run time.
    #[doc(hidden)]
    pub fn recover(
        &self,
        mut config: EngineConfig,
        founders: Membership,
        log: &dyn LogStore,
        machine: &dyn StateMachine,
        installed: Option<LogId>,
        now: MonoTime,
    ) -> Result<Core<ErasedEngine>, ReplicaError> {
        config.first_engine = Some(self.name());
        let (recovered, _) = read_stores(&config, self.engines, founders, log, machine, installed)?;
        let applied = recovered.applied.index;
        Ok(Core::new((self.recover)(config, recovered, now)?, applied))
    }
}

impl fmt::Debug for EngineFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EngineFactory({})", self.name())
    }
}
