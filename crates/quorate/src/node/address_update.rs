//! Writes a node's new address into the membership.
//!
//! Peers find a node that has moved without this update. Clients and new nodes do not, because they read addresses from
//! the membership. Only `--advertise` changes a listed address, and only once after a start, so that it does not undo
//! an operator's change.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::{Membership, NodeId, ReplicatedLog};
use transport_quic::QuicTransport;

use kv_core::Identity;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns once the membership lists this node's address. If `may_change` is false, it only warns and does not change
/// the membership.
pub(crate) async fn run(
    log: Arc<dyn ReplicatedLog>,
    transport: Arc<QuicTransport>,
    identity: Identity,
    may_change: bool,
) {
    let (node, address) = (identity.node, transport.address());
    let mut last_error = String::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let status = log.status().engine;
        if !identity.is_in(&status.membership) || status.leader.is_none() || status.is_changing {
            continue;
        }
        let listed = &status.membership.members[&node].address;
        if *listed == address {
            return;
        }
        if !may_change {
            return tracing::warn!(
                listed,
                address,
                "the membership lists another address; if this node has moved, add --advertise"
            );
        }
        let target = moved(&status.membership, node, &address, |peer| transport.advertised_address(peer));
        match log.change_membership(Arc::new(target), CHANGE_TIMEOUT).await {
            Ok(_) => return tracing::info!(before = listed, address, "the membership lists this node's new address"),
            Err(error) if error.to_string() == last_error => {}
            Err(error) => {
                tracing::info!(%error, address, "the new address is not listed yet, retrying");
                last_error = error.to_string();
            }
        }
    }
}

/// Returns the membership with `node` at `address`. Addresses must be unique, so a member that was listed there moves
/// to the address that it advertises, and so on. Otherwise two nodes that have swapped their addresses would wait for
/// each other.
fn moved(
    present: &Membership,
    node: NodeId,
    address: &str,
    advertised: impl Fn(NodeId) -> Option<String>,
) -> Membership {
    let mut target = present.clone();
    let mut next = Some((node, address.to_owned()));
    for _ in 0..present.members.len() {
        let Some((node, address)) = next else { break };
        let displaced = target.members.iter().find(|(other, member)| **other != node && member.address == address);
        next = displaced.and_then(|(other, _)| Some((*other, advertised(*other)?)));
        target.members.entry(node).and_modify(|member| member.address = address);
    }
    target
}
