//! Tells the service what the transport knows about the other nodes.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use consensus_api::NodeId;
use hyper::Method;
use kv_api::protocol::MembersReply;
use kv_core::Peers;
use kv_core::certificates::Certificates;
use transport_quic::QuicTransport;

use crate::certificates;

pub(crate) struct QuicPeers {
    pub(crate) node: NodeId,
    /// The HTTP address that this node advertises.
    pub(crate) http_address: String,
    pub(crate) transport: Arc<QuicTransport>,
    pub(crate) certificates: Certificates,
}

#[async_trait]
impl Peers for QuicPeers {
    fn is_connected(&self, node: NodeId) -> bool {
        self.transport.is_connected(node)
    }

    fn users_version(&self) -> u32 {
        self.transport.users_version()
    }

    fn http_address_of(&self, node: NodeId) -> Option<String> {
        if node == self.node { Some(self.http_address.clone()) } else { self.transport.service_address(node) }
    }

    fn is_removed(&self) -> bool {
        self.transport.is_removed()
    }

    async fn members_at(&self, node: NodeId, timeout: Duration) -> Option<MembersReply> {
        let endpoint = self.http_address_of(node)?;
        certificates::call(&self.certificates, &endpoint, Method::GET, "/v1/members", None::<&()>, timeout).await.ok()
    }
}
