//! The outcomes that a caller sees for whatever the nodes do.

use std::time::Duration;

use consensus_api::ClusterId;
use kv_api::{Reply, SessionTag};
use kv_client::protocol::ErrorCode;
use kv_client::wire::{Failure, Request, Response, SESSION_NUMBERS_MAX, ServerMessage};
use kv_client::{ClientError, Expect, Written};
use tokio::io::AsyncReadExt;

use super::node::{TestCa, connected, within, write};

fn tag(request: &Request) -> SessionTag {
    match request {
        Request::Write(kv_api::Request { session: Some(tag), .. }) => *tag,
        other => panic!("no write in a session: {other:?}"),
    }
}

fn written(version: u64) -> Response {
    Response::Reply(Reply::Written { version, revision: version })
}

fn failed(code: ErrorCode) -> Response {
    Response::Failed(Failure { code, message: format!("{code:?}") })
}

#[tokio::test]
async fn a_write_with_a_lost_reply_is_repeated_under_the_same_number() {
    let (_ca, node, client, mut link) = connected(|builder| builder).await;
    let append = tokio::spawn(async move { client.append("k", "s").await });
    let first = tag(&link.next_after_session().await.request);
    link.close();
    let mut link = node.accept().await;
    let again = link.next_after_session().await;
    assert_eq!(tag(&again.request), first);
    // The node repeats its first reply.
    link.respond(again.id, written(1)).await;
    assert_eq!(within(append).await.unwrap(), Ok(Written { version: 1, revision: 1 }));
}

#[tokio::test]
async fn an_outstanding_write_is_unknown_and_a_rejected_one_is_not_applied() {
    let (_ca, _node, client, mut link) = connected(|builder| builder.request_timeout(Duration::from_millis(400))).await;
    let put = client.put("k", "v");
    let silence = async {
        link.next_after_session().await;
    };
    let (outcome, ()) = tokio::join!(put, silence);
    assert!(matches!(outcome, Err(ClientError::Unknown { .. })), "{outcome:?}");
    let put = client.put("k", "v");
    let rejections = async {
        loop {
            let request = link.next_after_session().await;
            link.respond(request.id, failed(ErrorCode::TooBusy)).await;
        }
    };
    let outcome = tokio::select! {
        outcome = put => outcome,
        () = rejections => panic!("the client does not stop"),
    };
    assert!(matches!(outcome, Err(ClientError::NotApplied { .. })), "{outcome:?}");
}

#[tokio::test]
async fn a_mismatch_is_an_error_and_a_reply_of_the_wrong_kind_is_unknown() {
    let (_ca, _node, client, mut link) = connected(|builder| builder).await;
    let respond = async |link: &mut super::node::ClientLink, response| {
        let request = link.next_after_session().await;
        link.respond(request.id, response).await;
    };
    let mismatch = Response::Reply(Reply::Mismatch { version: 3, mod_revision: 9 });
    let (outcome, ()) = tokio::join!(client.put_if_version("k", "v", 2), respond(&mut link, mismatch));
    assert_eq!(outcome, Err(ClientError::VersionMismatch { version: 3, mod_revision: 9 }));
    let (outcome, ()) = tokio::join!(client.put("k", "v"), respond(&mut link, Response::Got(None)));
    assert!(matches!(outcome, Err(ClientError::Unknown { .. })), "{outcome:?}");
}

#[tokio::test]
async fn a_cancelled_request_frees_its_place_in_the_window() {
    let (_ca, _node, client, mut link) = connected(|builder| builder.window(1)).await;
    let first = {
        let client = client.clone();
        tokio::spawn(async move { client.put("k", "1").await })
    };
    let sent = link.next_after_session().await;
    first.abort();
    assert!(first.await.unwrap_err().is_cancelled());
    // The only place is free once the response has arrived.
    link.respond(sent.id, written(1)).await;
    let response = async {
        let second = link.next_after_session().await;
        assert_eq!((tag(&second.request).number, tag(&second.request).acked_below), (2, 2));
        link.respond(second.id, written(2)).await;
    };
    let (outcome, ()) = within(async { tokio::join!(client.put("k", "2"), response) }).await;
    assert_eq!(outcome.unwrap().version, 2);
}

#[tokio::test]
async fn responses_may_arrive_in_any_order() {
    let (_ca, _node, client, mut link) = connected(|builder| builder).await;
    let puts = (1..=10_u64).map(|number| {
        let client = client.clone();
        async move { client.put("k", number.to_string()).await.unwrap().version }
    });
    let response = async {
        let mut asked = Vec::new();
        for _ in 0..10 {
            asked.push(link.next_after_session().await);
        }
        for request in asked.into_iter().rev() {
            let number = tag(&request.request).number;
            link.respond(request.id, written(number)).await;
        }
    };
    let (versions, ()) = within(async { tokio::join!(futures_util::future::join_all(puts), response) }).await;
    assert_eq!(versions, (1..=10).collect::<Vec<_>>(), "numbers are in the order of the requests");
}

