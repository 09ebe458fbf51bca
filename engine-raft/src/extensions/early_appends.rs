//! Appends that have arrived before the entries that they follow. The follower keeps them in memory until the gap
//! closes.
//!
//! ```text
//!   leader    ──7──▶ lost   ──8──▶   ──9──▶     what has arrived up to 9?      ──7──▶
//!   follower                 Early    Early     Missing: 7                     Matched through 9
//! ```
//!
//! **Why it is safe.** Keeping a message and processing it later is the same as a delay in the network, which Raft
//! tolerates. So a kept append has no effect until then: its entries are not in the log, are not acknowledged, and
//! count in no election and no read. It is then checked like any other append, except for its term. So the appends are
//! dropped when the term ends. Otherwise an append of the old leader could replace an entry that the new leader has
//! committed.
//!
//! The follower promises nothing about kept appends, and a restart loses them. The leader therefore counts them as in
//! flight, and sends entries again only when the follower reports them as missing.

use std::collections::BTreeMap;

use consensus_api::{Limits, LogIndex, total_size_bytes};

use crate::message::Append;

/// The early appends of the current term's leader. They are bounded by the amount that a leader may have in flight.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct EarlyAppends {
    // Keyed by the index of `prev` and of the last entry. The ranges may overlap.
    appends: BTreeMap<(LogIndex, LogIndex), Append>,
    bytes: usize,
}

impl EarlyAppends {
    /// Keeps the append unless a limit is reached. Returns whether it is kept.
    pub(crate) fn keep(&mut self, append: Append, limits: &Limits) -> bool {
        let range = (append.prev.index, append.last_index());
        let has_capacity = self.appends.len() < limits.inflight_messages_max && self.bytes < limits.inflight_bytes_max;
        if has_capacity && !self.appends.contains_key(&range) {
            self.bytes += total_size_bytes(&append.entries);
            self.appends.insert(range, append);
        }
        self.appends.contains_key(&range)
    }

    /// Removes and returns an append that continues a log which equals the leader's up to `verified`.
    pub(crate) fn take_next(&mut self, verified: LogIndex) -> Option<Append> {
        let append = self.appends.first_entry().filter(|first| first.key().0 <= verified)?.remove();
        self.bytes -= total_size_bytes(&append.entries);
        Some(append)
    }

    /// Returns the inclusive ranges after `verified` and up to `through` that no kept append contains.
    pub(crate) fn missing(&self, verified: LogIndex, through: LogIndex) -> Vec<(LogIndex, LogIndex)> {
        let (mut missing, mut covered) = (Vec::new(), verified);
        let kept = self.appends.keys().copied().take_while(|(prev, _)| *prev < through);
        for (prev, last) in kept.chain([(through, through)]) {
            if covered < prev {
                missing.push((covered.next(), prev));
            }
            covered = covered.max(last);
        }
        missing
    }
}
