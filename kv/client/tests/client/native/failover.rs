//! The client soon leaves a silent node, and stays with a node that is slow or busy.

use std::time::Duration;

use kv_api::{Command, Reply};
use kv_client::wire::{ClientResponse, Leader, Request, Response, ServerMessage, WatchEvent};
use kv_client::{Client, WatchPosition};
use tokio::time::timeout;

use super::node::{CLUSTER, ClientLink, FakeNode, TestCa, frame_of, within};

/// Less than the client waits for the response of a running node.
const SOON: Duration = Duration::from_millis(1400);

const WRITTEN: Response = Response::Reply(Reply::Written { version: 1, revision: 1 });

/// A client that is connected to the leader, and knows the followers from it.
struct Cluster {
    _ca: TestCa,
    leader: FakeNode,
    followers: [FakeNode; 2],
    client: Client,
    link: ClientLink,
}

impl Cluster {
    async fn start() -> Cluster {
        let ca = TestCa::new();
        let (mut leader, mut followers) = (ca.node(1).leading(), [ca.node(2), ca.node(3)]);
        for follower in &mut followers {
            follower.leader = leader.as_leader();
            leader.members.push(follower.address.to_string());
        }
        let (client, link) = tokio::join!(ca.builder(&[&leader]).connect(), leader.accept());
        Cluster { _ca: ca, leader, followers, client: client.unwrap(), link }
    }

    fn start_put(&self) -> tokio::task::JoinHandle<bool> {
        let client = self.client.clone();
        tokio::spawn(async move { client.put("k", "v").await.is_ok() })
    }

    /// Accepts the client at the last follower. The first follower never responds.
    async fn accept_soon(&self) -> ClientLink {
        timeout(SOON, self.followers[1].accept()).await.expect("the client stays at the leader")
    }
}

#[tokio::test]
async fn a_write_that_a_silent_node_has_received_is_repeated_at_another_node() {
    let mut cluster = Cluster::start().await;
    let put = cluster.start_put();
    let first = cluster.link.next_after_session().await;
    cluster.leader.fall_silent();
    let mut link = cluster.accept_soon().await;
    let again = link.next_after_session().await;
    assert_eq!(again, first);
    link.respond(again.id, WRITTEN).await;
    assert!(within(put).await.unwrap());
    // The attempt to return to the silent leader does not delay the move to its successor. Only an idle client would wait.
    let _put = cluster.start_put();
    link.next().await;
    link.send(&ServerMessage::Leader(cluster.followers[0].as_leader())).await;
    timeout(SOON, cluster.followers[0].accept()).await.unwrap();
}

#[tokio::test]
async fn a_session_is_opened_at_another_node_if_the_leader_is_silent() {
    let cluster = Cluster::start().await;
    cluster.leader.fall_silent();
    let _put = cluster.start_put();
    let request = cluster.accept_soon().await.next().await.request;
    assert!(matches!(request, Request::Write(kv_api::Request { command: Command::OpenSession { .. }, .. })));
}

#[tokio::test]
async fn a_watch_alone_leaves_a_silent_node() {
    let cluster = Cluster::start().await;
    let at = WatchPosition::before(5).in_cluster(CLUSTER);
    let start = async {
        let (_, mut stream) = cluster.link.watch().await;
        stream.send(&WatchEvent::Started { at }).await;
        stream
    };
    let (_watch, _stream) = tokio::join!(cluster.client.watch("", None), start);
    cluster.leader.fall_silent();
    assert_eq!(cluster.followers[1].watches().next().await.0.from, Some(at));
}

#[tokio::test]
async fn a_write_leaves_a_leader_that_has_lost_its_quorum() {
    let mut cluster = Cluster::start().await;
    let _put = cluster.start_put();
    let first = cluster.link.next_after_session().await;
    cluster.link.send(&ServerMessage::Leader(Leader::default())).await;
    assert_eq!(cluster.accept_soon().await.next_after_session().await, first);
}

#[tokio::test]
async fn a_slow_node_keeps_its_write() {
    keeps_its_write(false).await;
}

#[tokio::test]
async fn a_busy_node_keeps_its_write_although_it_reads_no_probe() {
    keeps_its_write(true).await;
}

async fn keeps_its_write(is_busy: bool) {
    let mut cluster = Cluster::start().await;
    let put = cluster.start_put();
    let request = cluster.link.next_after_session().await;
    if is_busy {
        cluster.leader.fall_silent();
        cluster.link.send(&ServerMessage::Busy).await;
    }
    let [second, third] = &cluster.followers;
    let dialed = async {
        tokio::select! { _ = second.accept() => {}, _ = third.accept() => {} }
    };
    assert!(timeout(Duration::from_millis(500), dialed).await.is_err(), "the client has left the leader");
    cluster.link.respond(request.id, WRITTEN).await;
    assert!(within(put).await.unwrap());
}

#[tokio::test]
async fn a_slow_transfer_in_either_direction_keeps_its_node() {
    let slow_transfer = async |is_upload: bool| {
        let mut cluster = Cluster::start().await;
        let put = cluster.start_put();
        let id = cluster.link.next_after_session().await.id;
        let response = frame_of(&ServerMessage::Responses(vec![ClientResponse { id, response: WRITTEN }]));
        let (parts, rest) = if is_upload {
            (vec![frame_of(&ServerMessage::Receiving); 6], response)
        } else {
            // The response to a probe must not land inside the frame.
            cluster.leader.fall_silent();
            cluster.link.send(&ServerMessage::Busy).await;
            (response[..6].chunks(1).map(Vec::from).collect(), response[6..].to_vec())
        };
        // The transfer takes longer than the client waits for a node that makes no progress.
        for part in parts {
            cluster.link.send_bytes(part).await;
            let [second, third] = &cluster.followers;
            let dialed = async {
                tokio::select! { _ = second.accept() => {}, _ = third.accept() => {} }
            };
            assert!(timeout(Duration::from_millis(500), dialed).await.is_err(), "the client has left the leader");
        }
        cluster.link.send_bytes(rest).await;
        assert!(within(put).await.unwrap());
    };
    tokio::join!(slow_transfer(true), slow_transfer(false));
}
