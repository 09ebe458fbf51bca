//! Replaces the driver's applier thread: applies committed entries in batches, responds to clients and installs
//! snapshots, one job at a time.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use consensus_api::{
    Input, LogIndex, NodeId, Payload, Record, SharedEntry, SnapshotManifest, StateMachine, VOID_REPLY, records,
};

use crate::checks::Violation;
use crate::faults::plan::CrashPoint;
use crate::trace::Event;
use crate::world::event_queue::Task;
use crate::world::responses::Response;
use crate::world::{World, disks};

/// Digests are compared after batches that end at a multiple of this, since a digest hashes all tables.
const DIGEST_EVERY: u64 = 8;

#[derive(Clone, Debug)]
pub(crate) enum Job {
    Apply {
        /// The number of snapshot installations that the engine knew of when it committed the entries.
        generation: u64,
        entries: Vec<SharedEntry>,
    },
    Install(Arc<SnapshotManifest>),
}

/// Takes the first job, merged with the entries behind it. Skips entries of another generation: an installed snapshot has
/// replaced their tables.
pub(crate) fn next_job(jobs: &mut VecDeque<Job>, current_generation: u64) -> Option<Job> {
    let mut all = Vec::new();
    while let Some(Job::Apply { .. }) = jobs.front() {
        if let Some(Job::Apply { generation, entries }) = jobs.pop_front()
            && generation == current_generation
        {
            all.extend(entries);
        }
    }
    if all.is_empty() { jobs.pop_front() } else { Some(Job::Apply { generation: current_generation, entries: all }) }
}

impl World {
    /// Passes committed entries to the applier, or applies them on the fast path. Returns true if the node has crashed.
    pub(crate) fn committed(&mut self, id: NodeId, records: Vec<Record>) -> Result<bool, Violation> {
        self.check_decisions(id)?;
        let Some(node) = self.nodes.get(&id) else { return Ok(false) };
        let entries: Vec<SharedEntry> = records.iter().cloned().flat_map(Record::into_entries).collect();
        self.checks.committed((id, &node.disk), &entries, &disks(&self.nodes))?;
        self.record(Event::Committed(id, entries.clone()));
        let Some(process) = self.process_mut(id) else { return Ok(false) };
        process.snapshots.policy.count(&records);
        let generation = process.snapshots.installations.generation();
        if self.takes_fast_path(id, generation, &entries) {
            return self.apply_on_fast_path(id, &entries);
        }
        self.enqueue_job(id, Job::Apply { generation, entries });
        Ok(false)
    }

    pub(crate) fn enqueue_job(&mut self, id: NodeId, job: Job) {
        let is_first = self.process(id).is_some_and(|process| process.jobs.is_empty());
        if is_first {
            self.schedule_apply(id);
        }
        if let Some(process) = self.process_mut(id) {
            process.jobs.push_back(job);
        }
    }

    fn schedule_apply(&mut self, id: NodeId) {
        let due = self.now + self.work_delay(id);
        if let Some(node) = self.nodes.get(&id) {
            self.queue.schedule(due, Task::Apply { node: id, boot: node.boot });
        }
    }

    pub(crate) fn apply(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(process) = self.process_mut(id) else { return Ok(()) };
        let job = next_job(&mut process.jobs, process.generation);
        if !process.jobs.is_empty() {
            self.schedule_apply(id);
        }
        match job {
            Some(Job::Apply { entries, .. }) => self.apply_entries(id, entries),
            Some(Job::Install(manifest)) => self.install(id, &manifest),
            None => Ok(()),
        }
    }

    fn apply_entries(&mut self, id: NodeId, entries: Vec<SharedEntry>) -> Result<(), Violation> {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        if node.process.is_none() {
            return Ok(());
        }
        // Most reads are served from memory.
        if let Err(error) = node.disk.read_tables()
            && self.random.below(4) == 0
        {
            return self.disk_failed(id, error);
        }
        let replies = self.apply_batches(id, &entries)?;
        let Some(through) = self.finish_batch(id, &entries, replies)? else { return Ok(()) };
        let Some(process) = self.process_mut(id) else { return Ok(()) };
        process.snapshots.installations.applied(through);
        let boot = self.step_untraced(id, Input::Applied { through });
        self.update_tick_interval(id);
        boot.map_or(Ok(()), |boot| self.dispatch_soon(id, boot))
    }

