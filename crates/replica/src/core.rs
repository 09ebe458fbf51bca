//! Decides the order of effects, without I/O. The driver and the simulator run this same code.
//!
//! ```text
//!   inputs ──step──▶ engine ──take──▶ effects ──▶ write ──────────────▶ log store ──▶ Persisted(w)
//!                                           ├──▶ message after w3 ──▶ held until Persisted(w3) ──▶ peers
//!                                           ├──▶ committed entries ─▶ state machine ──▶ Applied(i)
//!                                           └──▶ read at index i ───▶ held until Applied(i) ──▶ client
//! ```
//!
//! Two kinds of effect wait here, and nowhere else: a message, until the write that it names is durable, and a read,
//! until the state machine has applied its index.

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus_api::{
    Engine, Input, LogIndex, LogRead, Membership, MonoTime, Outgoing, Record, Rejected, Rejection, RequestId,
    RoleChange, SendSnapshot, Write, WriteId,
};

/// The maximum number of messages that wait for the disk. A hung disk completes no write, while peers keep sending
/// requests. Beyond this bound the oldest messages are dropped, as a network may drop them.
const HELD_MAX: usize = 4096;
/// The maximum number of reads that wait for the state machine. Further reads are rejected; this module does not know
/// which clients have given up.
const READS_MAX: usize = 262_144;

/// An engine, with the effects that still wait.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Core<E: Engine> {
    engine: E,
    persisted: WriteId,
    applied: LogIndex,
    held: Vec<Outgoing<E::Message>>,
    reads: BTreeMap<LogIndex, Vec<RequestId>>,
    // The number of reads in `reads`.
    reads_held: usize,
}

/// Effects that may be executed now, all of them in parallel.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Actions<M> {
    /// The write to persist. Report its completion as [`Input::Persisted`].
    pub write: Option<Write>,
    /// The messages to send. The writes that they depend on are durable.
    pub messages: Vec<Outgoing<M>>,
    /// The committed entries to apply, in order. Report progress as [`Input::Applied`].
    pub apply: Vec<Record>,
    /// Reads that the state machine can serve now.
    pub reads: Vec<RequestId>,
    /// Requests that were definitely not applied.
    pub rejected: Vec<Rejected>,
    /// The ranges to read from the log. Report each result as [`Input::EntriesRead`].
    pub log_read: Vec<LogRead>,
    /// Requests to send a snapshot to a peer.
    pub snapshots: Vec<SendSnapshot>,
    /// The new role, leader and ballot, if they have changed.
    pub role: Option<RoleChange>,
    /// The peers to be connected to from now on.
    pub connected_peers: Option<Arc<Membership>>,
}

/// Executes actions. The driver does so with threads, sockets and a disk; the simulator in virtual time.
pub trait ActionHandler<M> {
    /// The error that stops the dispatch of the remaining actions.
    type Error;

    /// Publishes this node's new role, leader and ballot.
    fn change_role(&mut self, change: RoleChange) -> Result<(), Self::Error>;
    /// Connects to exactly these peers. It is called before any message is sent to them.
    fn change_connected_peers(&mut self, connected_peers: &Membership) -> Result<(), Self::Error>;
    /// Starts a write to the log store. Its completion must be reported as [`Input::Persisted`].
    fn write(&mut self, write: Write) -> Result<(), Self::Error>;
    /// Sends messages to peers. The writes that they depend on are durable.
    fn send(&mut self, messages: Vec<Outgoing<M>>) -> Result<(), Self::Error>;
    /// Applies entries, after all earlier ones.
    fn apply(&mut self, entries: Vec<Record>) -> Result<(), Self::Error>;
    /// Serves reads from the current state.
    fn serve(&mut self, reads: Vec<RequestId>) -> Result<(), Self::Error>;
    /// Fails requests that were definitely not applied.
    fn reject(&mut self, rejected: Vec<Rejected>) -> Result<(), Self::Error>;
    /// Starts a read from the log store. Its result must be reported as [`Input::EntriesRead`].
    fn log_read(&mut self, read: LogRead) -> Result<(), Self::Error>;
    /// Asks for a snapshot transfer to a peer.
    fn send_snapshot(&mut self, request: SendSnapshot) -> Result<(), Self::Error>;
}

