//! Compares the states and the replies of the nodes of a [simulation](super::simulate), after every entry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::{
    AppliedState, DigestTask, Entry, LogIndex, NodeId, Payload, Record, SharedEntry, StateMachine, StoreError, Tables,
    WriteTask, codec,
};
use parking_lot::Mutex;

use crate::BoxError;
use crate::machine::{Adapter, CommandBatch, Envelope, Outcome};

const REMEDY: &str = "`apply` must use no clock, random numbers, global state or order of a HashMap, and a snapshot \
                      must hold every field";

/// What the nodes have done so far.
#[derive(Default)]
pub(super) struct Observations {
    /// The index at which the command of each idempotency key was executed.
    pub(super) executed: BTreeMap<String, LogIndex>,
    /// The first hash of the state at each index.
    pub(super) states: BTreeMap<LogIndex, u64>,
    /// The first hash of the reply for each key.
    replies: BTreeMap<String, u64>,
    pub(super) repeats: u64,
    pub(super) installed_snapshots: u64,
    /// The first failure of any node. It outlives a crash of that node.
    pub(super) failure: Option<String>,
}

/// A node's state machine, which applies one entry at a time and reports each state.
pub(super) struct Observed {
    pub(super) node: NodeId,
    pub(super) adapter: Adapter,
    pub(super) tables: Arc<dyn Tables>,
    pub(super) hash_reply: fn(&[u8]) -> Result<u64, BoxError>,
    pub(super) observations: Arc<Mutex<Observations>>,
}

impl Observed {
    /// Runs a change of the state, and checks the new state.
    pub(super) fn observe<T>(
        &mut self,
        change: impl FnOnce(&mut Self) -> Result<T, BoxError>,
    ) -> Result<T, StoreError> {
        change(self).and_then(|output| self.check_state().map(|()| output)).map_err(|error| {
            self.observations.lock().failure.get_or_insert(error.to_string());
            StoreError::fatal(error)
        })
    }

    fn check_state(&self) -> Result<(), BoxError> {
        let (node, index, hash) = (self.node, self.adapter.applied()?.position.index, self.adapter.fingerprint()?);
        if *self.observations.lock().states.entry(index).or_insert(hash) != hash {
            return Err(format!("node {node} has another state at entry {index} than was seen before; {REMEDY}").into());
        }
        Ok(())
    }

    fn check_reply(&self, Entry { index, payload, .. }: &Entry, reply: &Bytes) -> Result<(), BoxError> {
        let (Payload::Command { id, data } | Payload::Hedged { id, data, .. }) = payload else { return Ok(()) };
        // A read may be an entry too.
        let Ok(envelope) = codec::decode::<Envelope>(data) else { return Ok(()) };
        let Outcome::Executed(Some(replies)) = Outcome::decode(reply.clone()) else { return Ok(()) };
        let commands = CommandBatch::of(&envelope).into_iter().flat_map(|batch| batch.commands);
        commands
            .zip(Outcome::all_in(&replies.0))
            .try_for_each(|(it, outcome)| self.check_outcome(index, id.origin, it.key, outcome))
    }

    fn check_outcome(&self, index: &LogIndex, origin: NodeId, key: &str, outcome: Outcome) -> Result<(), BoxError> {
        let (node, seen) = (self.node, &mut *self.observations.lock());
        let reply = match outcome {
            Outcome::Executed(_) if seen.executed.entry(key.into()).or_insert(*index) != index => {
                return Err("a command was executed twice, which is a bug of the library".into());
            }
            Outcome::Executed(reply) => {
                Some(reply.ok_or_else(|| format!("the reply to entry {index} cannot be encoded"))?)
            }
            Outcome::Repeated(reply) => {
                seen.repeats += u64::from(origin == node);
                reply
            }
            Outcome::Expired | Outcome::Full | Outcome::Invalid => None,
        };
        let Some((reply, first)) = reply.zip(seen.executed.get(key)) else { return Ok(()) };
        let hash = (self.hash_reply)(&reply.0)?;
        if *seen.replies.entry(key.into()).or_insert(hash) != hash {
            return Err(format!("node {node} has another reply to entry {first} than was seen before; {REMEDY}").into());
        }
        Ok(())
    }
}

impl StateMachine for Observed {
    fn apply(&mut self, entries: &[SharedEntry]) -> Result<Vec<Bytes>, StoreError> {
        let replies = self.observe(|it| Ok(it.adapter.apply(&entries[..1])?))?;
        // A different state explains a different reply, so the state is checked first.
        if let Err(error) = self.check_reply(&entries[0], &replies[0]) {
            return self.observe(|_| Err(error));
        }
        Ok(replies)
    }

    fn apply_noops(&mut self, run: Record) -> Result<(), StoreError> {
        self.observe(|it| Ok(it.adapter.apply_noops(run)?))
    }

    fn reload(&mut self) -> Result<AppliedState, StoreError> {
        self.observations.lock().installed_snapshots += 1;
        self.observe(|it| Ok(it.adapter.reload()?))
    }

    fn applied(&self) -> Result<AppliedState, StoreError> {
        self.adapter.applied()
    }

    fn version(&self) -> u32 {
        self.adapter.version()
    }

    fn persisted(&self) -> Result<LogIndex, StoreError> {
        // A small state never fills a memtable, and the log would never be trimmed.
        self.tables.flush()?;
        self.adapter.persisted()
    }

    fn tick_interval(&self) -> Option<Duration> {
        self.adapter.tick_interval()
    }

    fn begin_write_tables(&mut self) -> Result<WriteTask, StoreError> {
        self.adapter.begin_write_tables()
    }

    fn prepare_install(&mut self) -> Result<(), StoreError> {
        self.adapter.prepare_install()
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.adapter.flush()
    }

    fn digest(&mut self) -> Result<DigestTask, StoreError> {
        self.adapter.digest()
    }
}
