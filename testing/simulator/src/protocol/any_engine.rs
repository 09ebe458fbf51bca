//! Any engine, behind a trait object. The world uses only these types, so it is compiled once for all engines.

use std::cell::OnceCell;
use std::fmt;
use std::sync::Arc;

use consensus_api::{
    EngineConfig, EngineName, EngineSet, EngineStatus, Input, LogId, LogIndex, Membership, MonoTime, RequestId,
};
use kv_machine::KvMachine;
use replica::ReplicaError;
use replica::core::{Actions, Core};

use super::any_message::{AnyMessage, unwrap, wrap};
use super::{Families, SimulatedEngine};
use crate::disk::Disk;

/// An implementation of [`SimulatedEngine`], as a value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EngineKind {
    pub(crate) label: EngineName,
    pub(crate) engines: EngineSet,
    pub(crate) families: Families,
    pub(crate) skipped_checks: &'static [&'static str],
    pub(crate) recover: fn(Recovery<'_>) -> Result<Box<dyn AnyCore>, ReplicaError>,
}

/// The arguments of [`replica::recover`].
pub(crate) struct Recovery<'a> {
    pub(crate) config: EngineConfig,
    pub(crate) founders: Membership,
    pub(crate) log: &'a Disk,
    pub(crate) machine: &'a KvMachine,
    pub(crate) installed: Option<LogId>,
    pub(crate) now: MonoTime,
}

impl EngineKind {
    // With this attribute, other crates link this crate's copies for the built-in engines instead of compiling their own.
    #[inline(never)]
    pub(crate) fn of<P: SimulatedEngine>() -> EngineKind {
        EngineKind {
            label: P::label(),
            engines: P::ENGINES,
            families: P::FAMILIES,
            skipped_checks: P::SKIPPED_CHECKS,
            recover: recover::<P>,
        }
    }
}

fn recover<P: SimulatedEngine>(recovery: Recovery<'_>) -> Result<Box<dyn AnyCore>, ReplicaError> {
    let Recovery { config, founders, log, machine, installed, now } = recovery;
    let core = replica::recover::<P, _, _>(config, founders, log, machine, installed, now)?;
    Ok(Box::new(CoreOf { core, deadline: OnceCell::new() }))
}

/// The methods of [`Core`] and of its engine.
pub(crate) trait AnyCore: fmt::Debug + Send {
    fn step(&mut self, now: MonoTime, input: Input<AnyMessage>);
    fn change_unconfirmed(&mut self, now: MonoTime, id: RequestId, target: Arc<Membership>);
    fn take(&mut self) -> Actions<AnyMessage>;
    fn applied(&self) -> LogIndex;
    fn has_waiting_reads(&self) -> bool;
    fn needs_wall_clock(&self) -> bool;
    fn deadline(&self) -> MonoTime;
    fn status(&self) -> EngineStatus;
}

#[derive(Debug)]
struct CoreOf<P: SimulatedEngine> {
    core: Core<P>,
    /// The deadline since the last change of the core. The world asks every node for it after each event of any node.
    deadline: OnceCell<MonoTime>,
}

impl<P: SimulatedEngine> AnyCore for CoreOf<P> {
    fn step(&mut self, now: MonoTime, input: Input<AnyMessage>) {
        self.deadline.take();
        self.core.step(now, input.map(unwrap::<P>));
    }

    fn change_unconfirmed(&mut self, now: MonoTime, id: RequestId, target: Arc<Membership>) {
        self.deadline.take();
        self.core.engine_mut().change_unconfirmed(now, id, target);
    }

    fn take(&mut self) -> Actions<AnyMessage> {
        self.deadline.take();
        let Actions { write, messages, apply, reads, rejected, log_read, snapshots, role, connected_peers } =
            self.core.take();
        let messages = messages.into_iter().map(|outgoing| outgoing.map(wrap::<P>)).collect();
        Actions { write, messages, apply, reads, rejected, log_read, snapshots, role, connected_peers }
    }

    fn applied(&self) -> LogIndex {
        self.core.applied()
    }

    fn has_waiting_reads(&self) -> bool {
        self.core.has_waiting_reads()
    }

    fn needs_wall_clock(&self) -> bool {
        self.core.engine().needs_wall_clock()
    }

    fn deadline(&self) -> MonoTime {
        *self.deadline.get_or_init(|| self.core.engine().deadline())
    }

    fn status(&self) -> EngineStatus {
        self.core.engine().status()
    }
}
