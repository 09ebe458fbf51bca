//! Lets a follower that lags get the reply to a proposal from the leader, before it has applied the entry itself.
//!
//! ```text
//!   follower ── Wanted(id), then the forwarded proposal ──▶ leader: appends, commits, applies
//!            ◀── Reply(id, index, reply) ──────────────────
//! ```
//!
//! All replicas give the same reply, so the first reply to arrive counts. If a message is lost or the leader changes,
//! the follower waits for its own state machine as usual. The messages use the control lane, because the other lanes
//! share the link with the entries that the follower lacks.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use consensus_api::codec::{self, CodecError};
use consensus_api::{Data, Lane, LogIndex, NodeId, RequestId, SharedEntry, Transport};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The first byte of these messages. An engine's message begins with [`codec::VERSION`].
const TAG: u8 = 0xe1;
/// The maximum number of requests that a leader remembers. It forgets the oldest request first.
const WANTED_MAX: usize = 4096;
/// A longer reply is not sent, because it would delay heartbeats.
const REPLY_BYTES_MAX: usize = 32 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EarlyReplyMessage {
    /// The sender wants the reply to this request.
    Wanted(RequestId),
    /// The sender has applied the request.
    Reply { id: RequestId, index: LogIndex, reply: Data },
}

impl EarlyReplyMessage {
    pub(crate) fn send(&self, transport: &dyn Transport, to: NodeId) {
        let mut payload = vec![TAG];
        match codec::encode_into(self, &mut payload) {
            Ok(()) => transport.send(to, Lane::Control, payload.into()),
            Err(error) => tracing::error!(to = to.0, %error, "message not encoded"),
        }
    }

    /// Decodes a payload, or returns `None` if it is another kind of message.
    pub(crate) fn decode_tagged(payload: &[u8]) -> Option<Result<EarlyReplyMessage, CodecError>> {
        match payload {
            [TAG, frame @ ..] => Some(codec::decode(frame)),
            _ => None,
        }
    }
}

/// The requests that want an early reply from this node.
pub(crate) struct WantedReplies {
    node: NodeId,
    wanted: Mutex<Wanted>,
}

#[derive(Default)]
struct Wanted {
    ids: BTreeSet<RequestId>,
    /// The last requests that were added, in order, including the requests that have their reply.
    recent: VecDeque<RequestId>,
}

impl WantedReplies {
    pub(crate) fn new(node: NodeId) -> WantedReplies {
        WantedReplies { node, wanted: Mutex::default() }
    }

    pub(crate) fn contains(&self, id: RequestId) -> bool {
        self.wanted.lock().ids.contains(&id)
    }

    pub(crate) fn add(&self, id: RequestId) {
        let mut wanted = self.wanted.lock();
        if wanted.recent.len() >= WANTED_MAX
            && let Some(oldest) = wanted.recent.pop_front()
        {
            wanted.ids.remove(&oldest);
        }
        wanted.recent.push_back(id);
        wanted.ids.insert(id);
    }

    /// Sends the replies to these entries that other nodes want.
    pub(crate) fn send(&self, transport: &dyn Transport, entries: &[SharedEntry], replies: &[Bytes]) {
        let mut wanted = self.wanted.lock();
        if wanted.ids.is_empty() {
            return;
        }
        for (entry, reply) in entries.iter().zip(replies) {
            if let Some(id) = entry.payload.request_id()
                && wanted.ids.remove(&id)
                && id.origin != self.node
                && reply.len() <= REPLY_BYTES_MAX
            {
                let message = EarlyReplyMessage::Reply { id, index: entry.index, reply: Data(reply.clone()) };
                message.send(transport, id.origin);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_remembers_a_bounded_number_of_requests() {
        let (replies, id) = (WantedReplies::new(NodeId(1)), |sequence| RequestId { sequence, ..RequestId::default() });
        (0..=WANTED_MAX as u64).for_each(|sequence| replies.add(id(sequence)));
        let wanted = replies.wanted.lock();
        assert_eq!((wanted.ids.len(), wanted.ids.first()), (WANTED_MAX, Some(&id(1))));
    }
}
