//! A node for tests: the real service over a log in memory, and one client of it.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use consensus_api::{NodeId, Rejection};
use kv_api::mvcc::{Command, Reply};
use kv_api::{Batch, Replies};
use kv_core::auth::{Caller, Principal};
use kv_core::testing::FakeLog;
use kv_machine::AuthChange;
use transport_quic::CertificateName;

use crate::{Client, Error, Store};

/// A node without new revisions checks its contact with the leader at this interval.
pub(crate) const CONTACT_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct TestNode {
    pub(crate) log: Arc<FakeLog>,
    pub(crate) store: Arc<Store>,
    /// A client whose certificate belongs to no user.
    pub(crate) client: Arc<Client>,
}

impl TestNode {
    pub(crate) fn new() -> TestNode {
        TestNode::over(FakeLog::alone())
    }

    pub(crate) fn over(log: Arc<FakeLog>) -> TestNode {
        let store = Store::start(log.service());
        let certificate = Some(CertificateName::client("ada", "test").unwrap().into());
        let principal = Principal::new(
            Caller {
                address: [127, 0, 0, 1].into(),
                port: 0,
                api: kv_core::auth::Api::Etcd,
                certificate,
                is_encrypted: true,
            },
            None,
        );
        let node = TestNode { log, client: Arc::new(Client { store: store.clone(), principal }), store };
        node.apply(Command::Publish { node: NodeId(1), client_url: None }).unwrap();
        node
    }

    pub(crate) fn request<M>(&self, message: M) -> tonic::Request<M> {
        let mut request = tonic::Request::new(message);
        request.extensions_mut().insert(self.client.clone());
        request
    }

    /// Applies a command at once, as if another node had proposed it.
    pub(crate) fn apply(&self, command: Command) -> Result<Reply, Error> {
        let batch = Batch { requests: vec![kv_api::Command::from(command).into()] };
        let replies = self.log.apply_command(self.log.kv.auth().encode_batch(&batch).unwrap());
        let reply = Replies::decode(&replies).unwrap().replies.remove(0);
        let kv_api::Reply::Mvcc(outcome) = reply else { panic!("unexpected {reply:?}") };
        Ok((*outcome)?)
    }

    /// Denies the client everything by enabling authentication, or allows it everything again.
    pub(crate) fn set_denied(&self, is_denied: bool) {
        self.log.change_users(&AuthChange::SetEnabled(is_denied));
    }

    /// Takes the leader away, so that writes and read barriers fail, or brings it back.
    pub(crate) fn set_partitioned(&self, is_partitioned: bool) {
        self.log.status.lock().engine.leader = (!is_partitioned).then_some(NodeId(1));
        *self.log.lasting_failure.lock() = is_partitioned.then(|| Rejection::NoLeader.into());
    }

    pub(crate) fn barriers(&self) -> usize {
        self.log.barriers.load(Ordering::Relaxed)
    }
}