    /// Checks applied entries and responds to their clients. Returns the last index, or `None` if the node has crashed.
    pub(super) fn finish_batch(
        &mut self,
        id: NodeId,
        entries: &[SharedEntry],
        replies: Vec<Bytes>,
    ) -> Result<Option<LogIndex>, Violation> {
        let Some(through) = entries.last().map(|entry| entry.index) else { return Ok(None) };
        self.check_batch(id, entries, &replies, through)?;
        self.record(Event::Applied(id, through));
        let has_crashed = self.reach(id, CrashPoint::AfterApply)? || self.respond_to_clients(id, entries, replies)?;
        Ok((!has_crashed).then_some(through))
    }

    fn check_batch(
        &mut self,
        id: NodeId,
        entries: &[SharedEntry],
        replies: &[Bytes],
        through: LogIndex,
    ) -> Result<(), Violation> {
        self.step_table_writer(id, through)?;
        self.checks.applied(id, entries)?;
        self.request_log.applied(entries, replies);
        self.check_members(id, entries, replies)?;
        for news in self.checks.replied(id, entries, replies)? {
            self.record(Event::Session(id, news));
        }
        for news in self.checks.executed(id, entries, replies)? {
            self.record(Event::Store(id, news));
        }
        self.check_expiry(id, entries, replies)?;
        self.compare_store(id)?;
        if through.0.is_multiple_of(DIGEST_EVERY) {
            self.compare_digest(id)?;
        }
        Ok(())
    }

    /// Takes up to two steps in place of the table writer's thread. A batch needs two steps, so entries are also applied
    /// and read while a batch is prepared but not written, and while further writes are queued.
    fn step_table_writer(&mut self, id: NodeId, applied: LogIndex) -> Result<(), Violation> {
        let Some(process) = self.process(id) else { return Ok(()) };
        let steps = (applied.0 + id.0) % 3;
        (0..steps).try_for_each(|_| process.machine.step_table_writer()).map_err(|error| Violation::engine(id, error))
    }

    /// Passes the entries to the state machine, and returns its replies. As in the driver, a run of no-ops is a batch of its own.
    fn apply_batches(&mut self, id: NodeId, entries: &[SharedEntry]) -> Result<Vec<Bytes>, Violation> {
        let records: Vec<Record> = records(entries).collect();
        let mut replies = Vec::with_capacity(entries.len());
        for batch in records.chunk_by(|one, next| !one.is_run() && !next.is_run()) {
            let batch = &entries[replies.len()..][..batch.iter().map(Record::count).sum()];
            let Some(process) = self.process_mut(id) else { break };
            replies.extend(process.apply(batch).map_err(|error| Violation::engine(id, error))?);
            self.record_changes(id)?;
        }
        Ok(replies)
    }

    /// Compares the membership in the tables with the expected one after an entry that changes it.
    fn check_members(&mut self, id: NodeId, entries: &[SharedEntry], replies: &[Bytes]) -> Result<(), Violation> {
        let names =
            |entry: &SharedEntry| matches!(entry.payload, Payload::Membership { .. } | Payload::StopSign { .. });
        if !entries.iter().any(|entry| names(entry) || matches!(entry.payload, Payload::Leader(_))) {
            return Ok(());
        }
        let Some(state) = self.process(id).and_then(|process| process.machine.applied().ok()) else { return Ok(()) };
        for (entry, reply) in entries.iter().zip(replies).filter(|(entry, _)| names(entry)) {
            let is_void = reply.as_ref() == VOID_REPLY;
            self.checks.membership_applied(id, entry.index, is_void)?;
            self.record(Event::MembershipApplied(id, entry.clone(), is_void));
        }
        self.checks.check_table_membership(id, &state)
    }

    /// Responds to the clients before the engine is told of the batch, as the applier does. Returns true if the node
    /// has crashed in between.
    fn respond_to_clients(
        &mut self,
        id: NodeId,
        entries: &[SharedEntry],
        replies: Vec<Bytes>,
    ) -> Result<bool, Violation> {
        let through = entries.last().map(|entry| entry.index).unwrap_or_default();
        for (entry, reply) in entries.iter().zip(replies) {
            if let Some(request) = entry.payload.request_id()
                && let Some(process) = self.process(id).filter(|it| (request.origin, request.boot) == (id, it.boot_id))
            {
                self.checks.completed(id, process.request(request.sequence), entry)?;
                self.checks.acknowledged(request, entry.index)?;
                if self.pending_reads.contains_key(&request) {
                    self.serve_read_at(id, request, through)?;
                } else {
                    self.record(Event::Acknowledged(request, entry.index));
                    self.respond(Response::Done { id: request, reply });
                }
                if self.reach(id, CrashPoint::AfterResponse)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
