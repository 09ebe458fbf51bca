//! raft-rs, TiKV's Raft: `RawNode` over its own `MemStorage`, driven as its examples drive it.
//!
//! Entries that wait for the same follower are put into one message (`batch_append`), as in TiKV. Such a message has no
//! bound of its own, and takes one in-flight slot for each proposal in it, so raft-rs sends fewer and larger messages
//! than this project's engines. The option is safe only because no message is lost here
//! (`findings/raft-rs-batch-append.sh`).

use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, Message, MessageType};
use raft::storage::MemStorage;
use raft::{Config, RawNode, StateRole};
use slog::{Discard, Logger, o};

use super::single_thread::{LibraryNode, SingleThread};

/// The number of entries of an open tail in one proposal.
const PROPOSED_TOGETHER: u64 = 1_000;

pub(crate) type RaftRs = SingleThread<RaftRsNode>;

pub(crate) struct RaftRsNode {
    raw: RawNode<MemStorage>,
    applied_bytes: u64,
}

impl RaftRsNode {
    fn apply(&mut self, entries: Vec<Entry>) {
        self.applied_bytes += entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
    }
}

impl LibraryNode for RaftRsNode {
    type Message = Message;

    fn new(id: u64, voters: u64) -> RaftRsNode {
        let config =
            Config { id, max_size_per_msg: 1 << 20, max_inflight_msgs: 1024, batch_append: true, ..Config::default() };
        let members = ConfState::from(((1..=voters).collect::<Vec<_>>(), Vec::new()));
        let storage = MemStorage::new_with_conf_state(members);
        let raw = RawNode::new(&config, storage, &Logger::root(Discard, o!())).unwrap();
        RaftRsNode { raw, applied_bytes: 0 }
    }

    fn campaign(&mut self) {
        self.raw.campaign().unwrap();
    }

    fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    fn propose(&mut self, data: &[u8]) {
        self.raw.propose(Vec::new(), data.to_vec()).unwrap();
    }

    /// Puts many entries in each proposal: without responses, raft-rs sends one message per proposal and at most 1,024
    /// in total.
    fn propose_open(&mut self, count: u64, data: &[u8]) -> u64 {
        let together = count.min(PROPOSED_TOGETHER);
        let entry = || Entry { data: Bytes::copy_from_slice(data), ..Entry::default() };
        let mut proposal = Message { from: 1, ..Message::default() };
        proposal.set_msg_type(MessageType::MsgPropose);
        proposal.set_entries((0..together).map(|_| entry()).collect::<Vec<_>>().into());
        self.raw.raft.step(proposal).unwrap();
        together
    }

    /// Processes a `Ready`.
    fn run(&mut self, in_flight: &mut Vec<Message>) -> bool {
        if !self.raw.has_ready() {
            return false;
        }
        let mut ready = self.raw.ready();
        in_flight.extend(ready.take_messages());
        self.apply(ready.take_committed_entries());
        {
            let mut storage = self.raw.mut_store().wl();
            storage.append(ready.entries()).unwrap();
            if let Some(hard_state) = ready.hs() {
                storage.set_hardstate(hard_state.clone());
            }
        }
        in_flight.extend(ready.take_persisted_messages());
        let mut light = self.raw.advance(ready);
        if let Some(commit) = light.commit_index() {
            self.raw.mut_store().wl().mut_hard_state().set_commit(commit);
        }
        in_flight.extend(light.take_messages());
        self.apply(light.take_committed_entries());
        self.raw.advance_apply();
        true
    }

    fn receiver(message: &Message) -> u64 {
        message.to
    }

    fn receive(&mut self, message: Message) {
        self.raw.step(message).unwrap();
    }

    /// Excludes the leader's first entry, which is empty.
    fn accepted(&self) -> u64 {
        self.raw.raft.raft_log.last_index() - 1
    }

    fn applied_bytes(&self) -> u64 {
        self.applied_bytes
    }
}
