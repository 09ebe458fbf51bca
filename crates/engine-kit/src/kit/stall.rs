//! Decides when the coordinator calls [`Rules::recover`].
//!
//! The timer runs until the slots that were awaited at its start are committed. If any progress restarted it, a slow owner
//! of slots could delay each write for longer than the write before.
//!
//! A recovery usually preempts the proposals in flight. So it must not answer slow disks or links, which would then carry the
//! same values again. The timer therefore runs at a fraction of its speed while no majority has delivered its messages.

use std::time::Duration;

use consensus_api::LogIndex;

use super::Kit;
use crate::context::Rules;

const BUSY_SLOWDOWN: u32 = 16;
/// The wait doubles with each recovery that leaves an awaited slot open, up to this many times.
const DOUBLINGS_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct StallTimer {
    /// Whether the rules have refused the last value.
    pub(super) was_refused: bool,
    until: LogIndex,
    waited: Duration,
    doublings: u32,
}

impl<R: Rules> Kit<R> {
    /// Advances the timer by one heartbeat interval.
    pub(super) fn check_stall(&mut self) {
        let (commit, timing) = (self.cx.committed(), &self.cx.config.timing);
        // An uncommitted no-op stops the ticks, unless the rules fill slots in advance.
        let has_open_noop = !R::INFO.has_implicit_noops && self.cx.slots.last() > commit;
        let is_waiting = self.cx.awaited() > commit || has_open_noop || self.stall.was_refused;
        if !(is_waiting && self.cx.is_coordinator() && self.runs_rules()) || commit >= self.stall.until {
            self.stall = StallTimer { until: self.cx.awaited().max(commit.next()), ..StallTimer::default() };
            return;
        }
        let is_idle = |node| {
            let is_peer_busy = self.cx.peers.get(node).is_some_and(|peer| peer.last.is_busy);
            !(self.cx.is_suspected(node) || self.is_busy(node) || is_peer_busy)
        };
        let has_idle_majority = self.is_majority(is_idle);

        self.stall.waited += timing.heartbeat_interval / if has_idle_majority { 1 } else { BUSY_SLOWDOWN };
        // Both phases of Paxos may need two syncs in sequence.
        let wait = timing.election_timeout + self.disk.current_latency().min(timing.election_timeout / 2) * 4;
        if self.stall.waited < wait.saturating_mul(1 << self.stall.doublings) {
            return;
        }
        if has_idle_majority && self.election.is_disk_stalled {
            // A recovery needs the coordinator's disk.
            self.step_down();
        } else if !self.is_busy(self.cx.me()) {
            (self.stall.waited, self.stall.doublings) = (Duration::ZERO, (self.stall.doublings + 1).min(DOUBLINGS_MAX));
            self.rules.recover(&mut self.cx);
        }
    }
}
