//! Epochs, which ensure that a value that a new coordinator has passed over is never committed.
//!
//! The rules would decide the votes of a node that returns, however old they are. So a new coordinator first commits an
//! entry that names it. Like a [membership change](super::membership), that entry is a stop sign: the slots above it are
//! void, and the rules begin anew. No node that knows the coordinator proposes anything else until then.

use consensus_api::{AppliedMembership, Ballot, Epoch, LogTime, Payload};
use engine_core::outbox::State;

use super::Kit;
use crate::context::Rules;
use crate::value::Value;

/// Returns the round of the epoch, which includes the era.
pub(super) fn epoch_round(members: &AppliedMembership) -> u64 {
    members.epoch.map_or(members.era.first_ballot(), |epoch| epoch.ballot).round
}

/// Returns a number that grows with each stop sign of an era.
pub(super) fn version_of(members: &AppliedMembership) -> u64 {
    members.latest.version + epoch_round(members) - members.era.first_ballot().round
}

impl<R: Rules> Kit<R> {
    /// Returns the version of the rules. They exchange messages only with rules of the same version.
    pub(super) fn version(&self) -> u64 {
        version_of(&self.members.applied)
    }

    /// Returns whether this node knows a coordinator whose epoch has not begun.
    pub(super) fn awaits_epoch(&self) -> bool {
        let Some(coordinator) = self.cx.coordinator else { return false };
        let boot = self.cx.peers.get(coordinator).map_or(self.cx.config.boot, |peer| peer.last.boot);
        self.members.applied.epoch.is_none_or(|epoch| (epoch.ballot.node, epoch.boot) != (coordinator, boot))
    }

    /// Returns the value that begins an epoch of this process.
    pub(super) fn next_epoch(&self) -> Value {
        let ballot = Ballot::new(epoch_round(&self.members.applied) + 1, self.cx.me());
        Value::new(Payload::Leader(Epoch { ballot, boot: self.cx.config.boot }), LogTime::default())
    }

    /// Discards everything above the commit index, and starts the rules of the current version.
    pub(super) fn restart_rules(&mut self) {
        let cx = &mut self.cx;
        cx.slots.clear(epoch_round(&self.members.applied));
        *cx.state_mut() = R::State::default();
        (self.rules, cx.held, cx.ready, self.links, self.inbox, self.loading) = Default::default();
        self.rules_since = cx.committed();
        self.proposals.retry_all();
        self.commands.resend_where(|state| state != State::Accepted);
        self.send_heartbeats();
    }
}