impl<M> Actions<M> {
    /// Passes the actions to `handler` in a fixed order, the same for the driver and the simulator. The write goes to
    /// the disk before the messages are encoded, so that a leader's disk and its followers' disks work in parallel.
    pub fn dispatch<H: ActionHandler<M>>(self, handler: &mut H) -> Result<(), H::Error> {
        let Actions { write, messages, apply, reads, rejected, log_read, snapshots, role, connected_peers } = self;
        if let Some(change) = role {
            handler.change_role(change)?;
        }
        if let Some(connected_peers) = connected_peers {
            handler.change_connected_peers(&connected_peers)?;
        }
        if let Some(write) = write {
            handler.write(write)?;
        }
        if !messages.is_empty() {
            handler.send(messages)?;
        }
        if !apply.is_empty() {
            handler.apply(apply)?;
        }
        if !reads.is_empty() {
            handler.serve(reads)?;
        }
        if !rejected.is_empty() {
            handler.reject(rejected)?;
        }
        for read in log_read {
            handler.log_read(read)?;
        }
        for request in snapshots {
            handler.send_snapshot(request)?;
        }
        Ok(())
    }
}

impl<E: Engine> Core<E> {
    /// Wraps an engine whose state machine has applied everything up to `applied`.
    pub fn new(engine: E, applied: LogIndex) -> Core<E> {
        let (held, reads) = (Vec::new(), BTreeMap::new());
        Core { engine, persisted: WriteId(0), applied, held, reads, reads_held: 0 }
    }

    /// Returns the engine for inspection. Inputs must go through [`Core::step`].
    pub fn engine(&self) -> &E {
        &self.engine
    }

    /// Returns the engine, for a call that is no [`Input`].
    pub fn engine_mut(&mut self) -> &mut E {
        &mut self.engine
    }

    /// Returns the highest index that was reported as applied or installed.
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// Returns whether any read is waiting for the state machine to apply its index.
    pub fn has_waiting_reads(&self) -> bool {
        self.reads_held > 0
    }

    /// Passes one input to the engine. Read `now` after the input has arrived.
    ///
    /// # Panics
    /// Panics if writes are reported as persisted out of order or twice.
    pub fn step(&mut self, now: MonoTime, input: Input<E::Message>) {
        match &input {
            Input::Persisted { write } => {
                assert!(*write > self.persisted, "{write} completed after {}", self.persisted);
                self.persisted = *write;
            }
            Input::Applied { through } => self.applied = self.applied.max(*through),
            Input::SnapshotInstalled { base, .. } => self.applied = self.applied.max(base.index),
            _ => {}
        }
        self.engine.step(now, input);
    }

    /// Returns all effects that may be executed after the steps since the last call.
    pub fn take(&mut self) -> Actions<E::Message> {
        let effects = self.engine.take_effects();
        let mut rejected = effects.rejected;
        for ready in effects.reads_ready {
            if self.reads_held < READS_MAX {
                self.reads.entry(ready.index).or_default().push(ready.id);
                self.reads_held += 1;
            } else {
                rejected.push(Rejected { id: ready.id, reason: Rejection::Busy });
            }
        }
        Actions {
            write: effects.write,
            messages: self.release_messages(effects.messages),
            apply: effects.committed,
            reads: self.release_reads(),
            rejected,
            log_read: effects.log_read,
            snapshots: effects.snapshots,
            role: effects.role,
            connected_peers: effects.connected_peers,
        }
    }

    /// Sorts the waiting messages by `key` and removes duplicates. A network may lose, repeat and reorder messages, so
    /// the meaning stays the same. The model checker calls this to avoid counting equal states as different.
    pub fn merge_held<K: Ord>(&mut self, key: impl Fn(&Outgoing<E::Message>) -> K)
    where
        E::Message: PartialEq,
    {
        self.held.sort_by_cached_key(key);
        self.held.dedup();
    }

    /// Returns the messages whose writes are durable, and holds the rest. Messages that wait for the same write keep
    /// their order. A message that waits for nothing may overtake others.
    fn release_messages(&mut self, mut new: Vec<Outgoing<E::Message>>) -> Vec<Outgoing<E::Message>> {
        if self.held.is_empty() {
            self.held = new;
        } else {
            self.held.append(&mut new);
        }
        let persisted = self.persisted;
        if self.held.iter().all(|message| message.after <= persisted) {
            return std::mem::take(&mut self.held);
        }
        let ready = self.held.extract_if(.., |message| message.after <= persisted).collect();
        self.held.drain(..self.held.len().saturating_sub(HELD_MAX));
        ready
    }

    fn release_reads(&mut self) -> Vec<RequestId> {
        if self.reads.is_empty() {
            return Vec::new();
        }
        let later = self.reads.split_off(&self.applied.next());
        let ready: Vec<_> = std::mem::replace(&mut self.reads, later).into_values().flatten().collect();
        self.reads_held -= ready.len();
        ready
    }
}
