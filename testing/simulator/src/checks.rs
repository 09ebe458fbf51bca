//! The invariants. Each file checks one, after every event that could break it.
//!
//! The checks see every disk, including the disks of stopped nodes, and every response to a client.

mod accepted_slots;
mod agreement;
mod apply_order;
mod ballots;
mod chosen;
mod completion;
mod configurations;
mod copies;
mod decisions;
mod digests;
mod durability;
mod durable_before_send;
mod fast_path;
mod hedged;
mod installation;
mod leadership;
mod log_matching;
mod passed_over;
mod reads;
mod requests;
mod sessions;
mod store;
mod trimming;
mod watches;

use bytes::Bytes;
use consensus_api::{
    AppliedState, Ballot, EngineSet, EngineStatus, Entry, LogId, LogIndex, LogStore, Membership, NodeId, Rejection,
    RequestId, SharedEntry, SnapshotManifest, StoreId, Write, WriteId, WriteQuorum,
};
use kv_machine::mvcc;

use crate::disk::Disk;
use crate::exemptions::ExemptionCounts;
use crate::protocol::{CarriedEntries, DurableClaims, Families, InvariantError};

use accepted_slots::AcceptedSlots;
use agreement::Agreement;
use apply_order::ApplyOrder;
use ballots::Ballots;
use chosen::Chosen;
use configurations::Configurations;
use copies::Copies;
use decisions::Decisions;
use digests::Digests;
use durable_before_send::DurableBeforeSend;
use installation::Installation;
use leadership::Leadership;
use log_matching::LogMatching;
use passed_over::PassedOver;
use reads::Reads;
use requests::Requests;
use sessions::Sessions;
use store::Store;
use watches::Watches;

pub(crate) use completion::IssuedRequest;
pub use sessions::SessionNews;
pub use store::StoreNews;
pub(crate) use store::StoreState;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    #[error("{property}: {details}")]
    Property { property: &'static str, details: String },
    /// The engine reported an error, failed an assertion or stopped making progress.
    #[error("engine of node {node}: {details}")]
    Engine { node: NodeId, details: String },
}

impl Violation {
    pub(crate) fn engine(node: NodeId, error: impl ToString) -> Violation {
        Violation::Engine { node, details: error.to_string() }
    }
}

/// Describes a caught panic as the violation `assertion`.
pub(crate) fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    format!("assertion: {}", text.unwrap_or("a panic without a message"))
}

macro_rules! violated {
    ($property:literal, $($details:tt)+) => {
        Err(Violation::Property { property: $property, details: format!($($details)+) })
    };
}
use violated;

/// Whether two entries hold the same value. Ballots may differ: in Paxos a chosen value may be accepted under several.
pub(crate) fn same_value(a: &Entry, b: &Entry) -> bool {
    a.payload == b.payload && a.log_time == b.log_time
}

/// The limits that applied to a trim when it was requested.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retention {
    pub(crate) newest: LogIndex,
    pub(crate) older: Option<LogIndex>,
    /// Entries to keep behind the newest snapshot, except those that the previous snapshot covers.
    pub(crate) tail_entries: u64,
    pub(crate) log_from: Option<LogIndex>,
}

/// A trim, with the log as it was before.
#[derive(Debug)]
pub(crate) struct LogTrim {
    pub(crate) base: LogId,
    /// The limits of the trim, or `None` if an installed snapshot replaced the log.
    pub(crate) retention: Option<Retention>,
    pub(crate) old_entries: Vec<SharedEntry>,
    pub(crate) hard_state: Option<Bytes>,
    /// The applied index that the tables have on disk.
    pub(crate) persisted: LogIndex,
}

impl LogTrim {
    fn is_installation(&self) -> bool {
        self.retention.is_none()
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct LogAfterInstall {
    pub(crate) base: LogId,
    /// The ballot of the entry that the log had at the snapshot's last index.
    pub(crate) old_ballot: Option<Ballot>,
    pub(crate) old_last: LogIndex,
    pub(crate) new_last: LogIndex,
}

/// The names of the invariants that an engine breaks by design.
#[derive(Clone, Copy, Debug)]
struct Skipped(&'static [&'static str]);

impl Skipped {
    /// Removes a skipped violation. Filter each result by itself, so that it hides no other violation of the same event.
    fn filter(self, found: Result<(), Violation>) -> Result<(), Violation> {
        match found {
            Err(Violation::Property { property, .. }) if self.0.contains(&property) => Ok(()),
            found => found,
        }
    }

