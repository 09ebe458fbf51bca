//! Tracks the latest start of each peer's store, to reject a store that went back in time.
//!
//! ```text
//!   node 2: start 5 · start 6 · start 7            seen: 7
//!           ╰── copied ──▶ the copy starts as 6    rejected: it lacks what node 2 has promised since
//! ```
//!
//! The service saves these starts, so that they survive a restart
//! ([`TransportConfig::peer_starts`](crate::TransportConfig::peer_starts)).

use std::collections::BTreeMap;

use consensus_api::{NodeId, StoreStart};
use tokio::sync::watch;

use crate::handshake_rejection::HandshakeRejection;
use crate::hello::Hello;

const STARTS_MAX: usize = 1024;

#[derive(Debug)]
pub(crate) struct PeerStarts(watch::Sender<BTreeMap<NodeId, StoreStart>>);

impl PeerStarts {
    pub(crate) fn new(known: BTreeMap<NodeId, StoreStart>) -> PeerStarts {
        PeerStarts(watch::Sender::new(known))
    }

    pub(crate) fn watch(&self) -> watch::Receiver<BTreeMap<NodeId, StoreStart>> {
        self.0.subscribe()
    }

    /// Rejects a peer whose store went back in time since its last hello.
    pub(crate) fn check(&self, hello: &Hello) -> Result<(), HandshakeRejection> {
        let found = hello.start();
        match self.0.borrow().get(&hello.node) {
            Some(known) if found.went_back_since(known) => {
                let (node, store) = (hello.node, hello.store);
                Err(HandshakeRejection::StoreWentBack { node, store, known: known.boots, found: found.boots })
            }
            _ => Ok(()),
        }
    }

    /// Remembers the start of a peer that was accepted.
    pub(crate) fn record(&self, hello: &Hello) {
        self.0.send_if_modified(|starts| {
            let is_new = starts.insert(hello.node, hello.start()) != Some(hello.start());
            while starts.len() > STARTS_MAX {
                starts.pop_first();
            }
            is_new
        });
    }
}