#[tokio::test]
async fn the_client_connects_to_the_leader() {
    let ca = TestCa::new();
    let (leader, mut follower) = (ca.node(2).leading(), ca.node(1));
    follower.leader = leader.as_leader();
    let (client, _link) = tokio::join!(ca.builder(&[&follower]).connect(), follower.accept());
    let client = client.unwrap();
    let mut link = leader.accept().await;
    let response = async {
        let request = link.next_after_session().await;
        link.respond(request.id, written(1)).await;
        link
    };
    // The follower may have received the first request. It does not respond, so the request is sent again.
    let (outcome, mut link) = within(async { tokio::join!(client.put("k", "v"), response) }).await;
    assert!(outcome.is_ok());
    // The leader changes.
    let third = ca.node(3).leading();
    link.send(&ServerMessage::Leader(third.as_leader())).await;
    third.accept().await;
}

#[tokio::test]
async fn the_client_learns_the_members_from_a_node_without_a_leader() {
    let ca = TestCa::new();
    let (mut removed, member) = (ca.node(1), ca.node(2).leading());
    removed.members = vec![member.address.to_string()];
    let (client, link) = tokio::join!(ca.builder(&[&removed]).connect(), removed.accept());
    let _client = client.unwrap();
    drop((link, removed));
    member.accept().await;
}

#[tokio::test]
async fn a_session_that_expired_with_ephemeral_keys_is_reported_and_replaced() {
    let (_ca, _node, client, mut link) = connected(|builder| builder).await;
    let expire = async {
        let request = link.next_after_session().await;
        link.respond(request.id, Response::Reply(Reply::SessionExpired)).await;
        tag(&request.request).session
    };
    let lock = client.put_ephemeral("lock", "mine", Expect::Any);
    let (outcome, first) = within(async { tokio::join!(lock, expire) }).await;
    assert_eq!(outcome, Err(ClientError::SessionExpired));
    within(client.session_ended(first)).await;
    let response = async {
        let request = link.next_after_session().await;
        link.respond(request.id, written(1)).await;
        tag(&request.request).session
    };
    let (outcome, second) = within(async { tokio::join!(client.put("k", "v"), response) }).await;
    assert!(outcome.is_ok());
    assert_ne!(first, second);
    assert_eq!(client.session_id(), Some(second));
}

#[tokio::test]
async fn garbage_closes_the_connection_but_the_request_is_retried() {
    let (_ca, node, client, mut link) = connected(|builder| builder).await;
    let put = tokio::spawn(async move { client.put("k", "v").await });
    link.next_after_session().await;
    link.send_bytes(vec![0xa5; 4096]).await;
    let mut link = node.accept().await;
    let again = link.next_after_session().await;
    link.respond(again.id, written(1)).await;
    assert!(within(put).await.unwrap().is_ok());
}

#[tokio::test]
async fn another_protocol_version_is_reported() {
    let ca = TestCa::new();
    let node = ca.node(1);
    let serve = async {
        let (mut stream, _) = node.accept_raw().await;
        let mut bytes = node.welcome();
        bytes[2] = 99;
        write(&mut stream, &bytes).await;
        stream.read_u8().await.unwrap_err();
    };
    let (outcome, ()) = within(async { tokio::join!(ca.builder(&[&node]).connect(), serve) }).await;
    let error = outcome.unwrap_err();
    assert!(matches!(&error, ClientError::Incompatible { reason } if reason.contains("99")), "{error}");
}

#[tokio::test]
async fn a_node_of_another_cluster_is_not_used() {
    let ca = TestCa::new();
    let (one, mut other) = (ca.node(1).leading(), ca.node(2).leading());
    other.cluster = ClusterId(8);
    let (client, link) = tokio::join!(ca.builder(&[&one]).connect(), one.accept());
    let client = client.unwrap();
    let mut link = link;
    link.send(&ServerMessage::Leader(other.as_leader())).await;
    let (mut stream, said) = other.accept_raw().await;
    assert_eq!(said.cluster, Some(super::node::CLUSTER));
    write(&mut stream, &other.welcome()).await;
    within(stream.read_u8()).await.unwrap_err();
    // The first connection still works.
    let response = async {
        let request = link.next_after_session().await;
        link.respond(request.id, written(1)).await;
    };
    let (outcome, ()) = within(async { tokio::join!(client.put("k", "v"), response) }).await;
    assert!(outcome.is_ok());
}