    /// Returns the first violation that is not skipped.
    fn first<const N: usize>(self, found: [Result<(), Violation>; N]) -> Result<(), Violation> {
        found.into_iter().try_for_each(|found| self.filter(found))
    }
}

#[derive(Debug)]
pub(crate) struct Checks {
    muted: bool,
    skipped: Skipped,
    /// The slot at which a violation was reported, if it concerns a single slot.
    pub(crate) violated_slot: Option<LogIndex>,
    pub(crate) exemptions: ExemptionCounts,
    agreement: Agreement,
    chosen: Chosen,
    pub(crate) decisions: Decisions,
    configurations: Configurations,
    apply_order: ApplyOrder,
    durable_before_send: DurableBeforeSend,
    leadership: Leadership,
    ballots: Ballots,
    log_matching: LogMatching,
    families: Families,
    accepted_slots: AcceptedSlots,
    passed_over: PassedOver,
    installation: Installation,
    pub(crate) requests: Requests,
    pub(crate) reads: Reads,
    sessions: Sessions,
    /// The reference model, if the run has one.
    store: Option<Store>,
    digests: Digests,
    pub(crate) copies: Copies,
    pub(crate) watches: Watches,
}

pub(crate) type NodeDisk<'a> = (NodeId, &'a Disk);

pub(crate) type Identity = (NodeId, StoreId);

pub(crate) type IdentifiedDisk<'a> = (Identity, &'a Disk);

impl Checks {
    /// Creates the checks. `window` is the number of slots that Multi-Paxos may have open.
    pub(crate) fn new(families: Families, founders: Membership, window: u64) -> Checks {
        Checks {
            muted: false,
            skipped: Skipped(&[]),
            violated_slot: None,
            exemptions: ExemptionCounts::default(),
            agreement: Agreement::default(),
            chosen: Chosen::new(families),
            decisions: Decisions::default(),
            configurations: Configurations::new(families, founders, window),
            apply_order: ApplyOrder::default(),
            durable_before_send: DurableBeforeSend::new(families),
            leadership: Leadership::new(families),
            ballots: Ballots::new(families),
            log_matching: LogMatching::new(families),
            families,
            accepted_slots: AcceptedSlots::new(families),
            passed_over: PassedOver::default(),
            installation: Installation::new(families),
            requests: Requests::default(),
            reads: Reads::default(),
            sessions: Sessions::default(),
            store: None,
            digests: Digests::default(),
            copies: Copies::default(),
            watches: Watches::default(),
        }
    }

    /// Lets these engines say which entries are recoverable without a quorum.
    pub(crate) fn of_engines(mut self, engines: EngineSet) -> Checks {
        self.configurations.engines = Some(engines);
        self
    }

    /// Returns the number of epochs that have had a leader.
    pub(crate) fn leaders(&self) -> u64 {
        self.leadership.count()
    }

    /// Sets the write quorum, which defaults to a majority. Call this before the first event.
    pub(crate) fn set_write_quorum(&mut self, write_quorum: WriteQuorum) {
        self.configurations.write_quorum = write_quorum;
    }

    /// Sets whether a Multi-Paxos change that alters no quorum takes effect in the next slot.
    pub(crate) fn set_immediate_changes(&mut self, is_on: bool) {
        self.configurations.immediate_changes = is_on;
    }

    /// Compares the nodes' stores with a reference model. Call this before the first event.
    pub(crate) fn enable_store_model(&mut self) {
        self.store = Some(Store::default());
    }

    /// Stops reporting violations, so that only the clients' history can fail a run.
    pub(crate) fn mute(&mut self) {
        self.muted = true;
    }

