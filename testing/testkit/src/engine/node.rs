//! A node of the test cluster: an engine, a disk that loses unsynced writes, and tables that lose unflushed changes.
//!
//! ```text
//!   effects ──▶ write ─────▶ unsynced ──sync──▶ disk, then Persisted
//!          ├──▶ messages ──▶ held until their write is synced ──▶ network
//!          └──▶ committed ─▶ unapplied ──apply──▶ tables, then Applied
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use consensus_api::{
    AppliedMembership, AppliedState, Ballot, Engine, EngineConfig, LogId, LogIndex, LogRead, Membership, MonoTime,
    NodeId, Outgoing, Recovered, SharedEntry, Write, WriteId,
};

use crate::node::Disk;

impl Disk {
    /// Returns whether the log holds this entry under any ballot, or has been trimmed past its index.
    pub(crate) fn holds(&self, entry: &SharedEntry) -> bool {
        let is_same = |own: &SharedEntry| own.with_ballot(Ballot::ZERO) == entry.with_ballot(Ballot::ZERO);
        self.base.index >= entry.index || self.entries.get(&entry.index).is_some_and(is_same)
    }

    pub(crate) fn position(&self, index: LogIndex) -> LogId {
        let ballot = self.entries.get(&index).map_or(self.base.ballot, |entry| entry.ballot);
        LogId { index, ballot }
    }
}

pub(crate) struct EngineNode<E: Engine> {
    pub(crate) config: EngineConfig,
    /// The engine, or `None` while the node is down.
    pub(crate) engine: Option<E>,
    pub(crate) disk: Disk,
    /// Whether the disk has stopped completing writes.
    pub(crate) is_disk_frozen: bool,
    pub(crate) unsynced: VecDeque<Write>,
    pub(crate) last_write: WriteId,
    pub(crate) durable: WriteId,
    pub(crate) held: Vec<Outgoing<E::Message>>,
    pub(crate) log_reads: Vec<LogRead>,
    pub(crate) unapplied: Vec<SharedEntry>,
    pub(crate) tables: AppliedState,
    pub(crate) durable_tables: AppliedState,
    pub(crate) sequence: u64,
}

impl<E: Engine> EngineNode<E> {
    /// Creates a node with a blank disk, without starting it.
    pub(crate) fn blank(config: EngineConfig, founders: &Membership) -> EngineNode<E> {
        let membership = Some(AppliedMembership::initial(Arc::new(founders.clone())));
        let tables = AppliedState { membership, ..AppliedState::default() };
        EngineNode {
            config,
            engine: None,
            disk: Disk::default(),
            is_disk_frozen: false,
            unsynced: VecDeque::new(),
            last_write: WriteId(0),
            durable: WriteId(0),
            held: Vec::new(),
            log_reads: Vec::new(),
            unapplied: Vec::new(),
            durable_tables: tables.clone(),
            tables,
            sequence: 0,
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.config.node
    }

    /// Stops the engine and discards everything that is not durable.
    pub(crate) fn crash(&mut self) {
        let mut config = self.config.clone();
        // Boot ids have no order.
        config.boot = consensus_api::SeededRandom::new(config.boot).next_u64();
        let (disk, durable_tables) = (self.disk.clone(), self.durable_tables.clone());
        let tables = durable_tables.clone();
        *self = EngineNode { disk, durable_tables, tables, ..EngineNode::blank(config, &Membership::default()) };
    }

    pub(crate) fn start(&mut self, now: MonoTime) {
        let recovered = self.recovered();
        self.engine = Some(E::recover(self.config.clone(), recovered, now).expect("the engine accepts its own disk"));
    }

    fn recovered(&self) -> Recovered {
        let mut recovered = self.disk.recovered(Membership::default());
        let (mut tail, mut bytes) = (VecDeque::new(), 0);
        for entry in self.disk.entries.values().rev() {
            bytes += entry.size_bytes();
            if bytes <= self.config.limits.cache_bytes_max || tail.is_empty() {
                tail.push_front(entry.clone());
            }
        }
        recovered.log.tail = tail.into();
        let AppliedState { position, log_time, membership, duplicates, .. } = self.durable_tables.clone();
        let membership = membership.expect("the tables begin with the founders");
        Recovered { applied: self.disk.position(position.index), log_time, membership, duplicates, ..recovered }
    }

    /// Completes the oldest `count` writes. Returns whether there were any.
    pub(crate) fn sync(&mut self, count: usize) -> bool {
        let count = if self.is_disk_frozen { 0 } else { count.min(self.unsynced.len()) };
        for write in self.unsynced.drain(..count) {
            self.disk.apply(&write);
            self.disk.trim(self.disk.base);
            self.durable = write.id;
        }
        count > 0
    }

    /// Takes the messages whose write is durable.
    pub(crate) fn take_sendable(&mut self) -> Vec<Outgoing<E::Message>> {
        let durable = self.durable;
        let (free, held) = std::mem::take(&mut self.held).into_iter().partition(|message| message.after <= durable);
        self.held = held;
        free
    }

    /// Applies all committed entries and returns the applied index.
    pub(crate) fn apply(&mut self) -> Option<LogIndex> {
        for entry in std::mem::take(&mut self.unapplied) {
            self.tables.advance(&entry);
        }
        let through = self.tables.position.index;
        (through > LogIndex::ZERO).then_some(through)
    }

    pub(crate) fn flush(&mut self) {
        self.durable_tables = self.tables.clone();
    }
}
