//! OmniPaxos, a Sequence Paxos with its own leader election, over its own in-memory storage.
//!
//! The first replica is made leader by hand. Without ticks no other replica campaigns. Decided entries are read from the log,
//! which clones their references, as the library's interface requires.

use bytes::Bytes;
use omnipaxos::messages::Message;
use omnipaxos::storage::{Entry, NoSnapshot};
use omnipaxos::util::LogEntry;
use omnipaxos::{ClusterConfig, OmniPaxos, ServerConfig};
use omnipaxos_storage::memory_storage::MemoryStorage;

use super::single_thread::{LibraryNode, SingleThread};

pub(crate) type OmniPaxosReplicas = SingleThread<OmniPaxosNode>;

/// An opaque command.
#[derive(Clone, Debug)]
pub(crate) struct Command(Bytes);

impl Entry for Command {
    type Snapshot = NoSnapshot;
}

pub(crate) struct OmniPaxosNode {
    omni: OmniPaxos<Command, MemoryStorage<Command>>,
    applied: usize,
    applied_bytes: u64,
}

impl OmniPaxosNode {
    fn apply_decided(&mut self) {
        if self.omni.get_decided_idx() == self.applied {
            return;
        }
        for entry in self.omni.read_decided_suffix(self.applied).unwrap() {
            let LogEntry::Decided(Command(data)) = entry else { panic!("nothing is trimmed, nothing reconfigured") };
            self.applied_bytes += data.len() as u64;
            self.applied += 1;
        }
    }
}

impl LibraryNode for OmniPaxosNode {
    type Message = Message<Command>;

    fn new(id: u64, voters: u64) -> OmniPaxosNode {
        let cluster = ClusterConfig { configuration_id: 1, nodes: (1..=voters).collect(), flexible_quorum: None };
        let server = ServerConfig { pid: id, ..ServerConfig::default() };
        let omni = cluster.build_for_server(server, MemoryStorage::default()).unwrap();
        OmniPaxosNode { omni, applied: 0, applied_bytes: 0 }
    }

    fn campaign(&mut self) {
        self.omni.try_become_leader();
    }

    fn leads(&self) -> bool {
        self.omni.get_current_leader() == Some((self.omni.get_pid(), true))
    }

    fn propose(&mut self, data: &[u8]) {
        self.omni.append(Command(Bytes::copy_from_slice(data))).unwrap();
    }

    fn propose_open(&mut self, count: u64, data: &[u8]) -> u64 {
        (0..count).for_each(|_| self.propose(data));
        count
    }

    fn run(&mut self, in_flight: &mut Vec<Message<Command>>) -> bool {
        self.apply_decided();
        let before = in_flight.len();
        self.omni.take_outgoing_messages(in_flight);
        in_flight.len() > before
    }

    fn receiver(message: &Message<Command>) -> u64 {
        message.get_receiver()
    }

    fn receive(&mut self, message: Message<Command>) {
        self.omni.handle_incoming(message);
    }

    fn accepted(&self) -> u64 {
        self.omni.get_accepted_idx() as u64
    }

    fn applied_bytes(&self) -> u64 {
        self.applied_bytes
    }
}
