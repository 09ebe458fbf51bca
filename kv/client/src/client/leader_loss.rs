//! Decides when a connection looks for another node because its node knows no leader.
//!
//! A node cannot tell an election from its own partition. So the client asks other nodes, and moves only to a node that
//! knows a leader. It thereby never returns to the partitioned node, and stays where it is while no node has a leader.

use std::time::Duration;

use consensus_api::NodeId;
use kv_api::wire::{Leader, Welcome};
use runtime::time::Instant;

use crate::backoff::Backoff;

/// The delay before each search. Most elections end before the first search, and so cause no handshakes.
const SEARCH_BACKOFF: Backoff = Backoff { min: Duration::from_millis(100), max: Duration::from_secs(2) };

/// A load balancer may lead back to the same node, which says nothing about the others. That happens this often before
/// the delay grows.
pub(super) const QUICK_RETURNS_MAX: u32 = 8;

#[derive(Debug)]
pub(super) struct LeaderLoss {
    node: NodeId,
    /// Whether the last leader that the node has named was the node itself.
    has_led: bool,
    search_due: Option<Instant>,
    searches: u32,
    returns: u32,
}

impl LeaderLoss {
    pub(super) fn new(welcome: &Welcome, now: Instant) -> LeaderLoss {
        let mut loss = LeaderLoss { node: welcome.node, has_led: false, search_due: None, searches: 0, returns: 0 };
        loss.on_leader(&welcome.leader, now);
        loss
    }

    pub(super) fn on_leader(&mut self, leader: &Leader, now: Instant) {
        match leader.node {
            Some(leader) => {
                (self.has_led, self.search_due, self.searches, self.returns) = (leader == self.node, None, 0, 0)
            }
            None if self.search_due.is_some() => {}
            None if self.has_led => self.search_due = Some(now),
            None => self.back_off(now),
        }
    }

    /// Returns when to ask another node, or `None` while this node knows a leader.
    pub(super) fn search_due(&self) -> Option<Instant> {
        self.search_due
    }

    /// Returns whether to move to the node that a search has reached. If not, schedules the next search.
    pub(super) fn on_search(&mut self, found: Option<&Welcome>, now: Instant) -> bool {
        // Any other node is better than a leader that has stepped down, since it may be electing the successor.
        let is_better = found.is_some_and(|it| it.node != self.node && (self.has_led || it.leader.node.is_some()));
        if found.is_some_and(|it| it.node == self.node) && self.returns < QUICK_RETURNS_MAX {
            (self.search_due, self.returns) =
                (Some(now + SEARCH_BACKOFF.delay(0, runtime::random())), self.returns + 1);
        } else if !is_better {
            self.back_off(now);
        }
        is_better
    }

    fn back_off(&mut self, now: Instant) {
        self.search_due = Some(now + SEARCH_BACKOFF.delay(self.searches, runtime::random()));
        self.searches += 1;
    }
}
