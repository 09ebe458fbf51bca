//! Takes snapshots and trims the log, in place of the driver's threads.

use consensus_api::{
    AppliedState, EngineStatus, Input, LogId, LogIndex, LogStore, NodeId, SharedEntry, SnapshotStore, StateMachine,
};
use replica::trim_target;

use super::{SnapshotReport, TrimRequest, covered_indexes};
use crate::checks::{LogAfterInstall, LogTrim, Retention, Violation};
use crate::faults::plan::CrashPoint;
use crate::protocol::{AnyMessage, Family};
use crate::trace::Event;
use crate::world::World;
use crate::world::event_queue::Task;

impl World {
    /// Requests a snapshot at a node.
    pub fn request_snapshot(&mut self, id: NodeId) {
        if let Some(process) = self.process_mut(id) {
            process.snapshots.is_requested = true;
            self.schedule_snapshot(id);
        }
    }

    /// Requests a snapshot if the policy calls for one, and sends a report that is due.
    pub(crate) fn check_snapshot_policy(&mut self, id: NodeId) {
        self.report_position(id);
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let local = node.local(self.now);
        if node.process.as_mut().is_some_and(|process| process.snapshots.policy.is_due(local, process.core.applied())) {
            self.request_snapshot(id);
        }
    }

    fn schedule_snapshot(&mut self, id: NodeId) {
        let due = self.now + self.work_delay(id);
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let boot = node.boot;
        let Some(process) = node.process.as_mut() else { return };
        if process.snapshots.is_requested && !std::mem::replace(&mut process.snapshots.is_scheduled, true) {
            self.queue.schedule(due, Task::TakeSnapshot { node: id, boot });
        }
    }

    /// Takes a snapshot of the tables, if there is space.
    pub(crate) fn take_snapshot(&mut self, id: NodeId) -> Result<(), Violation> {
        let before = self.disk_full_errors(id);
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let Some(process) = node.process.as_mut() else { return Ok(()) };
        process.snapshots.is_scheduled = false;
        process.snapshots.is_requested = false;
        if let Err(error) = process.machine.write_tables() {
            return Err(Violation::engine(id, error));
        }
        // Like a checkpoint, a snapshot flushes some of the tables' writes.
        let flushed = self.random.below(node.tables.unflushed() as u64 + 1) as usize;
        node.tables.persist(flushed);
        let taken = node.snapshots.take().ok();
        self.check_snapshot_space(id, before)?;
        if let Some(manifest) = &taken {
            // Records the digest, which an installation of this snapshot must match.
            self.compare_digest(id)?;
            self.record(Event::SnapshotTaken(id, manifest.position.index));
            if self.reach(id, CrashPoint::AfterSnapshotTaken)? {
                return Ok(());
            }
        }
        match taken {
            Some(manifest) => {
                self.send_report(id, SnapshotReport::Taken(manifest.position.index));
                self.plan_trim(id)?;
            }
            None => self.send_report(id, SnapshotReport::Failed),
        }
        self.schedule_snapshot(id);
        Ok(())
    }
}

impl World {
    /// Reports how far the log may be trimmed behind the newest snapshot.
    pub(crate) fn plan_trim(&mut self, id: NodeId) -> Result<(), Violation> {
        let tail_entries = self.config.snapshots.tail_entries;
        let Some(node) = self.nodes.get(&id) else { return Ok(()) };
        let Some(process) = &node.process else { return Ok(()) };
        let mut covered = covered_indexes(&node.snapshots).into_iter();
        let (Some(newest), older) = (covered.next(), covered.next()) else { return Ok(()) };
        let log_from = process.snapshots.manager.log_needed_from(node.local(self.now));
        let target = trim_target(newest, older, tail_entries, node.persisted(), log_from);
        if target <= node.disk.base().index {
            return Ok(());
        }
        let retention = Some(Retention { newest, older, tail_entries, log_from });
        match node.disk.read(target..=target, 0) {
            Ok(entries) => {
                if let Some(entry) = entries.first() {
                    let base = LogId { index: entry.index, ballot: entry.ballot };
                    self.send_report(id, SnapshotReport::TrimAllowed(TrimRequest { base, retention }));
                }
                Ok(())
            }
            Err(error) => self.disk_failed(id, error),
        }
    }

    /// Schedules a trim after the pending writes.
    pub(super) fn queue_trim(&mut self, id: NodeId, trim: TrimRequest) {
        if let Some(process) = self.process_mut(id) {
            let after = process.writes.back().map(|write| write.id).unwrap_or_default();
            process.trims.push_back((after, trim));
            self.begin_sync(id);
        }
    }

    /// Performs the trims that are due, and tells the engine.
    pub(crate) fn trim_log(&mut self, id: NodeId) -> Result<(), Violation> {
        while let Some(trim) = self.process_mut(id).and_then(|process| process.next_trim()) {
            self.trim_to(id, trim)?;
        }
        Ok(())
    }

