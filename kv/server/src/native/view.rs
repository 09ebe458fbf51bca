//! What a node tells its clients about the cluster: the leader and the members.

use std::time::Duration;

use consensus_api::{EngineStatus, ReplicaStatus};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use kv_api::wire::hello::WELCOME_MEMBERS_MAX;
use kv_api::wire::{Leader, ServerMessage};
use kv_core::Service;
use runtime::time::timeout;
use tokio::sync::watch;

/// How often the node looks for a change of the members, which has no event.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct View {
    leader: Leader,
    is_quorum_silent: bool,
    pub(super) members: Vec<String>,
}

impl View {
    pub(super) fn of(service: &Service) -> View {
        let ReplicaStatus { engine, is_quorum_silent, .. } = service.status().replica();
        let members = engine.membership.members.values().map(|member| member.address.clone());
        View {
            leader: leader(service, &engine),
            is_quorum_silent,
            members: members.take(WELCOME_MEMBERS_MAX).collect(),
        }
    }

    /// Returns the leader to name to a client. A leader whose quorum is silent names none, so that its clients move. A client
    /// of version 0.1 must not get that hint: the next follower would send it back, and it would then stay.
    pub(super) fn leader_for(&self, is_extended: bool) -> Leader {
        if self.is_quorum_silent && is_extended { Leader::default() } else { self.leader.clone() }
    }
}

/// Returns the leader and its address, as this node knows them.
///
/// A removed node names no other leader, because it never learns of a later one. If that leader were removed too, it would
/// refuse the client, and this node would send the client back to it forever.
fn leader(service: &Service, status: &EngineStatus) -> Leader {
    let me = service.settings().identity.node;
    let node = status.leader.filter(|leader| *leader == me || status.membership.contains(me));
    let address = node.and_then(|node| status.membership.members.get(&node)).map(|member| member.address.clone());
    Leader { node, address }
}

/// Keeps `view` up to date, forever.
pub(super) async fn publish(service: &Service, view: &watch::Sender<View>) {
    let mut events = service.status().events().chain(stream::pending());
    loop {
        let now = View::of(service);
        view.send_if_modified(|known| std::mem::replace(known, now.clone()) != now);
        // Look again, whatever has ended the wait.
        let _ = timeout(POLL_INTERVAL, events.next()).await;
    }
}

/// Returns the messages that announce the later changes. Only the extended protocol announces the members.
pub(super) fn announcements(mut view: watch::Receiver<View>, is_extended: bool) -> BoxStream<'static, ServerMessage> {
    let members = view.borrow_and_update().members.clone();
    let changes = stream::unfold((view, members), move |(mut view, known)| async move {
        view.changed().await.ok()?;
        let current = view.borrow_and_update().clone();
        let (leader, members) = (current.leader_for(is_extended), current.members);
        let of_members = (is_extended && members != known).then(|| ServerMessage::Members(members.clone()));
        Some((stream::iter([ServerMessage::Leader(leader)].into_iter().chain(of_members)), (view, members)))
    });
    changes.flatten().boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_client_of_the_extended_protocol_learns_of_a_silent_quorum() {
        let leader = Leader { node: Some(consensus_api::NodeId(1)), address: None };
        for (is_extended, named) in [(true, Leader::default()), (false, leader.clone())] {
            let view = watch::Sender::new(View { leader: leader.clone(), ..View::default() });
            let mut messages = announcements(view.subscribe(), is_extended);
            view.send_modify(|view| view.is_quorum_silent = true);
            assert_eq!(messages.next().await, Some(ServerMessage::Leader(named)));
        }
    }
}