#[tokio::test]
async fn only_certificates_of_the_clients_cluster_are_accepted() {
    let ca = TestCa::new();
    for name in ["node-1.other.quorate", "client-ada.orders.quorate", "example.org"] {
        let node = ca.node_named(1, name);
        let builder = ca.builder(&[&node]).request_timeout(Duration::from_millis(300));
        // The handshake fails, but the node has to take part.
        let rejected = async {
            loop {
                let _ = node.try_accept().await;
            }
        };
        let outcome = tokio::select! {
            outcome = builder.connect() => outcome,
            () = rejected => panic!("the client does not stop"),
        };
        assert!(matches!(outcome, Err(ClientError::Unreachable { .. })), "{name}: {outcome:?}");
        let text = outcome.unwrap_err().to_string();
        assert!(!text.contains("Error("), "a debug dump: {text}");
    }
    let strangers = TestCa::new();
    let node = strangers.node(1);
    let builder = ca.builder(&[&node]).request_timeout(Duration::from_millis(300));
    let outcome = tokio::select! {
        outcome = builder.connect() => outcome,
        () = async { loop { let _ = node.try_accept().await; } } => panic!("the client does not stop"),
    };
    assert!(matches!(outcome, Err(ClientError::Unreachable { .. })), "{outcome:?}");
}

#[tokio::test]
async fn invalid_settings_and_missing_certificates_are_reported() {
    let ca = TestCa::new();
    let node = ca.node(1);
    let settings = [
        ca.builder(&[]),
        ca.builder(&[&node]).endpoints(["localhost"]),
        ca.builder(&[&node]).window(0),
        ca.builder(&[&node]).session_ttl(Duration::from_millis(10)),
    ];
    for builder in settings {
        let error = builder.connect().await.unwrap_err();
        assert!(matches!(error, ClientError::Settings { .. }), "{error}");
    }
    std::fs::remove_file(ca.path().join("client.key")).unwrap();
    let error = ca.builder(&[&node]).connect().await.unwrap_err().to_string();
    assert!(error.contains("client.key"), "{error}");
}

#[tokio::test]
async fn an_outstanding_write_blocks_only_numbers_beyond_the_sessions_limit() {
    const WRITES: u64 = 10_000;
    let (_ca, _node, client, mut link) = connected(|builder| builder.window(WRITES as usize)).await;
    let puts = (0..WRITES).map(|_| {
        let client = client.clone();
        async move { client.put("k", "v").await }
    });
    let serve = async {
        let mut first = None;
        let (mut responded, mut is_lost) = (0, false);
        while responded < WRITES {
            let request = link.next_after_session().await;
            let SessionTag { number, acked_below, .. } = tag(&request.request);
            assert!(number < acked_below + SESSION_NUMBERS_MAX, "a full session would reject {number}");
            if number == 1 && !is_lost {
                is_lost = true;
                link.respond(request.id, failed(ErrorCode::UnknownOutcome)).await;
            } else if number == 1 {
                first = Some(request.id);
            } else {
                link.respond(request.id, written(number)).await;
                responded += 1;
            }
            // The others are answered until the session has no more numbers.
            if responded == SESSION_NUMBERS_MAX - 1 && first.is_none() {
                let request = link.next_after_session().await;
                assert_eq!(tag(&request.request).number, 1);
                first = Some(request.id);
            }
            if responded == SESSION_NUMBERS_MAX - 1
                && let Some(id) = first.take()
            {
                link.respond(id, written(1)).await;
                responded += 1;
            }
        }
    };
    let (outcomes, ()) = within(async { tokio::join!(futures_util::future::join_all(puts), serve) }).await;
    assert!(outcomes.iter().all(Result::is_ok));
}

#[tokio::test]
async fn the_client_does_not_cycle_quickly_through_nodes_without_a_quorum() {
    let ca = TestCa::new();
    let (one, two) = (ca.node(1), ca.node(2));
    let builder = ca.builder(&[&one, &two]).request_timeout(Duration::from_millis(2500));
    let connections = std::cell::Cell::new(0);
    // Neither node has a quorum.
    let serve = async |node: &super::node::FakeNode| {
        loop {
            let mut link = node.accept().await;
            connections.set(connections.get() + 1);
            while let Some(request) = link.next_or_closed().await {
                link.respond(request.id, failed(ErrorCode::NoQuorum)).await;
            }
        }
    };
    let put = async { builder.connect().await.unwrap().put("k", "v").await };
    let outcome = tokio::select! {
        outcome = put => outcome,
        () = async { tokio::join!(serve(&one), serve(&two)); } => panic!("the client does not stop"),
    };
    assert!(matches!(outcome, Err(ClientError::NotApplied { .. })), "{outcome:?}");
    // The delays between switches are at least 1/8, 1/4, 1/2 and 1 s.
    assert!(connections.get() <= 6, "{} connections", connections.get());
}
