//! What the [outbox](crate::outbox) needs in a protocol in which only the leader appends: ballots, and a leader's rejections.
//!
//! In a new ballot, every command is sent again. A rejection is passed to the caller only if no other attempt can succeed.

use std::collections::{BTreeMap, BTreeSet};

use consensus_api::{Ballot, Limits, LogIndex, NodeId, Rejected, Rejection, RequestId, Serial};

use crate::forwarding::Proposal;
use crate::outbox::{Command, Outbox, State};

/// The maximum number of commands, from the oldest pending command to the newest.
const COMMANDS_MAX: usize = 65_536;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct KeptCommands {
    pub(super) outbox: Outbox,
    // The ballot to which the states refer.
    ballot: Ballot,
    // The numbers of the commands for which the leader has had no place, and which cannot be rejected.
    refused: BTreeSet<u64>,
    // A fence that is needed only if the ballot ends before a later command has done its work.
    deferred_fence: Option<(RequestId, Serial)>,
}

impl KeptCommands {
    /// Makes sure that another command can be kept. At the limit, it gives up the oldest commands if they are committed,
    /// since those complete anyway. A follower that lags far behind can therefore go on renewing its clients' leases.
    /// The limit exceeds what a leader leaves uncommitted, so a leader's own oldest command is committed too, once it has
    /// appended all of them. A new leader may have appended only its oldest command, and lose it with its ballot.
    /// `on_given_up` gets the id of each command that is given up.
    ///
    /// No command is taken while a refused command is uncommitted. That command is sent again only after a query, so new
    /// commands would take every place that becomes free, for as long as the overload lasts.
    pub(super) fn reserve(
        &mut self,
        limits: &Limits,
        is_leader: bool,
        mut on_given_up: impl FnMut(RequestId),
    ) -> Result<(), Rejection> {
        while let Some(number) = self.refused.first() {
            if self.outbox.get(*number).is_some_and(|command| command.state != State::Accepted) {
                return Err(Rejection::Busy);
            }
            self.refused.pop_first();
        }
        let bytes_max = limits.uncommitted_bytes_max.saturating_add(limits.command_bytes_max).saturating_mul(2);
        while !self.outbox.is_below(COMMANDS_MAX, bytes_max) {
            let Some(&Command { id, serial, state: State::Accepted, .. }) = self.outbox.iter().next() else {
                return Err(Rejection::Busy);
            };
            if is_leader && self.outbox.next_unsent().is_some() {
                return Err(Rejection::Busy);
            }
            on_given_up(id);
            self.outbox.remove(serial.number);
        }
        Ok(())
    }

    /// Removes a command of which a copy is committed. Returns whether it was pending.
    pub(super) fn finish(&mut self, id: RequestId, serial: Serial) -> bool {
        let is_pending = self.outbox.finish(id, serial).is_some();
        self.deferred_fence.take_if(|(_, fence)| is_pending && serial.pending_from >= fence.number);
        is_pending
    }

    /// Replaces the commands whose ids are in this ascending list by a [fence](consensus_api::Input::Abandon).
    pub(super) fn abandon(&mut self, ids: &[RequestId], fence: RequestId, committed: LogIndex) {
        let abandoned = self.outbox.abandon(ids);
        if abandoned.iter().any(|command| command.state != State::Accepted) {
            self.outbox.push_fence(fence, committed, ());
        } else if !abandoned.is_empty() {
            // In this ballot, the fence would only follow the commands in the log.
            self.deferred_fence = Some((fence, self.outbox.next_serial(committed)));
        }
    }

    /// Removes all commands, and returns their ids.
    pub(super) fn take_all(&mut self) -> Vec<RequestId> {
        self.deferred_fence = None;
        self.outbox.remove_where(|_| true).into_iter().map(|command| command.id).collect()
    }

    /// Records that a leader is known in `ballot`. In a new ballot, every command must be sent again.
    pub(super) fn follow(&mut self, ballot: Ballot) {
        if std::mem::replace(&mut self.ballot, ballot) != ballot {
            self.outbox.resend_where(|_| true);
            self.refused.clear();
            if let Some((fence, serial)) = self.deferred_fence.take() {
                self.outbox.push_fence(fence, serial.after, ());
            }
        }
    }

