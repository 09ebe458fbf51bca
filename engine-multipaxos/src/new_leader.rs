//! Establishes a new leader, so that a value which it has passed over is never chosen. The step is Zab's NEWLEADER
//! (Junqueira, Reed & Serafini, "Zab: High-performance broadcast for primary-backup systems", DSN 2011); in Raft, the
//! new leader's no-op has the same effect.
//!
//! ```text
//!                      5      6      7
//!   1 leads in 1.1    x=1    x=2    x=3    only 1 accepts them, their clients time out, and 1 crashes
//!   2 leads in 2.2    x=9                  by 2 and 3, which have accepted nothing: chosen and acknowledged
//!   1 leads in 3.1    x=9    x=2    x=3    plain Paxos proposes 6 and 7 again, which overwrites x=9
//! ```
//!
//! **The rule.** After phase 1, leader 2.2 knows that no lower ballot can have a value chosen from slot 5 on. It has a
//! write quorum store that fact, a [`NewLeader`], before it proposes a value of its own or answers a read. Every later
//! election quorum reports the fact, and the candidate treats the lower ballots in those slots as not accepted. So the
//! values take no slot, and their timestamps never count.
//!
//! **Why the leader waits for the quorum.** Otherwise a later leader that knows nothing of 2.2 could propose x=2 again
//! under its own ballot, which the fact does not cover, while a third leader inherits x=9.
//!
//! **Why one fact for each acceptor is enough.** An acceptor stores a fact only once it has accepted the leader's values
//! for the open slots before it. These outrank the values that its previous fact has passed over.
//!
//! **Why the fact holds for all later slots.** An earlier leader has proposed at most α slots above the chosen ones. The
//! leader announces the fact while no membership change is in progress, so the voters that have promised decide all
//! those slots.

use std::collections::BTreeSet;

use consensus_api::{Ballot, HardState, LogIndex, MonoTime, NodeId, WriteId, codec};

use crate::MultiPaxosProtocol;
use crate::message::{Message, NewLeader};
use crate::role::RoleState;

/// A leader's progress in having a quorum store its [`NewLeader`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Announcement {
    /// The nodes that have stored it.
    stored_by: BTreeSet<NodeId>,
    send_at: MonoTime,
    /// Whether these nodes have been a write quorum.
    pub(crate) is_established: bool,
}

impl NewLeader {
    /// Returns whether a value that was accepted in `slot` under `ballot` can never be chosen.
    pub fn passes_over(&self, slot: LogIndex, ballot: Ballot) -> bool {
        slot >= self.first && ballot < self.ballot
    }

    /// Returns the fact in a stored hard state of Multi-Paxos. It is the default, which passes over nothing, if the node
    /// has stored none.
    ///
    /// # Errors
    /// If the extension of the hard state cannot be decoded.
    pub fn stored_in(hard_state: Option<&[u8]>) -> Result<NewLeader, codec::CodecError> {
        hard_state.and_then(HardState::extension).map_or(Ok(NewLeader::default()), codec::decode)
    }
}

impl MultiPaxosProtocol {
    /// Returns whether this node leads, and may propose values of its own and answer reads.
    pub(crate) fn is_established(&self) -> bool {
        matches!(&self.role, RoleState::Leader(leader) if leader.announcement.is_established)
    }

    /// At a leader, stores the fact once all inherited values are proposed again, and sends it to the peers that lack it.
    /// That includes a former leader which returns much later, so that it drops its values.
    pub(crate) fn announce_leader(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        if self.new_leader.ballot != self.ballot {
            if leader.open.next() <= leader.inherited_through || !self.has_stable_config() {
                return;
            }
            self.store_new_leader(NewLeader { ballot: self.ballot, first: leader.open.next() });
        }
        let (now, timing) = (self.now, &self.config.timing);
        let RoleState::Leader(leader) = &mut self.role else { return };
        if now < leader.announcement.send_at || leader.activity.is_suspended() {
            return;
        }
        leader.announcement.send_at = now + timing.heartbeat_interval;
        let active = leader.peers.iter().filter(|(_, progress)| !progress.is_inactive(now, timing));
        let lacking = active.map(|(peer, _)| *peer).filter(|peer| !leader.announcement.stored_by.contains(peer));
        Vec::from_iter(lacking).into_iter().for_each(|peer| self.send(peer, Message::NewLeader(self.new_leader)));
    }

    pub(crate) fn on_new_leader(&mut self, from: NodeId, new_leader: NewLeader) {
        if self.accept_leader(from, new_leader.ballot) {
            self.follower.announced = Some(new_leader);
        }
    }

    /// At a follower, stores and acknowledges the leader's fact once the open slots before it have arrived.
    pub(crate) fn acknowledge_new_leader(&mut self) {
        let Some(new_leader) = self.follower.announced else { return };
        let first_open = self.log.chosen_through().max(self.follower.leader_chosen).next();
        let accepted = self.log.runs_from(first_open).next().filter(|run| run.first == first_open);
        let has_arrived = accepted.is_some_and(|run| run.ballot == self.ballot && run.last.next() >= new_leader.first);
        if first_open < new_leader.first && !has_arrived {
            return;
        }
        self.follower.announced = None;
        if self.new_leader != new_leader {
            self.store_new_leader(new_leader);
        }
        self.send_after(self.ballot.node, self.new_leader_write, Message::NewLeaderAck(self.ballot));
    }

    /// Also removes the values at the end of the log that the fact passes over. A leader would wait for them to be
    /// committed, and `recover` would apply them.
    fn store_new_leader(&mut self, new_leader: NewLeader) {
        let kept = self.log.runs_from(new_leader.first).filter(|run| run.ballot == new_leader.ballot).last();
        self.log.remove_from(kept.map_or(new_leader.first, |run| run.last.next()));
        self.new_leader = new_leader;
        self.new_leader_write = self.write_hard_state();
    }

    pub(crate) fn on_new_leader_ack(&mut self, from: NodeId, ballot: Ballot) {
        let quorums = self.log.current_config().quorums().for_writes(self.config.write_quorum);
        if let RoleState::Leader(leader) = &mut self.role
            && ballot == self.ballot
        {
            let Announcement { stored_by, is_established, .. } = &mut leader.announcement;
            stored_by.insert(from);
            *is_established |= quorums.reached(|node| stored_by.contains(&node));
        }
    }

    /// Counts the leader's own copy of its fact if `write` has made it durable.
    pub(crate) fn count_own_new_leader(&mut self, write: WriteId) {
        if write >= self.new_leader_write && !self.is_established() {
            self.on_new_leader_ack(self.config.node, self.new_leader.ballot);
        }
    }
}
