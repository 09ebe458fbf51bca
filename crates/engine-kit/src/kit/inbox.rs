//! The messages for the rules that did not fit into their step.

use std::collections::VecDeque;

use consensus_api::NodeId;
use serde::Serialize;

use crate::link::{QUEUED_MAX, size_bytes};

/// The maximum size of the waiting messages. Further messages are lost, which the rules must tolerate anyway.
const BYTES_MAX: usize = 256 << 20;

#[derive(Debug)]
pub(super) struct Inbox<M> {
    // Each message with its sender and its size.
    messages: VecDeque<(NodeId, M, usize)>,
    bytes: usize,
}

impl<M> Default for Inbox<M> {
    fn default() -> Inbox<M> {
        Inbox { messages: VecDeque::new(), bytes: 0 }
    }
}

impl<M: Serialize> Inbox<M> {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(super) fn push(&mut self, from: NodeId, message: M) {
        if self.messages.len() < QUEUED_MAX && self.bytes < BYTES_MAX {
            let bytes = size_bytes(&message);
            self.bytes += bytes;
            self.messages.push_back((from, message, bytes));
        }
    }

    pub(super) fn pop(&mut self) -> Option<(NodeId, M)> {
        let (from, message, bytes) = self.messages.pop_front()?;
        self.bytes -= bytes;
        Some((from, message))
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::Data;

    use super::*;

    #[test]
    fn a_full_inbox_loses_messages_until_one_is_taken() {
        let (mut inbox, message) = (Inbox::default(), Data::from(vec![0; BYTES_MAX / 64]));
        (1..=70).for_each(|from| inbox.push(NodeId(from), message.clone()));
        inbox.pop();
        inbox.push(NodeId(99), message);
        let senders = Vec::from_iter(std::iter::from_fn(|| inbox.pop()).map(|(from, _)| from.0));
        assert_eq!(senders, Vec::from_iter((2..=64).chain([99])));
    }
}
