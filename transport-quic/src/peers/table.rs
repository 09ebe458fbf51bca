//! The current peers, each with its two connections and its queues.
//!
//! The table is changed under one lock, so every connection is checked against the current membership: none can be
//! added while its node is removed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::Bytes;
use consensus_api::{ClusterId, Lane, Membership, NodeId};

use super::context::SharedContext;
use super::dial::Callee;
use super::peer::Peer;
use super::policy::{DialTarget, PeerPolicy};
use crate::handshake_rejection::HandshakeRejection;
use crate::link::{CLOSE_DONE, Link, close_rejected};

/// The maximum number of peers that are not in the membership.
const UNLISTED_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct PeerTable {
    pub(crate) policy: PeerPolicy,
    pub(crate) peers: BTreeMap<NodeId, Peer>,
}

impl PeerTable {
    pub(crate) fn new(policy: PeerPolicy) -> PeerTable {
        PeerTable { policy, peers: BTreeMap::new() }
    }

    /// Queues a message. Drops it if the peer is unknown or disconnected.
    pub(crate) fn send(&self, to: NodeId, lane: Lane, payload: Bytes) {
        if let Some(peer) = self.peers.get(&to) {
            peer.lanes.send(lane, payload);
        }
    }

    pub(crate) fn dial_known(&mut self, context: &SharedContext) {
        let known: Vec<NodeId> = self.policy.known().keys().copied().collect();
        known.into_iter().for_each(|node| self.reconcile(context, node));
    }

    /// Changes the membership, and the cluster if given. Then checks all connections again.
    pub(crate) fn set_members(&mut self, context: &SharedContext, cluster: Option<ClusterId>, membership: &Membership) {
        if let Some(cluster) = cluster {
            self.policy.set_cluster(cluster);
        }
        self.policy.set_members(membership);
        let nodes: BTreeSet<NodeId> = self.policy.known().keys().chain(self.peers.keys()).copied().collect();
        nodes.into_iter().for_each(|node| self.reconcile(context, node));
        self.close_rejected_links();
    }

    fn close_rejected_links(&self) {
        for link in self.peers.values().flat_map(Peer::links) {
            if let Err(reason) = self.policy.check(&link.hello) {
                close_rejected(&link.connection, &reason);
            }
        }
    }

    /// Dials a peer at its current address, or disconnects it if there is none.
    fn reconcile(&mut self, context: &SharedContext, node: NodeId) {
        let incoming = self.peers.get(&node).and_then(|peer| peer.incoming.as_ref());
        let address = match (self.policy.dial_target(node, incoming.map(|link| &link.hello)), incoming) {
            (DialTarget::Address(address), _) => address,
            // Nodes dial from their listening socket.
            (DialTarget::Source, Some(link)) => link.connection.remote_address().to_string(),
            (DialTarget::Source, None) | (DialTarget::None, _) => return self.disconnect(context, node),
        };
        match self.peers.get_mut(&node) {
            Some(peer) if peer.address == address => {}
            Some(peer) => peer.change_address(context, address),
            None => drop(self.peers.insert(node, Peer::start(context, node, address))),
        }
    }

    /// Returns `first`, followed by the other addresses at which the peer may be reachable.
    pub(crate) fn addresses_to_try(&self, node: NodeId, first: &str) -> Vec<String> {
        let incoming = self.peers.get(&node).and_then(|peer| peer.incoming.as_ref());
        let mut addresses = self.policy.fallback_addresses(node, incoming.map(|link| &link.hello));
        addresses.retain(|address| address != first);
        addresses.insert(0, first.to_owned());
        addresses
    }

    /// Returns what the certificate of a dialed peer must prove. The address in the hello of an incoming connection
    /// counts too, because the peer's certificate was accepted for it.
    pub(crate) fn callee(&self, node: NodeId) -> Callee {
        let advertised = self.peers.get(&node).and_then(|peer| peer.incoming.as_ref()).map(|link| &link.hello.address);
        Callee { node, addresses: self.policy.addresses_of(node).chain(advertised).cloned().collect() }
    }

    /// Returns the address from which the peer has dialed this node. Nodes dial from their listening socket.
    pub(crate) fn source_of(&self, node: NodeId) -> Option<SocketAddr> {
        Some(self.peers.get(&node)?.incoming.as_ref()?.connection.remote_address())
    }

    /// Removes a peer, and sends it the reason if it is no longer accepted.
    fn disconnect(&mut self, context: &SharedContext, node: NodeId) {
        let Some(peer) = self.peers.remove(&node) else { return };
        for link in peer.links() {
            if let Err(reason) = self.policy.check(&link.hello) {
                close_rejected(&link.connection, &reason);
            }
        }
        context.rejections.clear(node);
    }

    /// Adds an authenticated connection that a peer dialed.
    pub(crate) fn add_incoming(&mut self, context: &SharedContext, link: &Link) -> Result<(), HandshakeRejection> {
        let node = link.hello.node;
        self.policy.check(&link.hello)?;
        if !self.peers.contains_key(&node) {
            let unlisted = self.peers.keys().filter(|node| !self.policy.known().contains_key(node)).count();
            if unlisted >= UNLISTED_MAX {
                return Err(HandshakeRejection::UnknownNode { node });
            }
        }
        // Messages arrive only over this connection, so the node knows of users before it gets any entry.
        self.policy.raise_users_version(link.hello.users_version);
        let address = || link.connection.remote_address().to_string();
        let peer = self.peers.entry(node).or_insert_with(|| Peer::start(context, node, address()));
        if let Some(earlier) = peer.set_incoming(link.clone()) {
            earlier.connection.close(CLOSE_DONE, b"replaced by a new connection");
        }
        self.reconcile(context, node);
        Ok(())
    }

    /// Removes a closed connection that a peer dialed, unless a newer connection has replaced it.
    pub(crate) fn remove_incoming(&mut self, context: &SharedContext, link: &Link) {
        let node = link.hello.node;
        let peer = self.peers.get_mut(&node);
        if peer.and_then(|peer| peer.incoming.take_if(|incoming| incoming.is_same(link))).is_some() {
            self.reconcile(context, node);
        }
    }

    /// Adds an authenticated connection that this node dialed.
    pub(crate) fn add_outgoing(&mut self, link: &Link) -> Result<(), HandshakeRejection> {
        self.policy.check(&link.hello)?;
        let node = link.hello.node;
        let peer = self.peers.get_mut(&node).ok_or(HandshakeRejection::UnknownNode { node })?;
        peer.set_outgoing(link.clone());
        Ok(())
    }

    /// Removes a closed connection that this node dialed.
    pub(crate) fn remove_outgoing(&mut self, link: &Link) {
        if let Some(peer) = self.peers.get_mut(&link.hello.node) {
            peer.outgoing.take_if(|outgoing| outgoing.is_same(link));
        }
    }
}
