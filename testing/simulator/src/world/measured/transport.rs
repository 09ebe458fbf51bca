//! The messages of a measured world: their cost, their way over a [connection](crate::network::connection), and their
//! counts.

use consensus_api::{Lane, NodeId};

use super::{Costs, Measured, Path};
use crate::network::connection::Connection;
use crate::world::World;
use crate::world::event_queue::Task;

/// Once a second, the driver sends each peer its hashes, its position and the summary of its log.
const REPORT_MESSAGES: u64 = 3;
/// The typical size of such a message.
const REPORT_BYTES: u64 = 80;

impl Measured {
    fn connection(&mut self, from: NodeId, to: NodeId) -> &mut Connection {
        let place = (from.0 as usize - 1) * self.nodes.len() + to.0 as usize - 1;
        &mut self.connections[place]
    }
}

impl World {
    fn spend_on_message(&mut self, id: NodeId, bytes: usize) {
        let Costs { message_ns, message_kibibyte_ns, .. } = self.measured.costs;
        self.spend(id, message_ns + bytes as u64 * message_kibibyte_ns / 1024);
    }

    fn has_connection(&mut self, from: NodeId, to: NodeId) -> bool {
        self.measured.connection(from, to).is_connected(self.now) && self.is_running(to)
    }

    /// Sends a message of this size, and schedules its `arrival`.
    pub(in crate::world) fn transmit(&mut self, from: NodeId, lane: Lane, bytes: usize, arrival: Task) {
        let to = arrival.node();
        if !self.has_connection(from, to) {
            return;
        }
        self.spend_on_message(from, bytes);
        let (sent_at, node) = (self.engine_free_at(from), self.measured.node(from));
        node.counts.sent_messages += 1;
        node.counts.sent_bytes += bytes as u64;
        let stream = (lane, node.settings.replication_streams);
        let due = self.measured.connection(from, to).send(stream, bytes, sent_at, &mut self.random);
        self.queue.schedule(due, arrival);
    }

    /// Returns the task if its message, which has this size, has arrived. Otherwise the message waits for the end of a
    /// cut.
    pub(in crate::world) fn receive(&mut self, from: NodeId, bytes: usize, arrival: Task) -> Option<Task> {
        let to = arrival.node();
        let connection = self.measured.connection(from, to);
        if connection.is_cut() {
            self.queue.hold((from, to), arrival);
        } else if connection.resumes_at > self.now {
            self.queue.schedule(connection.resumes_at, arrival);
        } else {
            self.measured.node(to).counts.received_bytes += bytes as u64;
            self.spend_on_message(to, bytes);
            return Some(arrival);
        }
        None
    }

    /// Counts the driver's reports to a peer. Returns whether they arrive.
    pub(in crate::world) fn count_reports(&mut self, from: NodeId, to: NodeId) -> bool {
        self.touch(to);
        if self.has_connection(from, to) {
            let counts = &mut self.measured.node(from).counts;
            counts.sent_messages += REPORT_MESSAGES;
            counts.sent_bytes += REPORT_MESSAGES * REPORT_BYTES;
        }
        !self.measured.connection(from, to).is_cut()
    }
}

impl World {
    /// Sets the properties of the link from one node to another.
    pub fn set_path(&mut self, from: NodeId, to: NodeId, path: Path) {
        let connection = self.measured.connection(from, to);
        match connection.set_path(path, self.now, &mut self.random) {
            Some(true) => self.queue.release(connection.resumes_at, from, to),
            Some(false) => self.queue.discard(from, to),
            None => {}
        }
    }
}
