//! One node of a [simulation](super::simulate): a real engine and the real adapter, without threads and without a clock.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use consensus_api::{
    Data, EngineConfig, Input, Limits, LogIndex, LogStore, Membership, MonoTime, NodeId, Outgoing, RequestId,
    SendSnapshot, SnapshotManifest, SnapshotStore, StateMachine, Store, Tables, Timing, WriteQuorum,
};
use memory::MemoryStore;
use replica::ErasedEngine;
use replica::core::Core;

use crate::engine::EngineFactory;
use crate::machine::{Adapter, BoxError, MachineError};

/// Opens the program's state machine on these tables.
pub(super) type OpenAdapter<'a> = &'a dyn Fn(Arc<dyn Tables>, &Membership) -> Result<Adapter, MachineError>;

/// An entry that a node has applied, or the last entry of a state that it has restored.
pub(super) struct Observation {
    pub(super) index: LogIndex,
    pub(super) fingerprint: u64,
    /// The request in the entry and its reply. It is `None` for a restored state, and for an entry without a request.
    pub(super) reply: Option<(RequestId, Bytes)>,
}

/// What a node has done since its output was last taken.
#[derive(Default)]
pub(super) struct Output {
    pub(super) messages: Vec<Outgoing<Data>>,
    pub(super) snapshots: Vec<SendSnapshot>,
    pub(super) observations: Vec<Observation>,
}

/// A running node. Dropping it is a crash.
pub(super) struct SimulatedNode {
    store: Arc<MemoryStore>,
    pub(super) core: Core<ErasedEngine>,
    pub(super) adapter: Adapter,
    next_request: RequestId,
    pub(super) output: Output,
}

impl SimulatedNode {
    pub(super) fn start(
        (engine, founders): (EngineFactory, &Membership),
        store: Arc<MemoryStore>,
        open: OpenAdapter<'_>,
        (seed, now): (u64, MonoTime),
    ) -> Result<SimulatedNode, BoxError> {
        let (ident, adapter) = (store.ident(), open(store.tables(), founders)?.simulated()?);
        let config = EngineConfig {
            node: ident.owner.node,
            store: Some(ident.store),
            boot: seed,
            seed,
            timing: Timing::default(),
            limits: Limits::default(),
            write_quorum: WriteQuorum::Majority,
            options: Default::default(),
            first_engine: None,
        };
        let core =
            engine.recover(config, founders.clone(), &*store.log(), &adapter, store.snapshots().installed()?, now)?;
        let next_request = RequestId { origin: ident.owner.node, boot: seed, sequence: 1 };
        let mut node = SimulatedNode { store, core, adapter, next_request, output: Output::default() };
        node.observe(None).map(|()| node)
    }

    pub(super) fn new_request(&mut self) -> RequestId {
        let next = RequestId { sequence: self.next_request.sequence + 1, ..self.next_request };
        std::mem::replace(&mut self.next_request, next)
    }

    fn observe(&mut self, reply: Option<(RequestId, Bytes)>) -> Result<(), BoxError> {
        let (index, fingerprint) = (self.adapter.applied()?.position.index, self.adapter.fingerprint()?);
        self.output.observations.push(Observation { index, fingerprint, reply });
        Ok(())
    }

    /// Passes an input to the engine, and executes its effects until it has no more. The disk takes no time.
    pub(super) fn step(&mut self, now: MonoTime, input: Input<Data>) -> Result<(), BoxError> {
        let (mut inputs, log) = (vec![input], self.store.log());
        while !inputs.is_empty() {
            inputs.drain(..).for_each(|input| self.core.step(now, input));
            let actions = self.core.take();
            if let Some(write) = actions.write {
                inputs.push(Input::Persisted { write: write.id });
                log.write(&[write])?;
            }
            for read in actions.log_read {
                inputs.push(Input::EntriesRead {
                    id: read.id,
                    entries: log.read(read.first..=read.last, read.bytes_max)?,
                });
            }
            for record in actions.apply {
                inputs.push(Input::Applied { through: record.last_index() });
                let request = record.first().payload.request_id();
                let replies = match record.is_run() {
                    true => self.adapter.apply_noops(record).map(|()| Vec::new())?,
                    false => self.adapter.apply(&[record.into_first()])?,
                };
                self.observe(request.zip(replies.into_iter().next()))?;
            }
            self.output.messages.extend(actions.messages);
            self.output.snapshots.extend(actions.snapshots);
        }
        Ok(())
    }

    /// Takes a snapshot, and trims the log up to it. Returns the snapshot with its bytes.
    pub(super) fn take_snapshot(&mut self, now: MonoTime) -> Result<(Arc<SnapshotManifest>, Bytes), BoxError> {
        self.adapter.flush()?;
        let (log, snapshots) = (self.store.log(), self.store.snapshots());
        let manifest = snapshots.take()?;
        if manifest.position.index > log.base().index {
            log.trim(manifest.position)?;
            self.step(now, Input::Trimmed { base: manifest.position })?;
        }
        let bytes = snapshots.read(manifest.id, 0, usize::MAX)?.unwrap_or_default();
        Ok((manifest, bytes))
    }

    /// Installs a peer's snapshot, unless this node has reached it. Returns whether it was installed.
    pub(super) fn install(
        &mut self,
        now: MonoTime,
        manifest: &SnapshotManifest,
        bytes: &[u8],
    ) -> Result<bool, BoxError> {
        if manifest.position.index <= self.core.applied() {
            return Ok(false);
        }
        let snapshots = self.store.snapshots();
        snapshots.receive(manifest)?;
        snapshots.append(manifest.id, 0, bytes)?;
        self.adapter.prepare_install()?;
        snapshots.install(manifest.id)?;
        let state = self.adapter.reload()?;
        self.observe(None)?;
        self.store.log().trim(state.position)?;
        let membership = state.membership.ok_or("the snapshot has no members")?;
        let (base, log_time, duplicates) = (state.position, state.log_time, state.duplicates);
        self.step(now, Input::SnapshotInstalled { base, log_time, membership, duplicates }).map(|()| true)
    }
}

/// The running nodes.
pub(super) type Nodes = BTreeMap<NodeId, SimulatedNode>;
