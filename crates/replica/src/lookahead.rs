//! Gets [early replies](crate::early_reply) from the state machine's [`Lookahead`] while the applier is busy.
//!
//! One command can take seconds, such as the deletion of a million keys. A client whose renewal waited behind it would give up
//! its lock, although the renewal is committed.

use std::collections::VecDeque;

use bytes::Bytes;
use consensus_api::{LogIndex, Lookahead, RequestId, SharedEntry};

/// The entries that the applier has got and not reported yet. The engine bounds their size.
pub(crate) struct Unapplied {
    lookahead: Lookahead,
    entries: VecDeque<SharedEntry>,
}

impl Unapplied {
    pub(crate) fn new(lookahead: Lookahead) -> Unapplied {
        Unapplied { lookahead, entries: VecDeque::new() }
    }

    /// Adds the next entries. After a snapshot, the engine emits some of them again.
    pub(crate) fn extend(&mut self, entries: &[SharedEntry]) {
        let Some(first) = entries.first() else { return };
        self.entries.truncate(self.entries.partition_point(|entry| entry.index < first.index));
        self.entries.extend(entries.iter().cloned());
    }

    pub(crate) fn on_applied(&mut self, through: LogIndex) {
        self.entries.drain(..self.entries.partition_point(|entry| entry.index <= through));
    }

    /// Returns the entries of the wanted requests to which the lookahead has replies, and those replies.
    pub(crate) fn replies(&mut self, is_wanted: impl Fn(RequestId) -> bool) -> (Vec<SharedEntry>, Vec<Bytes>) {
        let entries = &*self.entries.make_contiguous();
        let wanted = entries.iter().filter(|entry| entry.payload.request_id().is_some_and(&is_wanted));
        wanted.filter_map(|entry| Some((entry.clone(), (self.lookahead)(entries, entry)?))).unzip()
    }
}
