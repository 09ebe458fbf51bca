//! Watches of the native protocol resume without losing or repeating a change, and report when they cannot.

use std::time::Duration;

use consensus_api::{ClusterId, Data};
use kv_client::protocol::ErrorCode;
use kv_client::wire::{Failure, Response, WatchEvent};
use kv_client::{Change, Client, ClientError, KeyRange, Watch, WatchPosition};

use super::node::{CLUSTER, ClientLink, FakeNode, TestCa, WatchStream, connected, within};

fn change(revision: u64, key: &'static str) -> Change {
    Change { revision, key: Data::from(key), item: None }
}

/// Before the changes of this revision, in the nodes' cluster.
fn before(revision: u64) -> WatchPosition {
    WatchPosition::before(revision).in_cluster(CLUSTER)
}

/// A watch of all keys from now on, started at revision 5.
async fn begun(client: &Client, link: &ClientLink) -> (Watch, WatchStream) {
    let begin = async {
        let (request, mut stream) = link.watch().await;
        assert_eq!(request.from, None);
        stream.send(&WatchEvent::Started { at: before(5) }).await;
        stream
    };
    let (watch, stream) = within(async { tokio::join!(client.watch("", None), begin) }).await;
    (watch.unwrap(), stream)
}

fn failed(code: ErrorCode) -> WatchEvent {
    WatchEvent::Failed(Failure { code, message: format!("{code:?}") })
}

#[tokio::test]
async fn a_watch_resumes_within_a_revision() {
    let (_ca, node, client, link) = connected(|builder| builder).await;
    let (mut watch, mut stream) = begun(&client, &link).await;
    let changes = vec![change(5, "a"), change(7, "a")];
    // More changes of revision 7 are still to come, so `through` is below it.
    stream.send(&WatchEvent::Changes { changes, through: 6 }).await;
    for revision in [5, 7] {
        assert_eq!(within(watch.next()).await.unwrap().unwrap(), change(revision, "a"));
    }
    link.close();
    let link = node.accept().await;
    let (request, mut stream) = link.watch().await;
    let position = WatchPosition { delivered: 1, ..before(7) };
    assert_eq!((request.from, watch.position()), (Some(position), position));
    stream.send(&WatchEvent::Started { at: position }).await;
    let changes = vec![change(7, "b"), change(8, "a")];
    stream.send(&WatchEvent::Changes { changes, through: 8 }).await;
    for expected in [change(7, "b"), change(8, "a")] {
        assert_eq!(within(watch.next()).await.unwrap().unwrap(), expected);
    }
    link.close();
    let link = node.accept().await;
    assert_eq!(link.watch().await.0.from, Some(before(9)));
}

#[tokio::test]
async fn a_watch_interrupted_before_any_change_keeps_its_start() {
    let (_ca, _node, client, link) = connected(|builder| builder).await;
    let (mut watch, mut stream) = begun(&client, &link).await;
    stream.send(&failed(ErrorCode::Stopping)).await;
    let (request, mut stream) = link.watch().await;
    assert_eq!(request.from, Some(before(5)));
    stream.send(&WatchEvent::Started { at: before(5) }).await;
    stream.send(&WatchEvent::Changes { changes: vec![change(6, "a")], through: 6 }).await;
    assert_eq!(within(watch.next()).await.unwrap().unwrap(), change(6, "a"));
}

#[tokio::test]
async fn a_compacted_revision_ends_the_watch() {
    let (_ca, _node, client, link) = connected(|builder| builder).await;
    let reject = async {
        let (request, mut stream) = link.watch().await;
        assert_eq!((&request.range.start[..], request.from), (&b"a"[..], Some(WatchPosition::before(3))));
        stream.send(&WatchEvent::Compacted { first: 10 }).await;
    };
    let (watch, ()) = within(async { tokio::join!(client.watch("a", Some(3)), reject) }).await;
    assert_eq!(watch.unwrap_err(), ClientError::Compacted { first: 10 });
    // The same for a running watch.
    let (mut watch, mut stream) = begun(&client, &link).await;
    stream.send(&WatchEvent::Compacted { first: 10 }).await;
    assert_eq!(within(watch.next()).await, Some(Err(ClientError::Compacted { first: 10 })));
    assert_eq!(within(watch.next()).await, None);
}

#[tokio::test]
async fn watch_returns_once_the_node_has_started_it() {
    let (_ca, _node, client, link) = connected(|builder| builder).await;
    let watch = client.watch("", None);
    tokio::pin!(watch);
    let (_, mut stream) = tokio::select! {
        _ = &mut watch => panic!("the node has not started it yet"),
        asked = link.watch() => asked,
    };
    stream.send(&WatchEvent::Started { at: before(5) }).await;
    assert!(within(watch).await.is_ok());
}

#[tokio::test]
async fn the_client_retries_while_a_node_has_too_many_watches() {
    let (_ca, _node, client, link) = connected(|builder| builder.request_timeout(Duration::from_millis(600))).await;
    let crowd = async {
        loop {
            link.watch().await.1.send(&failed(ErrorCode::TooBusy)).await;
        }
    };
    let watch = tokio::select! {
        watch = client.watch("", None) => watch,
        () = crowd => panic!("the client does not stop"),
    };
    assert_eq!(watch.unwrap_err(), ClientError::TooManyWatches { message: "TooBusy".into() });
    // The second attempt finds room.
    let free = async {
        link.watch().await.1.send(&failed(ErrorCode::TooBusy)).await;
        let mut stream = link.watch().await.1;
        stream.send(&WatchEvent::Started { at: before(5) }).await;
        stream
    };
    let (watch, _watcher) = within(async { tokio::join!(client.watch("", None), free) }).await;
    assert!(watch.is_ok());
}

