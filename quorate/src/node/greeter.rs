//! Lets founders find each other over a transport that has no handshake.
//!
//! ```text
//!   blank founder ── Greeting: its store, and the cluster that it plans ──▶ peer
//!                 ◀─ Greeting: the peer's store, and its cluster if it has one ─┘
//! ```
//!
//! A node responds to greetings for as long as it runs. So a founder that has lost its store learns that the cluster knows
//! it by another store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use consensus_api::{
    ClusterId, EngineName, Incoming, InitialCluster, Lane, Member, Membership, NodeId, StoreId, StoreIdent, Transport,
    codec,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::error::StartError;
use super::settings::Settings;

/// The first byte of a greeting. No message of a replica begins with it.
const TAG: u8 = 0xe2;
pub(super) const REPEAT_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Greeting {
    is_response: bool,
    store: StoreId,
    address: String,
    /// What all founders must agree on: the engine, and the cluster without its stores and addresses.
    plan: (EngineName, ClusterId),
    /// The sender's cluster, with the stores of its founders.
    cluster: Option<(ClusterId, BTreeMap<NodeId, StoreId>)>,
}

/// A transport that handles greetings, and passes all other messages on.
pub(super) struct Greeter {
    transport: Arc<dyn Transport>,
    own: Mutex<Greeting>,
    /// The configured peers, with unknown stores.
    peers: BTreeMap<NodeId, Member>,
    heard: Mutex<BTreeMap<NodeId, Greeting>>,
}

impl Greeter {
    pub(super) fn new(
        transport: Arc<dyn Transport>,
        settings: &Settings,
        ident: &StoreIdent,
    ) -> Result<Greeter, StartError> {
        let ids = settings.peers.keys().chain([&settings.node]);
        let plan = settings.new_cluster(ids.map(|node| (*node, String::new(), StoreId(0))), ident)?;
        let address = settings.advertise.as_ref().unwrap_or(settings.listen_address()?).clone();
        let plan = (ident.owner.engine, plan.cluster_id());
        let own = Mutex::new(Greeting { is_response: false, store: ident.store, address, plan, cluster: None });
        let member = |address: &String| Member { address: address.clone(), store: StoreId(0), priority: 0 };
        let peers = settings.peers.iter().map(|(node, address)| (*node, member(address))).collect();
        Ok(Greeter { transport, own, peers, heard: Mutex::default() })
    }

    pub(super) fn address(&self) -> String {
        self.own.lock().address.clone()
    }

    pub(super) fn set_cluster(&self, cluster: ClusterId, founders: &Membership) {
        let stores = founders.members.iter().map(|(node, member)| (*node, member.store));
        self.own.lock().cluster = Some((cluster, stores.collect()));
        // A node with damaged tables knows no other members until it has a snapshot.
        self.set_membership(&Membership::of_voters(self.peers.clone().into_iter().chain(founders.members.clone())));
    }

    fn greet(&self, to: NodeId, is_response: bool) {
        let mut payload = vec![TAG];
        match codec::encode_into(&Greeting { is_response, ..self.own.lock().clone() }, &mut payload) {
            Ok(()) => self.transport.send(to, Lane::Control, payload.into()),
            Err(error) => tracing::error!(to = to.0, %error, "message not encoded"),
        }
    }

    /// Handles the message if it is a greeting, and returns whether it is.
    fn on_message(&self, incoming: &Incoming) -> bool {
        let [TAG, frame @ ..] = &incoming.payload[..] else { return false };
        match codec::decode::<Greeting>(frame) {
            Ok(greeting) => {
                if !greeting.is_response {
                    self.greet(incoming.from, true);
                }
                if self.peers.contains_key(&incoming.from) {
                    self.heard.lock().insert(incoming.from, greeting);
                }
            }
            Err(error) => tracing::warn!(from = incoming.from.0, %error, "message dropped"),
        }
        true
    }

    pub(super) async fn wait_for_founders(
        &self,
        settings: &Settings,
        ident: &StoreIdent,
    ) -> Result<InitialCluster, StartError> {
        self.set_membership(&Membership::of_voters(self.peers.clone()));
        let mut repeat = runtime::time::interval(REPEAT_INTERVAL);
        loop {
            let mut dropped = Vec::new();
            tokio::select! {
                biased;
                _ = repeat.tick() => self.peers.keys().for_each(|peer| self.greet(*peer, false)),
                is_open = self.receive(&mut dropped) => {
                    if !is_open {
                        return Err(StartError::TransportClosed);
                    }
                }
            }
            if let Some(cluster) = self.cluster_of_founders(settings, ident)? {
                return Ok(cluster);
            }
        }
    }

    /// Returns `None` until every peer has greeted this node. Fails if waiting cannot help.
    fn cluster_of_founders(
        &self,
        settings: &Settings,
        ident: &StoreIdent,
    ) -> Result<Option<InitialCluster>, StartError> {
        let (heard, own, node) = (self.heard.lock().clone(), self.own.lock().clone(), settings.node);
        let clusters = || heard.values().filter_map(|greeting| greeting.cluster.as_ref());
        if let Some(&known) = clusters().filter_map(|(_, stores)| stores.get(&node)).find(|store| **store != own.store)
        {
            return Err(StartError::StoreReplaced { node, known, found: own.store });
        }
        if let Some((&peer, _)) = heard.iter().find(|(_, greeting)| greeting.plan != own.plan) {
            return Err(StartError::OtherPlan { peer });
        }
        if heard.len() < self.peers.len() {
            return Ok(None);
        }
        let founders = heard.iter().chain([(&node, &own)]).map(|(node, it)| (*node, it.address.clone(), it.store));
        let initial = settings.new_cluster(founders, ident)?;
        let ours = initial.cluster_id();
        match clusters().map(|(theirs, _)| *theirs).find(|theirs| *theirs != ours) {
            Some(theirs) => Err(StartError::OtherFounders { ours, theirs }),
            None => Ok(Some(initial)),
        }
    }
}

#[async_trait]
impl Transport for Greeter {
    fn send(&self, to: NodeId, lane: Lane, payload: Bytes) {
        self.transport.send(to, lane, payload);
    }

    async fn receive(&self, batch: &mut Vec<Incoming>) -> bool {
        let is_open = self.transport.receive(batch).await;
        batch.retain(|incoming| !self.on_message(incoming));
        is_open
    }

    async fn next_crash_hint(&self) -> NodeId {
        self.transport.next_crash_hint().await
    }

    fn set_membership(&self, membership: &Membership) {
        self.transport.set_membership(membership);
    }

    async fn close(&self) {
        self.transport.close().await;
    }
}