    fn trim_to(&mut self, id: NodeId, TrimRequest { base, retention }: TrimRequest) -> Result<(), Violation> {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let Some(process) = node.process.as_mut() else { return Ok(()) };
        let status = process.core.status();
        let input: Input<AnyMessage> = process.snapshots.installations.trimmed(base, || status.membership);
        let is_installation = matches!(input, Input::SnapshotInstalled { .. });
        let (old_entries, old_base) = (node.disk.durable_entries(), node.disk.base().index);
        let hard_state = node.disk.durable_hard_state();
        if let Err(error) = node.disk.trim(base) {
            return self.disk_failed(id, error);
        }
        let persisted = node.persisted();
        let trim =
            LogTrim { base, retention: retention.filter(|_| !is_installation), old_entries, hard_state, persisted };
        self.checks.trimmed((id, &node.disk), &trim)?;
        let entries = trim.old_entries.iter().filter(|entry| entry.index <= base.index).count() as u64;
        if base.index > old_base {
            self.record(Event::LogTrimmed { node: id, through: base.index, entries });
        }
        if self.reach(id, CrashPoint::AfterTrim)? {
            return Ok(());
        }
        let cause =
            if is_installation { Event::InstallReported(id, base.index) } else { Event::Trimmed(id, base.index) };
        if !is_installation {
            return self.input(id, cause, input);
        }
        let old_entry = trim.old_entries.iter().find(|entry| entry.index == base.index);
        self.report_install(id, base, old_entry, cause, input)
    }

    /// Tells the engine of an installed snapshot, and checks what it keeps of its log. `old_entry` is the entry
    /// that the disk had at `base`.
    fn report_install(
        &mut self,
        id: NodeId,
        base: LogId,
        old_entry: Option<&SharedEntry>,
        cause: Event,
        input: Input<AnyMessage>,
    ) -> Result<(), Violation> {
        let Some(process) = self.process(id) else { return Ok(()) };
        let old_entry = process.entry_at(base.index, old_entry);
        // A Raft engine may have replaced that entry by a write that was not dispatched yet.
        let is_known = !process.has_pending_effects || !self.engine.families.contains(Family::Raft);
        let before = process.core.status();
        let (old_last, era) = (before.last_index, before.ballot.era());
        let next = process.next_write();
        if let Input::SnapshotInstalled { base, log_time, membership, .. } = &input {
            self.request_log
                .forget_removed(|node| node == id && !membership.latest.contains(id), &mut self.checks.exemptions);
            let (position, log_time, membership) = (*base, *log_time, Some(membership.clone()));
            let state = AppliedState { position, log_time, membership, ..AppliedState::default() };
            self.checks.install_reported(id, next, &state);
        }
        let boot = self.step(id, cause, input);
        // The snapshot may complete an election, whose winner then removes the values that it passes over. That removal is
        // checked with its write.
        let installed_last = self.status(id).map(|status| status.last_index);
        boot.map_or(Ok(()), |boot| self.dispatch_soon(id, boot))?;
        let new_era = self.status(id).map_or(era, |status| status.ballot.era());
        self.request_log.installed(id, (base.index, new_era), &mut self.checks.exemptions);
        // The end of an era removes its void entries.
        let after = self.status(id).filter(|status| status.ballot.era() == era);
        // In the general family, a membership change or a new epoch may void the later entries too.
        let has_stop_sign = |after: &EngineStatus| {
            after.membership.version != before.membership.version
                || self.checks.epoch_after(before.commit_index) != self.checks.epoch_after(after.commit_index)
        };
        let after = after.filter(|after| !self.engine.families.is_general(era) || !has_stop_sign(after));
        let lasts = if self.engine.families.is_quepaxa(era) {
            self.last_valid_index(id).zip(after.map(|status| status.last_index))
        } else {
            after.and(Some(old_last).zip(installed_last))
        };
        if is_known && let Some((old_last, new_last)) = lasts {
            self.checks.log_after_install(
                id,
                &LogAfterInstall { base, old_ballot: old_entry.map(|entry| entry.ballot), old_last, new_last },
            )?;
        }
        self.reach(id, CrashPoint::AfterInstallReported).map(drop)
    }

    /// Returns the last index on a node's disk that is not void. Returns `None` while the node has pending effects,
    /// which may end an epoch.
    fn last_valid_index(&self, id: NodeId) -> Option<LogIndex> {
        self.process(id).filter(|process| !process.has_pending_effects)?;
        Some(self.checks.last_valid_index(self.disk(id)?))
    }

    pub fn trimmed_through(&self, id: NodeId) -> LogIndex {
        self.nodes.get(&id).map_or(LogIndex::ZERO, |node| node.disk.base().index)
    }
}
