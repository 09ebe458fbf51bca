//! Writes a node's new address into the membership.
//!
//! Peers find a node that has moved without this update. Clients and new nodes do not, because they read addresses from
//! the membership. Only an explicitly advertised address replaces a listed address, and only once after a start, so
//! that the node does not undo an operator's change. Another member must first reach the node at the new address, so
//! that a mistyped address does not replace a working one.

use std::time::Duration;

use consensus_api::{MemberChange, Membership, NodeId, ReadMode, ReplicatedLog, StoreIdent};
use replica::StableMembers;
use runtime::time::Instant;
use transport_quic::QuicTransport;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns once the membership lists this node's address. If `may_change` is false, it only warns and does not change
/// the membership.
pub(super) async fn run(log: &dyn ReplicatedLog, transport: &QuicTransport, ident: &StoreIdent, may_change: bool) {
    let (node, address) = (ident.owner.node, transport.address());
    let (mut last_error, mut has_warned) = (String::new(), false);
    loop {
        runtime::time::sleep(POLL_INTERVAL).await;
        let status = log.status().engine;
        let member = status.membership.members.get(&node).filter(|member| member.store == ident.store);
        let Some(member) = member.filter(|_| status.leader.is_some() && !status.is_changing) else { continue };
        let listed = &member.address;
        if *listed == address {
            return;
        }
        if !may_change {
            return tracing::warn!(
                listed,
                address,
                "the membership lists another address; if this node has moved, set 'advertise' to its new address"
            );
        }
        if !is_reachable(transport, &status.membership, node).await {
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(
                    listed,
                    address,
                    "no member reaches this node at its new address, so the listed address stays; check 'advertise'"
                );
            }
            continue;
        }
        let update = async {
            let members =
                StableMembers::read(log, ReadMode::Index, CHANGE_TIMEOUT, Instant::now() + CHANGE_TIMEOUT).await?;
            let changes = moves(&members.applied().latest, node, &address, |peer| transport.advertised_address(peer));
            members.change(&changes).await
        };
        match update.await {
            Ok(()) => return tracing::info!(before = listed, address, "the membership lists this node's new address"),
            Err(error) if error.to_string() == last_error => {}
            Err(error) => {
                tracing::info!(%error, address, "the new address is not listed yet, retrying");
                last_error = error.to_string();
            }
        }
    }
}

/// Returns whether another member reaches `node` at its advertised address. The only member has no peer to ask, so its
/// address counts as reachable.
async fn is_reachable(transport: &QuicTransport, membership: &Membership, node: NodeId) -> bool {
    let peers: Vec<NodeId> = membership.peers_of(node).collect();
    let is_alone = peers.is_empty();
    for peer in peers {
        if transport.is_reachable_from(peer).await {
            return true;
        }
    }
    is_alone
}

/// Returns the changes that put `node` at `address`. Addresses must be unique, so a member that was listed there moves
/// to the address that it advertises, and so on. Otherwise two nodes that have swapped their addresses would wait for
/// each other.
fn moves(
    current: &Membership,
    node: NodeId,
    address: &str,
    advertised: impl Fn(NodeId) -> Option<String>,
) -> Vec<MemberChange> {
    let (mut unmoved, mut changes) = (current.members.clone(), Vec::new());
    let mut next = Some((node, address.to_owned()));
    while let Some((node, address)) = next {
        unmoved.remove(&node);
        let displaced = unmoved.iter().find(|(_, member)| member.address == address);
        next = displaced.and_then(|(other, _)| Some((*other, advertised(*other)?)));
        changes.push(MemberChange::SetAddress(node, address));
    }
    changes
}