    /// Returns the oldest unsent command. Its serial names the oldest command that is pending now, so that it also serves as a
    /// fence.
    pub(super) fn next_unsent(&mut self) -> Option<Proposal> {
        let pending_from = self.outbox.next_serial(LogIndex::ZERO).pending_from;
        let Command { id, data, serial, attempts, .. } = self.outbox.next_unsent()?;
        let serial = Serial { pending_from, ..*serial };
        Some(Proposal { id: *id, data: data.clone(), serial, is_repeated: *attempts > 0 })
    }

    /// Handles the response of the leader of `ballot` to a query.
    pub(super) fn on_report(&mut self, ballot: Ballot, committed: Vec<RequestId>, missing: Vec<RequestId>) {
        if ballot == self.ballot {
            let committed = BTreeSet::from_iter(committed);
            for number in self.outbox.numbers_where(|command| committed.contains(&command.id)) {
                self.outbox.set_state(number, State::Accepted);
            }
            self.outbox.on_missing(missing);
        }
    }

    /// Handles a leader's rejections, and returns those that are definite.
    ///
    /// A rejection is definite only after a single attempt, since another attempt may succeed. Otherwise the command
    /// stays, and is sent again after the next query. It is given up if it is too large, which no repetition changes.
    pub(super) fn on_rejected(&mut self, from: NodeId, rejected: Vec<Rejected>) -> Vec<Rejected> {
        let mut reasons: BTreeMap<_, _> = rejected.into_iter().map(|it| (it.id, it.reason)).collect();
        let mut definite = Vec::new();
        self.outbox.remove_where(|command| match reasons.remove(&command.id) {
            Some(reason) if command.attempts == 1 => {
                definite.push(Rejected { id: command.id, reason });
                true
            }
            Some(Rejection::Busy) if from == self.ballot.node => {
                self.refused.insert(command.serial.number);
                false
            }
            reason => matches!(reason, Some(Rejection::TooLarge { .. })),
        });
        definite
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::{Data, MonoTime};

    use super::*;

    const SENT: State = State::sent(NodeId(1), MonoTime { micros: 0 });

    fn first_number(kept: &KeptCommands) -> u64 {
        kept.outbox.next_serial(LogIndex::ZERO).pending_from
    }

    fn keep(kept: &mut KeptCommands, state: State) -> Result<(), Rejection> {
        kept.reserve(&Limits::default(), false, drop)?;
        let sequence = kept.outbox.next_serial(LogIndex::ZERO).number;
        kept.outbox.push(RequestId { sequence, ..RequestId::default() }, Data::default(), LogIndex::ZERO, ());
        kept.outbox.set_state(sequence, state);
        Ok(())
    }

    #[test]
    fn a_command_that_the_current_leader_has_refused_precedes_new_commands() {
        let (mut kept, id, ballot) = (KeptCommands::default(), RequestId::default(), Ballot::new(2, NodeId(2)));
        assert_eq!(keep(&mut kept, SENT), Ok(()));
        kept.follow(ballot);
        kept.outbox.set_state(0, SENT);
        for (from, next) in [(1, Ok(())), (2, Err(Rejection::Busy))] {
            assert!(kept.on_rejected(NodeId(from), vec![Rejected { id, reason: Rejection::Busy }]).is_empty());
            assert_eq!(keep(&mut kept, State::Unsent), next);
        }
        kept.on_report(ballot, vec![id], Vec::new());
        assert_eq!(keep(&mut kept, State::Unsent), Ok(()));
    }

    #[test]
    fn at_the_limit_only_committed_commands_are_given_up() {
        let mut kept = KeptCommands::default();
        assert_eq!(keep(&mut kept, State::Accepted), Ok(()));
        assert!((0..COMMANDS_MAX).all(|_| keep(&mut kept, State::Unsent).is_ok()));
        assert_eq!((keep(&mut kept, State::Unsent), first_number(&kept)), (Err(Rejection::Busy), 1));
    }

    #[test]
    fn a_new_leader_gives_up_no_command_before_it_has_appended_all_of_them() {
        let mut kept = KeptCommands::default();
        assert!((0..COMMANDS_MAX).all(|_| keep(&mut kept, State::Unsent).is_ok()));
        while let Some(unsent) = kept.next_unsent() {
            assert_eq!((kept.reserve(&Limits::default(), true, drop), first_number(&kept)), (Err(Rejection::Busy), 0));
            kept.outbox.set_state(unsent.serial.number, State::Accepted);
        }
        assert_eq!((kept.reserve(&Limits::default(), true, drop), first_number(&kept)), (Ok(()), 1));
    }
}
