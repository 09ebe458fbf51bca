//! Requests in sessions.

use std::time::Duration;

use consensus_api::{Data, NodeId, RequestId};
use kv_machine::{AuthState, Batch, Command, Expect, Reply, Request, SessionId, SessionTag};
use simulator::world::Response;

use super::{MessageNames, Sim, encoded, no_violation};

/// Stands for the session that the scenario has opened last.
pub(crate) const SESSION: SessionId = SessionId(7);

/// The tag of a request without acknowledgements.
pub(crate) fn numbered(number: u64) -> SessionTag {
    SessionTag { session: SESSION, number, acked_below: 1 }
}

impl<P: MessageNames> Sim<P> {
    /// Requests a session with this lifetime.
    pub(crate) fn request_open(&mut self, node: NodeId, ttl: Duration) -> RequestId {
        let ttl_ms = ttl.as_millis() as u64;
        let batch = Batch { requests: vec![Command::open_session(ttl_ms).into()] };
        no_violation(self.world.propose(node, AuthState::default().encode_batch(&batch).expect("is small")))
            .expect("the node runs")
    }

    /// Renews the session and returns the reply, in a running world.
    #[track_caller]
    pub(crate) fn keep_alive(&mut self, node: NodeId) -> Reply {
        let command = Command::KeepAlive { session: self.session, ttl_ms: None, acked_below: 0 };
        let id = no_violation(self.world.propose(node, encoded(&command))).expect("the node runs");
        self.run_for(Duration::from_millis(100));
        self.reply(id)
    }

    /// As [`Sim::append`], to key "k" and in a session.
    pub(crate) fn append_as(&mut self, node: NodeId, tag: SessionTag, suffix: &str) -> RequestId {
        let suffix = Data::from(suffix.as_bytes().to_vec());
        let command = Command::Append { key: "k".into(), suffix, expect: Expect::Any };
        let tag = SessionTag { session: self.session, ..tag };
        let batch = Batch { requests: vec![Request { session: Some(tag), command }] };
        no_violation(self.world.propose(node, batch.encode().expect("is small"))).expect("the node runs")
    }

    /// The reply to a request. Panics unless there is exactly one.
    #[track_caller]
    pub(crate) fn reply(&mut self, id: RequestId) -> Reply {
        let reply = match self.responses(id).as_slice() {
            [Response::Done { reply, .. }] => Reply::decode(reply).expect("is legible"),
            other => panic!("{id} has not got one answer: {other:?}"),
        };
        if let Reply::SessionOpened { session, .. } = reply {
            self.session = session;
        }
        reply
    }

    /// Opens the session and returns the reply, in a running world.
    #[track_caller]
    pub(crate) fn open_session(&mut self, node: NodeId, ttl: Duration) -> Reply {
        let id = self.request_open(node, ttl);
        self.run_for(Duration::from_millis(100));
        self.reply(id)
    }

    /// Appends in the session and returns the reply, in a running world.
    #[track_caller]
    pub(crate) fn append_in_session(&mut self, node: NodeId, tag: SessionTag, suffix: &str) -> Reply {
        let id = self.append_as(node, tag, suffix);
        self.run_for(Duration::from_millis(100));
        self.reply(id)
    }
}
