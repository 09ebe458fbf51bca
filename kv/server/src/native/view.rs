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
    pub(super) leader: Leader,
    pub(super) members: Vec<String>,
}

impl View {
    pub(super) fn of(service: &Service) -> View {
        let ReplicaStatus { engine, is_quorum_silent, .. } = service.status().replica();
        let members = engine.membership.members.values().map(|member| member.address.clone());
        // A leader whose quorum is silent names no leader, so that its clients move.
        let leader = if is_quorum_silent { Leader::default() } else { leader(service, &engine) };
        View { leader, members: members.take(WELCOME_MEMBERS_MAX).collect() }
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

/// Returns the messages that announce the later changes.
pub(super) fn announcements(mut view: watch::Receiver<View>) -> BoxStream<'static, ServerMessage> {
    let members = view.borrow_and_update().members.clone();
    let changes = stream::unfold((view, members), |(mut view, known)| async move {
        view.changed().await.ok()?;
        let View { leader, members } = view.borrow_and_update().clone();
        let of_members = (members != known).then(|| ServerMessage::Members(members.clone()));
        Some((stream::iter([ServerMessage::Leader(leader)].into_iter().chain(of_members)), (view, members)))
    });
    changes.flatten().boxed()
}