#[tokio::test]
async fn an_invalid_range_fails_at_once() {
    let (_ca, _node, client, link) = connected(|builder| builder).await;
    let reject = async {
        link.watch().await.1.send(&failed(ErrorCode::TooLarge)).await;
    };
    let (watch, ()) = within(async { tokio::join!(client.watch("", None), reject) }).await;
    assert!(matches!(watch, Err(ClientError::TooLarge { .. })), "{watch:?}");
}

#[tokio::test]
async fn a_watch_ends_at_its_node_when_it_is_dropped_or_its_client_is_closed() {
    let (_ca, _node, client, link) = connected(|builder| builder).await;
    let ((dropped, first), (mut kept, second)) = (begun(&client, &link).await, begun(&client, &link).await);
    drop(dropped);
    first.ended().await;
    client.close().await.unwrap();
    second.ended().await;
    assert_eq!(within(kept.next()).await, None);
}

#[tokio::test]
async fn a_watch_moves_to_another_node_when_its_node_is_cut_off() {
    let ca = TestCa::new();
    let nodes = [ca.node(1).leading(), ca.node(2).leading()];
    let client = tokio::spawn(ca.builder(&[&nodes[0], &nodes[1]]).connect());
    // Requests and watches each begin at either node.
    let _link = tokio::select! {
        link = nodes[0].accept() => link,
        link = nodes[1].accept() => link,
    };
    let (client, watches) = (client.await.unwrap().unwrap(), nodes.each_ref().map(FakeNode::watches));
    let watch = tokio::spawn(async move { client.watch("", None).await.unwrap().next().await });
    let ((_, mut stream), other) = tokio::select! {
        start = watches[0].next() => (start, &watches[1]),
        start = watches[1].next() => (start, &watches[0]),
    };
    stream.send(&WatchEvent::Started { at: before(5) }).await;
    stream.send(&failed(ErrorCode::NoLeader)).await;
    let (request, mut stream) = other.next().await;
    assert_eq!(request.from, Some(before(5)));
    stream.send(&WatchEvent::Started { at: before(5) }).await;
    stream.send(&WatchEvent::Changes { changes: vec![change(6, "a")], through: 6 }).await;
    assert_eq!(within(watch).await.unwrap(), Some(Ok(change(6, "a"))));
}

#[tokio::test]
async fn a_quiet_watch_has_the_position_of_the_last_progress() {
    let (_ca, _node, client, link) = connected(|builder| builder).await;
    let (mut watch, mut stream) = begun(&client, &link).await;
    assert_eq!(watch.position(), before(5));
    stream.send(&WatchEvent::Changes { changes: vec![], through: 90 }).await;
    stream.send(&WatchEvent::Changes { changes: vec![change(91, "a")], through: 95 }).await;
    // The change was not returned yet, so it must not be skipped.
    assert!(watch.position().revision <= 91);
    assert_eq!(within(watch.next()).await.unwrap().unwrap(), change(91, "a"));
    assert!(watch.position().revision >= 91);
}

#[tokio::test]
async fn a_position_of_another_cluster_cannot_be_resumed() {
    let (_ca, _node, client, link) = connected(|builder| builder).await;
    let position: WatchPosition = "102@3f2a9c01".parse().unwrap();
    let reject = async {
        let (request, mut stream) = link.watch().await;
        assert_eq!(request.from, Some(position));
        stream.send(&failed(ErrorCode::OtherCluster)).await;
    };
    let resume = client.resume_watch(KeyRange::prefix("a"), position);
    let (watch, ()) = within(async { tokio::join!(resume, reject) }).await;
    assert_eq!(watch.unwrap_err(), ClientError::Incompatible { reason: "OtherCluster".into() });
}

/// The nodes were restored from a backup while the client was disconnected.
#[tokio::test]
async fn a_watch_ends_if_its_cluster_was_replaced() {
    let (_ca, mut node, client, link) = connected(|builder| builder.request_timeout(Duration::from_millis(500))).await;
    let (mut watch, stream) = begun(&client, &link).await;
    drop((link, stream));
    node.cluster = ClusterId(8);
    let greet = async {
        // Dropping a link closes it, perhaps before the client has read the greeting.
        let mut links = Vec::new();
        loop {
            links.push(node.accept().await);
        }
    };
    let ended = tokio::select! {
        ended = within(watch.next()) => ended,
        () = greet => panic!("the client does not stop"),
    };
    assert!(matches!(ended, Some(Err(ClientError::Incompatible { .. }))), "{ended:?}");
}

#[tokio::test]
async fn watches_that_nobody_reads_do_not_delay_a_response() {
    let (_ca, _node, client, mut link) = connected(|builder| builder).await;
    let large = Change { key: Data::from(vec![0; 1 << 20]), ..change(6, "") };
    let large = WatchEvent::Changes { changes: vec![large], through: 6 };
    let mut watches = Vec::new();
    for _ in 0..4 {
        let (watch, mut stream) = begun(&client, &link).await;
        // The watch takes no further event after these changes. Then the node fills the watch's window.
        stream.send(&WatchEvent::Changes { changes: vec![change(5, "a"); 1000], through: 5 }).await;
        stream.send(&large).await;
        watches.push((watch, stream));
    }
    let respond = async {
        let request = link.next().await;
        link.respond(request.id, Response::Got(None)).await;
    };
    assert_eq!(tokio::join!(client.get("k"), respond).0, Ok(None));
}
