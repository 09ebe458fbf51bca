//! Redirects to the leader.

use super::*;

/// Returns a follower that knows this leader.
fn follower(leader: Option<u64>) -> HttpFixture {
    let node = HttpFixture::new();
    node.change_status(|status| {
        status.engine.role = Role::Follower;
        status.engine.leader = leader.map(NodeId);
    });
    node
}

const ALL: [(Method, &str); 12] = [
    (Method::GET, "/v1/kv/a%20b?redirect=1"),
    (Method::PUT, "/v1/kv/k?expect_version=0&redirect=1"),
    (Method::POST, "/v1/kv/k/append?redirect=1"),
    (Method::DELETE, "/v1/kv/k?redirect=1"),
    (Method::GET, "/v1/kv?prefix=a&redirect=1"),
    (Method::POST, "/v1/txn?redirect=1"),
    (Method::POST, "/v1/sessions?redirect=1"),
    (Method::DELETE, "/v1/sessions/000102030405060708090a0b0c0d0e0f?redirect=1"),
    (Method::GET, "/v1/members?redirect=1"),
    (Method::POST, "/v1/members?timeout_ms=9&redirect=1"),
    (Method::DELETE, "/v1/members/2?redirect=1"),
    (Method::POST, "/v1/leader/transfer?redirect=1"),
];

#[tokio::test]
async fn a_follower_redirects_without_running_the_request() {
    let node = follower(Some(2));
    for (method, path) in ALL {
        let response = node.ask(method, path, "{}").await;
        assert_eq!(response.is_error(307, ErrorCode::NotLeader).leader, Some(2));
        assert_eq!(response.header("location"), format!("http://two.example:8002{path}"));
    }
    assert_eq!(node.log.status().applied_index, LogIndex::ZERO);
    assert_eq!(node.log.barriers.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn without_the_leaders_address_a_redirect_is_a_503() {
    for (leader, hint) in [(Some(3), "remove redirect=1"), (None, "no leader")] {
        let node = follower(leader);
        for (method, path) in ALL {
            let error = node.ask(method, path, "{}").await.is_error(503, ErrorCode::NoLeader);
            assert_eq!(error.leader, leader);
            assert!(error.message.contains(hint), "{error:?}");
        }
    }
}

#[tokio::test]
async fn the_leader_never_redirects_and_a_follower_only_on_request() {
    HttpFixture::new().put("/v1/kv/k?redirect=1", "v").await.ok();
    let node = follower(Some(2));
    node.put("/v1/kv/k?redirect=0", "v").await.ok();
    node.put("/v1/kv/k", "v").await.ok();
}

#[tokio::test]
async fn an_invalid_address_from_a_peer_is_not_used() {
    for address in ["", "no-port", "user@host:1", "host:1/path", "host:1\r\nx: y", "a b:1"] {
        let node = HttpFixture::among(KvLimits::default(), Membership::default());
        node.log.http_addresses.lock().insert(NodeId(2), address.to_owned());
        node.change_status(|status| (status.engine.role, status.engine.leader) = (Role::Follower, Some(NodeId(2))));
        node.get("/v1/kv/k?redirect=1").await.is_error(503, ErrorCode::NoLeader);
    }
}
