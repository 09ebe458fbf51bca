//! Sending decided values to peers that [catch up](crate::catch_up), from the cache or from the log store.

use consensus_api::{BallotRange, Entries, Limits, LogIndex, LogRead, LogReadId, NodeId, SharedEntry};

use crate::QuePaxaProtocol;
use crate::message::{Body, LearnRequest, Learned, Page};

/// The maximum number of held ranges that a request lists.
pub(crate) const HELD_RANGES_MAX: usize = 64;

/// A peer's latest request, and how far it is served.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ServedRequest {
    request: LearnRequest,
    // The last slot to send: the decided prefix when the request arrived.
    through: LogIndex,
    pages_left: usize,
    log_read: Option<LogReadId>,
    is_complete: bool,
}

/// Returns the maximum number of pages for one request: the limits of a leader's messages to one peer.
pub(crate) fn pages_max(limits: &Limits) -> usize {
    (limits.inflight_bytes_max / limits.message_bytes_max.max(1)).min(limits.inflight_messages_max).max(1)
}

impl QuePaxaProtocol {
    pub(crate) fn on_learn_request(&mut self, from: NodeId, mut request: LearnRequest) {
        match self.served.get(&from) {
            Some(served) if served.request.nonce == request.nonce && served.is_complete => {
                let page = Page::Entries(Entries::default());
                self.send(from, Body::Learned(Learned { page, completes: Some(request.nonce) }));
            }
            Some(served) if served.request.nonce == request.nonce => {}
            _ => {
                request.held.truncate(HELD_RANGES_MAX);
                let (through, pages_left) = (self.log.decided_through(), pages_max(&self.config.limits));
                let served = ServedRequest { request, through, pages_left, log_read: None, is_complete: false };
                self.served.insert(from, served);
            }
        }
    }

    /// Sends the pages that are at hand, and reads the next page from the log store.
    pub(crate) fn serve_learn_requests(&mut self) {
        let is_ready = |served: &ServedRequest| !served.is_complete && served.log_read.is_none();
        let peers: Vec<NodeId> = self.served.iter().filter(|(_, it)| is_ready(it)).map(|(peer, _)| *peer).collect();
        for peer in peers {
            while self.served.get(&peer).is_some_and(is_ready)
                && let Some(page) = self.next_page(peer)
            {
                self.send_page(peer, page);
            }
        }
    }

    /// Returns `None` if the page must wait for the log store.
    fn next_page(&mut self, peer: NodeId) -> Option<Page> {
        let ServedRequest { request: LearnRequest { from: first, held, .. }, through, .. } = self.served.get(&peer)?;
        let (first, through) = (*first, *through);
        if first > through {
            return Some(Page::Entries(Entries::default()));
        }
        let Some(own) = self.log.ballots().range_at(first) else {
            self.request_snapshot(peer);
            return Some(Page::Compacted);
        };
        let is_held = |run: &&BallotRange| {
            (run.first..=run.last).contains(&first) && [own.ballot, LearnRequest::KNOWN].contains(&run.ballot)
        };
        if let Some(run) = held.iter().find(is_held) {
            return Some(Page::Held(BallotRange { first, last: run.last.min(own.last).min(through), ..*run }));
        }
        // The page ends before the next slot that the peer may hold.
        let next_own = held.iter().any(|run| (run.first..=run.last).contains(&first)).then_some(own.last);
        let next_held = held.iter().find(|run| run.first > first).map(|run| run.first.previous());
        let last = next_own.into_iter().chain(next_held).fold(through, LogIndex::min);
        let bytes_max = self.config.limits.message_bytes_max;
        let entries = self.log.cache().run(first, last, bytes_max);
        if !entries.is_empty() {
            return Some(Page::Entries(entries));
        }
        // The log store may still hold other values in slots whose write is in flight.
        let last = self.log.writer.first_volatile().map_or(last, |volatile| last.min(volatile.previous()));
        if first <= last {
            let id = self.next_log_read();
            self.served.get_mut(&peer)?.log_read = Some(id);
            self.output.log_read.push(LogRead { id, first, last, bytes_max });
        }
        None
    }

    fn send_page(&mut self, peer: NodeId, page: Page) {
        let Some(served) = self.served.get_mut(&peer) else { return };
        let last = match &page {
            Page::Entries(entries) => {
                served.pages_left -= 1;
                entries.last_index()
            }
            Page::Held(run) => Some(run.last),
            Page::Compacted => None,
        };
        served.request.from = last.map_or(served.request.from, LogIndex::next);
        served.is_complete = served.pages_left == 0 || last.is_none_or(|last| last >= served.through);
        let completes = served.is_complete.then_some(served.request.nonce);
        self.send(peer, Body::Learned(Learned { page, completes }));
    }

    pub(crate) fn on_entries_read(&mut self, id: LogReadId, entries: Vec<SharedEntry>) {
        if self.recorder.log_read == Some(id) {
            return self.on_deferred_loaded(entries);
        }
        let Some((peer, served)) = self.served.iter_mut().find(|(_, served)| served.log_read == Some(id)) else {
            return;
        };
        served.log_read = None;
        // The slots may have been trimmed since. The page is then empty, and the peer asks again.
        let is_wanted = entries.first().is_some_and(|first| first.index == served.request.from);
        let peer = *peer;
        self.send_page(peer, Page::Entries(if is_wanted { entries.into() } else { Entries::default() }));
    }

    pub(crate) fn next_log_read(&mut self) -> LogReadId {
        self.last_log_read = LogReadId(self.last_log_read.0 + 1);
        self.last_log_read
    }
}