    /// Reports no violations of these invariants. Without "chosen", an entry counts as chosen once a node commits it.
    pub(crate) fn skip(&mut self, invariants: &'static [&'static str]) {
        self.skipped = Skipped(invariants);
        self.configurations.follows_commits = invariants.contains(&"chosen");
    }

    fn report(&self, found: Result<(), Violation>) -> Result<(), Violation> {
        if self.muted { Ok(()) } else { self.skipped.filter(found) }
    }

    fn report_at(&mut self, slot: LogIndex, found: Result<(), Violation>) -> Result<(), Violation> {
        self.report(found).inspect_err(|_| self.violated_slot = Some(slot))
    }

    /// Records a node's restart. The node keeps only what it has written.
    pub(crate) fn started(
        &mut self,
        (node, disk): NodeDisk<'_>,
        status: &EngineStatus,
        applied: LogIndex,
    ) -> Result<(), Violation> {
        self.leadership.started(node);
        let recovered = self.check_recovered_log((node, disk), status);
        // Recovery may have moved the base up to the tables' applied index.
        self.log_matching.started(node, disk.base());
        let (order, ballots) = (self.apply_order.started(node, applied), self.ballots.started(node, status));
        self.report(self.skipped.first([order, ballots, recovered]))
    }

    /// Checks that recovery keeps the entries above the base, as after a snapshot installation: the crash may have
    /// interrupted an installation.
    fn check_recovered_log(&mut self, (node, disk): NodeDisk<'_>, status: &EngineStatus) -> Result<(), Violation> {
        let base = disk.base();
        let entries = disk.durable_entries();
        let before = self.last_valid_index(disk);
        // Terms never decrease along a log. If the first one is lower, the log had another entry at the base.
        let lower = entries.first().map(|first| first.ballot).filter(|first| first.round < base.ballot.round);
        let old_ballot = lower.or(self.log_matching.epoch_at(node, base.index));
        let log = LogAfterInstall { base, old_ballot, old_last: before, new_last: status.last_index };
        // Otherwise, if the log was trimmed before the crash, the disk no longer shows it. A leader removes these
        // entries later (figure 8).
        let is_hidden = self.log_matching.waits_for_engine(node) && lower.is_none();
        let era = self.ballots.on_disk(node).era();
        if self.families.keeps_slots(era) {
            let entries: Vec<SharedEntry> = entries.into_iter().filter(|entry| entry.ballot.era() == era).collect();
            self.accepted_slots.trimmed(node, base.index);
            self.skipped.filter(self.accepted_slots.started(node, &entries))?;
        }
        // The entries of an era that the tables have left are void. In the general family, that may also hold for the
        // entries behind a membership change, and only the engine knows to which configuration they belong.
        let may_be_void = status.ballot.era() > era || self.families.is_general(era);
        if is_hidden || may_be_void { Ok(()) } else { self.installation.log_after_install(node, &log) }
    }

    pub(crate) fn wiped(&mut self, node: NodeId) {
        self.apply_order.wiped(node);
        self.ballots.wiped(node);
        self.log_matching.wiped(node);
        self.accepted_slots.wiped(node);
        self.configurations.wiped(node);
        if let Some(store) = &mut self.store {
            store.wiped(node);
        }
    }

    pub(crate) fn configurations(&self) -> &Configurations {
        &self.configurations
    }

    pub(crate) fn chosen_at(&self, index: LogIndex) -> Option<&SharedEntry> {
        self.chosen.at(index)
    }

    pub(crate) fn membership_recovered(
        &mut self,
        (node, disk): NodeDisk<'_>,
        state: &AppliedState,
    ) -> Result<(), Violation> {
        self.configurations.started(node, state, &disk.durable_entries());
        self.check_table_membership(node, state)
    }

    pub(crate) fn check_table_membership(&self, node: NodeId, state: &AppliedState) -> Result<(), Violation> {
        self.report(self.configurations.check_tables(node, state))
    }

    pub(crate) fn membership_applied(&self, node: NodeId, index: LogIndex, is_void: bool) -> Result<(), Violation> {
        self.report(self.configurations.applied(node, index, is_void))
    }

    pub(crate) fn voted(&self, voter: Identity) -> Result<(), Violation> {
        self.report(self.configurations.voted(voter))
    }

    /// Records a write that the engine issues. If the write changes a Raft leader's voters, entries that the leader
    /// sent earlier may become chosen.
    pub(crate) fn write_issued(
        &mut self,
        (node, _): Identity,
        write: &Write,
        disks: &[IdentifiedDisk<'_>],
    ) -> Result<(), Violation> {
        if self.families.may_report_decisions() {
            self.decisions.write_issued(node, write);
        }
        let Some(term) = self.configurations.write_issued(node, write) else { return Ok(()) };
        let found = self.chosen.voters_changed(term, &mut self.configurations, disks);
        self.report(found)
    }

    pub(crate) fn stepped(&mut self, node: NodeId, status: &EngineStatus) -> Result<(), Violation> {
        let found = self.skipped.first([
            self.leadership.stepped(node, status),
            self.ballots.stepped(node, status),
            self.configurations.stepped(node, status),
        ]);
        self.report(found)
    }

    pub(crate) fn written(
        &mut self,
        owner: Identity,
        writes: &[Write],
        disks: &[IdentifiedDisk<'_>],
    ) -> Result<(), Violation> {
        let found = writes.iter().try_for_each(|write| self.check_write(owner, write, disks));
        self.report(found)
    }

    fn check_write(&mut self, owner: Identity, write: &Write, disks: &[IdentifiedDisk<'_>]) -> Result<(), Violation> {
        let (node, _) = owner;
        let era = self.ballots.on_disk(node).era();
        self.skipped.filter(self.ballots.written(node, write))?;
        self.skipped.filter(self.chosen.written(
            owner,
            self.ballots.on_disk(node),
            write,
            (&mut self.configurations, disks),
        ))?;
        self.skipped.filter(self.log_matching.written(node, write))?;
        if self.ballots.on_disk(node).era() > era {
            self.accepted_slots.era_entered(node, self.ballots.on_disk(node).era(), write);
        } else if self.families.keeps_slots(era) {
            self.skipped.filter(self.accepted_slots.written(node, write, &self.configurations))?;
            if !self.families.is_quepaxa(era) {
                self.passed_over.written(write);
            }
        }
        self.skipped.filter(durability::written(write, self.agreement.committed(), (&self.configurations, disks)))
    }

    /// Checks an outgoing message. `commit` is the sender's commit index.
    pub(crate) fn sent(
        &mut self,
        node_disk: NodeDisk<'_>,
        commit: LogIndex,
        claims: &DurableClaims,
        carried: Option<&CarriedEntries<'_>>,
    ) -> Result<(), Violation> {
        let mut found = self.skipped.first([
            self.durable_before_send.sent(node_disk, commit, claims, (&self.configurations, &self.passed_over)),
            self.accepted_slots.sent(node_disk.0, commit, claims),
        ]);
        if let Some(carried) = carried {
            self.durable_before_send.record_leader_log(carried);
            found = found.and_then(|()| self.log_matching.sent(node_disk.0, carried));
        }
        self.report(found)
    }

    pub(crate) fn invariant_violated(
        &mut self,
        InvariantError { slot, details }: InvariantError,
    ) -> Result<(), Violation> {
        self.report(violated!("invariant", "{details}")).inspect_err(|_| self.violated_slot = slot)
    }

    pub(crate) fn committed(
        &mut self,
        node_disk: NodeDisk<'_>,
        entries: &[SharedEntry],
        disks: &[IdentifiedDisk<'_>],
    ) -> Result<(), Violation> {
        let found = entries.iter().try_for_each(|entry| {
            self.check_commit(node_disk, entry, disks).inspect_err(|_| self.violated_slot = Some(entry.index))
        });
        self.report(found)
    }

    fn check_commit(
        &mut self,
        node_disk: NodeDisk<'_>,
        entry: &SharedEntry,
        disks: &[IdentifiedDisk<'_>],
    ) -> Result<(), Violation> {
        let (emitted, entry) = (entry, &self.stored_entry(node_disk, entry)?);
        let is_new = self.agreement.committed_by(node_disk.0, entry)?;
        self.skipped.filter(durability::applied(node_disk, entry))?;
        if is_new {
            if self.configurations.follows_commits {
                self.skipped.filter(self.chosen.assume(entry, &mut self.configurations))?;
            }
            self.skipped.filter(self.chosen.committed(node_disk.0, entry))?;
            self.skipped.filter(durability::on_a_quorum(entry, (&self.configurations, disks)))?;
            self.skipped.filter(self.passed_over.committed(entry))?;
            self.skipped.filter(self.requests.committed(emitted))?;
        }
        Ok(())
    }

    pub(crate) fn applied(&mut self, node: NodeId, entries: &[SharedEntry]) -> Result<(), Violation> {
        let found = self.apply_order.applied(node, entries);
        self.report(found)
    }

    /// Checks the replies to applied entries. Returns what happened to sessions.
    pub(crate) fn replied(
        &mut self,
        node: NodeId,
        entries: &[SharedEntry],
        replies: &[Bytes],
    ) -> Result<Vec<SessionNews>, Violation> {
        let mut news = Vec::new();
        for (entry, reply) in entries.iter().zip(replies) {
            match self.sessions.replied(node, entry, reply) {
                Ok(found) => news.extend(found),
                Err(violation) => self.report(Err(violation))?,
            }
        }
        Ok(news)
    }

    /// Checks the replies to applied entries against the reference model. Returns what happened to the store.
    pub(crate) fn executed(
        &mut self,
        node: NodeId,
        entries: &[SharedEntry],
        replies: &[Bytes],
    ) -> Result<Vec<StoreNews>, Violation> {
        let mut news = Vec::new();
        for (entry, reply) in entries.iter().zip(replies) {
            let Some(store) = &mut self.store else { break };
            match store.replied(node, entry, reply) {
                Ok(found) => news.extend(found),
                Err(violation) => self.report(Err(violation))?,
            }
        }
        Ok(news)
    }

    pub(crate) fn compare_store(&mut self, node: NodeId, index: LogIndex, state: &StoreState) -> Result<(), Violation> {
        let found = self.store.as_mut().map_or(Ok(()), |store| store.compare(node, index, state));
        self.report(found)
    }

    pub(crate) fn read_history(
        &self,
        node_at: (NodeId, LogIndex),
        range: &mvcc::Range,
        result: &Result<mvcc::Reply, mvcc::Rejection>,
    ) -> Result<(), Violation> {
        self.report(self.store.as_ref().map_or(Ok(()), |store| store.read_history(node_at, range, result)))
    }

    /// Returns whether the reference model has an etcd lease.
    pub(crate) fn has_etcd_leases(&self) -> bool {
        self.store.as_ref().is_some_and(Store::has_leases)
    }

    pub(crate) fn applied_on_fast_path(&self, node: NodeId, first: LogIndex, accesses: u64) -> Result<(), Violation> {
        self.report(fast_path::applied(node, first, accesses))
    }

    pub(crate) fn installed(
        &mut self,
        node: NodeId,
        manifest: &SnapshotManifest,
        state: &AppliedState,
    ) -> Result<(), Violation> {
        let order = self.apply_order.installed(node, state.position.index);
        let members = self.configurations.applied_at(state.position.index);
        let found = self.skipped.first([order, self.installation.installed(node, manifest, state, &members)]);
        self.report(found)
    }

    pub(crate) fn trimmed(&mut self, node_disk: NodeDisk<'_>, trim: &LogTrim) -> Result<(), Violation> {
        let base = node_disk.1.base();
        self.accepted_slots.trimmed(node_disk.0, base.index);
        if trim.is_installation() {
            self.log_matching.installed(node_disk.0, base);
        }
        let found = trimming::trimmed(node_disk, trim, &self.chosen);
        self.report(found)
    }

    /// Records that the engine has processed the installation for which its log was trimmed. `next` is the engine's
    /// next write.
    pub(crate) fn install_reported(&mut self, node: NodeId, next: WriteId, state: &AppliedState) {
        self.log_matching.install_reported(node, next);
        self.configurations.installed(node, state);
        self.decisions.installed(node, state.position.index);
    }

    /// Returns the ballot of the epoch that follows a chosen entry.
    pub(crate) fn epoch_after(&self, index: LogIndex) -> Ballot {
        self.configurations.ballot_at(index.next())
    }

    pub(crate) fn log_after_install(&mut self, node: NodeId, log: &LogAfterInstall) -> Result<(), Violation> {
        let found = self.installation.log_after_install(node, log);
        self.report(found)
    }

    pub(crate) fn acknowledged(&mut self, id: RequestId, index: LogIndex) -> Result<(), Violation> {
        self.reads.visible(index);
        let found = self.requests.acknowledged(id, index);
        self.report(found)
    }

    pub(crate) fn rejected(&mut self, id: RequestId, reason: &Rejection) -> Result<(), Violation> {
        self.reads.rejected(id);
        let found = self.requests.rejected(id, reason);
        self.report(found)
    }

    pub(crate) fn read_requested(&mut self, id: RequestId) {
        self.reads.requested(id);
    }

    pub(crate) fn read_served(&mut self, id: RequestId, served: LogIndex) -> Result<(), Violation> {
        // Later reads need not see the no-ops that are on no quorum.
        let is_implicit =
            |index: &LogIndex| self.chosen.at(*index).is_some_and(|it| !self.configurations.needs_quorum(it));
        let visible = (0..=served.0).rev().map(LogIndex).find(|index| !is_implicit(index));
        let found = self.reads.served(id, visible.unwrap_or_default());
        self.report(found)
    }

    pub(crate) fn digest(&mut self, node: NodeId, index: LogIndex, digest: [u8; 32]) -> Result<(), Violation> {
        let found = self.digests.seen(node, index, digest);
        self.report(found)
    }

    pub(crate) fn check_copies(&self) -> Result<(), Violation> {
        self.report(self.copies.check())
    }

    /// The highest index that any node has committed.
    pub(crate) fn last_committed(&self) -> LogIndex {
        self.agreement.committed().keys().next_back().copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests;
