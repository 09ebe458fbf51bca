//! Keeps an old copy of a data directory from getting a snapshot for its damaged tables.

use std::collections::BTreeSet;
use std::sync::Arc;

use consensus_api::{NodeId, StoreIdent};
use transport_quic::{HandshakeRejection, QuicTransport, Rejection};

use super::outdated_store;
use crate::node::error::StartError;
use crate::node::store::SupervisedStore;

/// Waits until the store turns out to be an old copy, and marks it as a running node would. Otherwise each further start
/// would bring it closer to being accepted.
pub(in crate::node) async fn until_outdated<S: SupervisedStore>(
    store: &Arc<S>,
    transport: &QuicTransport,
) -> StartError {
    let ident = store.ident();
    // The members are in the damaged tables, so believe the nodes that are known to have been members.
    let mut known: BTreeSet<NodeId> = match store.peer_starts() {
        Ok(starts) => starts.into_keys().collect(),
        Err(error) => return StartError::store(error),
    };
    known.extend(ident.initial.founders.iter().map(|(node, _)| *node));
    let cause = wait_for_report(&ident, &known, transport).await;
    outdated_store::mark(store.clone()).await;
    StartError::Outdated(cause)
}

/// Waits until one of the `known` peers reports a later start of this node's store.
async fn wait_for_report(
    ident: &StoreIdent,
    known: &BTreeSet<NodeId>,
    transport: &QuicTransport,
) -> HandshakeRejection {
    let went_back = |(peer, rejection): (&NodeId, &Rejection)| {
        outdated_store::as_outdated(ident, rejection).filter(|_| known.contains(peer))
    };
    let mut rejections = transport.rejections();
    loop {
        let found = rejections.borrow_and_update().iter().find_map(went_back);
        if let Some(cause) = found {
            return cause;
        }
        let changed = rejections.changed().await;
        assert!(changed.is_ok(), "the transport owns the sender");
    }
}
