//! What happens to commands when they are committed, in every protocol.
//!
//! A command may be committed several times, because its origin gives it to each new leader, or because a protocol that
//! [appends at any node](consensus_api::EngineInfo::appends_at_any_node) proposes it in several slots. This module
//! replaces every copy but the first by a no-op before the state machine sees it ([`consensus_api::DuplicateFilter`]).
//!
//! A command is kept until it is committed or abandoned, so only the end of an era can lose it. A command that is not among the
//! era's entries is then rejected, and its client need not wait for a timeout.

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus_api::{
    Data, DuplicateFilter, Entry, Era, LogIndex, Payload, Protocol, Rejected, Rejection, RequestId, Serial,
};

use super::ProtocolEngine;

/// The maximum number of given-up commands that stay pending. The caller of a further command may have to wait for its timeout.
const GIVEN_UP_MAX: usize = 65_536;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct HedgedCommands {
    // The filter after the last emitted entry.
    duplicates: DuplicateFilter,
    // This node's commands that were not emitted, with their era, unless they are among the `KeptCommands`.
    pending: BTreeMap<RequestId, Era>,
    // An era after that of the first pending command, and an index at or above the end of the era before it.
    later_era: Option<(Era, LogIndex)>,
}

impl HedgedCommands {
    /// Continues from the state machine's filter. The outcome of all earlier commands is unknown.
    pub(super) fn after(duplicates: DuplicateFilter) -> HedgedCommands {
        HedgedCommands { duplicates, ..HedgedCommands::default() }
    }

    /// Returns whether no further copy of this command can take effect.
    pub(super) fn is_finished(&self, id: RequestId, serial: Serial) -> bool {
        self.duplicates.refuses(id, serial)
    }

    /// Keeps a command pending that was given up as committed, so that the end of its era still rejects it. A leader that has
    /// entered the next era reports every command as committed, because its filter refuses them all.
    pub(super) fn await_given_up(&mut self, id: RequestId, era: Era) {
        if self.pending.len() < GIVEN_UP_MAX {
            self.pending.insert(id, era);
        }
    }

    /// Keeps the commands pending that the snapshot through `base` lacks, so that the end of their era still rejects them.
    pub(super) fn keep_pending(&mut self, before: &Self, base: LogIndex, undecided: Vec<(RequestId, Serial)>) {
        // A late snapshot of an earlier era may hold another command with the same number.
        let lacking = undecided.into_iter().filter(|(id, it)| it.after >= base || !self.duplicates.refuses(*id, *it));
        self.pending.extend(lacking.filter_map(|(id, _)| Some((id, *before.pending.get(&id)?))));
    }
}

impl<P: Protocol> ProtocolEngine<P> {
    /// Replaces the duplicates among the next committed entries, and finishes this node's commands.
    #[inline]
    pub(super) fn filter_committed(&mut self) {
        for record in &mut self.effects.committed {
            let entry = record.first();
            let is_admitted = self.hedged.duplicates.admit(entry.index, &entry.payload);
            if let Payload::Hedged { id, serial, .. } = entry.payload
                && id.origin == self.config.node
                && (self.kept.finish(id, serial) || self.hedged.pending.remove(&id).is_some())
                && !is_admitted
            {
                // This first copy is too old for the filter, so no copy will ever take effect.
                self.effects
                    .rejected
                    .push(Rejected { id, reason: Rejection::NotLeader { leader: self.leadership.leader } });
            }
            if !is_admitted {
                *record = Arc::new(Entry { payload: Payload::Noop, ..**entry }).into();
            }
        }
    }

    /// Stops sending the kept commands, because their era has ended. The next era's filter would not know their copies.
    pub(super) fn end_kept_commands(&mut self, era: Era) {
        self.hedged.pending.extend(self.kept.take_all().into_iter().map(|id| (id, era)));
    }

    /// Gives up commands. Otherwise a node that returns from a long partition would overwrite newer data with them.
    pub(super) fn on_abandon(&mut self, ids: &[RequestId], fence: RequestId) {
        self.kept.abandon(ids, fence, self.apply_queue.committed());
        self.deferred.abandon(ids);
        self.protocol.abandon_commands(ids, fence);
        ids.iter().for_each(|id| _ = self.hedged.pending.remove(id));
    }

    pub(super) fn append_hedged(&mut self, id: RequestId, data: Data) -> Result<(), Rejection> {
        self.protocol.append(Payload::Command { id, data }, self.clock.stamp(self.now))?;
        self.clock.on_append(self.now);
        self.hedged.pending.insert(id, self.leadership.ballot.era());
        Ok(())
    }

    /// Rejects the commands of eras that have ended, once all entries of these eras are emitted.
    #[inline]
    pub(super) fn reject_commands_of_earlier_eras(&mut self) {
        let (era, hedged) = (self.leadership.ballot.era(), &mut self.hedged);
        if hedged.pending.first_key_value().is_none_or(|(_, appended_in)| *appended_in == era) {
            return;
        }
        let (era, end) = *hedged.later_era.get_or_insert((era, self.protocol.status().commit_index));
        if self.apply_queue.emitted() >= end {
            let ids: Vec<RequestId> = hedged.pending.iter().filter(|(_, it)| **it < era).map(|(id, _)| *id).collect();
            hedged.pending.retain(|_, appended_in| *appended_in >= era);
            hedged.later_era = None;
            let leader = self.leadership.leader;
            self.reject(ids.into_iter().map(|id| Rejected { id, reason: Rejection::NotLeader { leader } }));
        }
    }
}
