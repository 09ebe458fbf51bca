//! Membership changes, their repetition, and their errors.

use kv_api::protocol::MemberAddedReply;
use serde_json::json;

use super::*;

const FOUR: &str = r#"{"id":4,"address":"127.0.0.1:7004","store":"2c"}"#;

fn member(node: u64) -> (NodeId, Member) {
    (
        NodeId(node),
        Member { address: format!("127.0.0.1:700{node}"), store: StoreId(10 * u128::from(node) + 4), priority: 0 },
    )
}

/// Returns node 1 as the leader of a cluster with voters 1 to 3 and these learners.
fn cluster(learners: &[u64]) -> HttpFixture {
    let mut members = Membership::of_voters((1..=3).map(member));
    members.learners = learners.iter().copied().map(NodeId).collect();
    members.members.extend(learners.iter().copied().map(member));
    members.version = 3;
    HttpFixture::among(KvLimits::default(), members)
}

/// Returns the ids of the voters and of the learners.
fn ids_by_role(node: &HttpFixture) -> (Vec<u64>, Vec<u64>) {
    let members = node.log.status().engine.membership;
    let ids = |nodes: &std::collections::BTreeSet<NodeId>| nodes.iter().map(|node| node.0).collect();
    (ids(&members.voters), ids(&members.learners))
}

fn changes(node: &HttpFixture) -> usize {
    node.log.changes.lock().len()
}

#[tokio::test]
async fn only_the_leader_knows_the_progress_of_the_others() {
    let node = cluster(&[4]);
    node.change_status(|status| {
        status.engine.progress = [(2, 118), (3, 121), (4, 20)].map(|(id, at)| (NodeId(id), LogIndex(at))).into();
        (status.engine.commit_index, status.engine.last_index) = (LogIndex(120), LogIndex(121));
    });
    let reply = node.get("/v1/members").await.ok().json();
    let progress =
        |id: usize| (reply["members"][id - 1]["matched_index"].clone(), reply["members"][id - 1]["behind"].clone());
    assert_eq!(progress(1), (json!(121), json!(0)));
    assert_eq!(progress(2), (json!(118), json!(2)));
    assert_eq!(progress(3), (json!(121), json!(0)));
    assert_eq!(progress(4), (json!(20), json!(100)));
    assert_eq!((&reply["version"], &reply["changing"], &reply["leader_id"]), (&json!(3), &json!(false), &json!(1)));
    assert_eq!(reply["cluster_id"], "000000000000000000000000000000c1");
    let four = json!({
        "id": 4, "address": "127.0.0.1:7004", "store": "0000000000000000000000000000002c", "voter": false,
        "outgoing": false, "priority": 0, "matched_index": 20, "behind": 100,
    });
    assert_eq!(reply["members"][3], four);
    node.change_status(|status| {
        (status.engine.role, status.engine.leader) = (Role::Follower, Some(NodeId(2)));
        status.engine.progress.clear();
    });
    let reply = node.get("/v1/members").await.ok().json();
    assert_eq!(reply["members"][0]["matched_index"], 121);
    assert_eq!((&reply["members"][1]["matched_index"], &reply["members"][1]["behind"]), (&json!(null), &json!(null)));
}

#[tokio::test]
async fn a_voter_that_is_being_removed_is_outgoing() {
    let node = cluster(&[]);
    node.change_status(|status| {
        let mut members = Membership::clone(&status.engine.membership);
        members.outgoing = members.voters.clone();
        members.voters.remove(&NodeId(3));
        (status.engine.membership, status.engine.is_changing) = (Arc::new(members), true);
    });
    let reply = node.get("/v1/members").await.ok().json();
    assert_eq!(reply["changing"], true);
    let of = |id: usize| (reply["members"][id - 1]["voter"].clone(), reply["members"][id - 1]["outgoing"].clone());
    assert_eq!((of(2), of(3)), ((json!(true), json!(false)), (json!(false), json!(true))));
    node.post("/v1/members?timeout_ms=20", FOUR).await.is_error(409, ErrorCode::ChangePending);
    assert_eq!(changes(&node), 0);
}

#[tokio::test(start_paused = true)]
async fn a_linearizable_list_of_the_members_waits_until_no_change_is_in_progress() {
    const PATH: &str = "/v1/members?consistency=linearizable";
    let node = cluster(&[]);
    assert_eq!(node.get(PATH).await.ok().json()["version"], 3);
    node.get("/v1/members?consistency=lease").await.is_error(400, ErrorCode::BadInput);
    node.change_status(|status| status.engine.is_changing = true);
    node.get(PATH).await.is_error(409, ErrorCode::ChangePending);
}

#[tokio::test]
async fn a_node_is_added_as_a_learner_promoted_and_removed() {
    let node = cluster(&[]);
    let learner = r#"{"id":4,"address":"127.0.0.1:7004","store":"2c","learner":true,"engine":"raft"}"#;
    node.post("/v1/members", learner).await.ok();
    assert_eq!(ids_by_role(&node), (vec![1, 2, 3], vec![4]));
    node.post("/v1/members", r#"{"id":4}"#).await.ok();
    assert_eq!(ids_by_role(&node), (vec![1, 2, 3, 4], vec![]));
    let reply = node.delete("/v1/members/4").await.ok();
    assert_eq!(reply.json(), node.get("/v1/members").await.ok().json());
    assert_eq!((ids_by_role(&node), &reply.json()["version"]), ((vec![1, 2, 3], vec![]), &json!(6)));
    node.delete("/v1/members/4").await.is_error(404, ErrorCode::NotFound);
}

#[tokio::test]
async fn a_learner_that_gets_another_address_stays_a_learner() {
    let node = cluster(&[4]);
    let moved = r#"{"id":4,"address":"127.0.0.1:9004"}"#;
    let reply = node.post("/v1/members", moved).await.ok().json();
    assert_eq!((&reply["members"][3]["address"], ids_by_role(&node).1), (&json!("127.0.0.1:9004"), vec![4]));
    node.post("/v1/members", r#"{"id":4}"#).await.ok();
    assert_eq!(ids_by_role(&node), (vec![1, 2, 3, 4], vec![]));
}

#[tokio::test]
async fn the_response_to_an_added_member_contains_the_founders() {
    let node = cluster(&[]);
    let reply: MemberAddedReply = serde_json::from_slice(&node.post("/v1/members", FOUR).await.ok().body).unwrap();
    assert_eq!((reply.founders.len(), reply.founders[0].id), (1, 1), "the founders, not the present members");
    assert_eq!(reply.founders[0].store, StoreId(7).to_string());
    assert_eq!((reply.restored_from, reply.members.members.len()), (None, 4));
}

#[tokio::test]
async fn a_founder_that_joins_stays_a_voter_and_needs_no_change() {
    let founders = cluster(&[]).post("/v1/members", FOUR).await.ok().json()["founders"].clone();
    let (address, store) = (&founders[0]["address"], &founders[0]["store"]);
    let (id, mut founder) = member(1);
    (founder.address, founder.store) = (address.as_str().unwrap().to_owned(), StoreId(7));
    let node = HttpFixture::among(KvLimits::default(), Membership::of_voters([(id, founder), member(2)]));
    let engine = node.get("/v1/engine").await.ok().json()["first_engine"].clone();
    let join = json!({"id": 1, "address": address, "store": store, "learner": true, "engine": engine});
    assert_eq!(node.post("/v1/members", join.to_string()).await.ok().json()["founders"], founders);
    assert_eq!((ids_by_role(&node), changes(&node)), ((vec![1, 2], vec![]), 0));
}

#[tokio::test]
async fn a_repeated_request_changes_nothing_and_gets_the_same_response() {
    let node = cluster(&[]);
    let first = node.post("/v1/members", FOUR).await.ok().json();
    for again in [FOUR, r#"{"id":4}"#, r#"{"id":4,"expect_version":3}"#, r#"{"id":4,"replaces":9}"#] {
        assert_eq!(node.post("/v1/members", again).await.ok().json(), first, "{again}");
    }
    assert_eq!(changes(&node), 1);
}

#[tokio::test]
async fn a_request_waits_until_the_current_change_is_complete() {
    let node = cluster(&[4]);
    let learner = r#"{"id":4,"learner":true}"#;
    node.change_status(|status| status.engine.is_changing = true);
    node.post("/v1/members?timeout_ms=20", learner).await.is_error(409, ErrorCode::ChangePending);
    // A pending removal could still be overwritten, and a client that gets a 404 may delete the data directory.
    node.delete("/v1/members/9?timeout_ms=20").await.is_error(409, ErrorCode::ChangePending);
    let settles = async {
        tokio::task::yield_now().await;
        node.change_status(|status| status.engine.is_changing = false);
    };
    let (gone, ()) = tokio::join!(node.delete("/v1/members/9"), settles);
    gone.is_error(404, ErrorCode::NotFound);
    node.post("/v1/members", learner).await.ok();
    assert_eq!(changes(&node), 0);
}

#[tokio::test]
async fn a_member_whose_removal_was_overwritten_is_removed_again() {
    let node = cluster(&[4]);
    let with_four = node.log.status().engine.membership;
    node.change_status(|status| {
        let mut members = Membership::clone(&with_four);
        members.learners.clear();
        members.members.remove(&NodeId(4));
        (status.engine.membership, status.engine.is_changing) = (Arc::new(members), true);
    });
    let overwritten = async {
        tokio::task::yield_now().await;
        node.change_status(|status| (status.engine.membership, status.engine.is_changing) = (with_four, false));
    };
    let (removed, ()) = tokio::join!(node.delete("/v1/members/4"), overwritten);
    removed.ok();
    assert_eq!((changes(&node), ids_by_role(&node)), (1, (vec![1, 2, 3], vec![])));
}

#[tokio::test]
async fn one_change_can_replace_a_member() {
    let node = cluster(&[]);
    let replacing = r#"{"id":4,"address":"127.0.0.1:7004","store":"2c","replaces":2}"#;
    node.post("/v1/members", replacing).await.ok();
    assert_eq!(ids_by_role(&node), (vec![1, 3, 4], vec![]));
    assert_eq!(changes(&node), 1);
    node.post("/v1/members", replacing).await.ok();
    assert_eq!(changes(&node), 1, "no second change");
    let not_replacing = r#"{"id":5,"address":"127.0.0.1:7005","store":"36","replaces":2}"#;
    node.post("/v1/members", not_replacing).await.is_error(404, ErrorCode::NotFound);
    node.post("/v1/members", r#"{"id":3,"replaces":3}"#).await.is_error(400, ErrorCode::BadInput);
}

#[tokio::test]
async fn a_learner_that_replaces_a_voter_is_promoted_even_with_a_priority_or_a_new_address() {
    for more in [r#""priority":5"#, r#""address":"127.0.0.1:9004""#] {
        let node = cluster(&[]);
        node.post("/v1/members", r#"{"id":4,"address":"127.0.0.1:7004","store":"2c","learner":true}"#).await.ok();
        node.post("/v1/members", format!(r#"{{"id":4,"replaces":2,{more}}}"#)).await.ok();
        assert_eq!(ids_by_role(&node), (vec![1, 3, 4], vec![]), "{more}");
    }
}

#[tokio::test]
async fn a_priority_changes_no_role_and_stays_when_the_member_moves() {
    let node = cluster(&[]);
    node.post("/v1/members", r#"{"id":4,"address":"127.0.0.1:7004","store":"2c","learner":true}"#).await.ok();
    for request in [r#"{"id":2,"priority":9}"#, r#"{"id":4,"priority":3}"#, r#"{"id":2,"address":"127.0.0.1:9002"}"#] {
        node.post("/v1/members", request).await.ok();
    }
    assert_eq!(ids_by_role(&node), (vec![1, 2, 3], vec![4]));
    let reply = node.get("/v1/members").await.ok().json();
    assert_eq!(json!([reply["members"][1]["priority"], reply["members"][3]["priority"]]), json!([9, 3]));
    node.post("/v1/members", r#"{"id":2,"priority":256}"#).await.is_error(400, ErrorCode::BadInput);
}

#[tokio::test]
async fn the_retry_of_a_move_does_not_promote_a_learner() {
    let node = cluster(&[]);
    node.post("/v1/members", r#"{"id":4,"address":"127.0.0.1:7004","store":"2c","learner":true}"#).await.ok();
    for _ in 0..2 {
        node.post("/v1/members", r#"{"id":4,"address":"127.0.0.1:9004"}"#).await.ok();
        assert_eq!(ids_by_role(&node), (vec![1, 2, 3], vec![4]));
    }
}

#[tokio::test]
async fn a_member_with_a_new_address_keeps_its_vote_and_store() {
    let node = cluster(&[]);
    node.post("/v1/members", r#"{"id":2,"address":"127.0.0.1:9002"}"#).await.ok();
    let members = node.log.status().engine.membership;
    assert_eq!(
        members.members[&NodeId(2)],
        Member { address: "127.0.0.1:9002".into(), store: member(2).1.store, priority: 0 }
    );
    assert_eq!(ids_by_role(&node), (vec![1, 2, 3], vec![]));
}

#[tokio::test]
async fn a_voter_can_be_demoted_unless_it_is_the_last() {
    let node = cluster(&[]);
    node.post("/v1/members", r#"{"id":2,"learner":true}"#).await.ok();
    assert_eq!(ids_by_role(&node), (vec![1, 3], vec![2]));
    let alone = HttpFixture::new();
    alone.delete("/v1/members/1").await.is_error(400, ErrorCode::BadInput);
    let error = alone.post("/v1/members", r#"{"id":1,"learner":true}"#).await.is_error(400, ErrorCode::BadInput);
    assert!(error.message.contains("last voter"), "{error:?}");
    assert_eq!(changes(&alone), 0);
}

/// Adds the node with another store id.
async fn with_another_disk(node: &HttpFixture, id: u64) -> Response {
    let other = json!({"id": id, "address": "127.0.0.1:7009", "store": "ff", "learner": true});
    node.post("/v1/members", other.to_string()).await
}

#[tokio::test]
async fn a_learner_that_never_voted_may_return_with_another_disk_after_its_removal() {
    let node = cluster(&[4]);
    let error = with_another_disk(&node, 4).await.is_error(409, ErrorCode::IdInUse);
    assert!(error.message.contains("DELETE /v1/members/4") && error.message.contains("is a learner"), "{error:?}");
    node.delete("/v1/members/4").await.ok();
    with_another_disk(&node, 4).await.ok();
    assert_eq!(node.log.status().engine.membership.members[&NodeId(4)].store, StoreId(0xff));
}

#[tokio::test]
async fn an_id_that_has_voted_is_bound_to_its_disk() {
    let node = cluster(&[4]);
    node.post("/v1/members", r#"{"id":4}"#).await.ok();
    node.post("/v1/members", r#"{"id":4,"learner":true}"#).await.ok();
    for id in [2, 4] {
        for _ in ["while it is a member", "and when it is none"] {
            let error = with_another_disk(&node, id).await.is_error(409, ErrorCode::IdInUse);
            for words in [format!("{:032x}", 10 * id + 4), format!("DELETE /v1/members/{id}"), "never used".into()] {
                assert!(error.message.contains(&words), "{words}: {error:?}");
            }
            node.delete(&format!("/v1/members/{id}")).await;
        }
        let same = json!({"id": id, "address": "127.0.0.1:7009", "store": format!("{:x}", 10 * id + 4)});
        node.post("/v1/members", same.to_string()).await.ok();
        node.delete(&format!("/v1/members/{id}")).await.ok();
    }
}

#[tokio::test]
async fn a_change_that_expects_another_version_is_rejected() {
    let node = cluster(&[]);
    let meant_for =
        |version: u64| json!({"id": 4, "address": "127.0.0.1:7004", "store": "2c", "expect_version": version});
    let error = node.post("/v1/members", meant_for(2).to_string()).await.is_error(412, ErrorCode::MembersChanged);
    assert!(error.message.contains("version 2") && error.message.contains('3'), "{error:?}");
    assert_eq!(changes(&node), 0);
    node.post("/v1/members", meant_for(3).to_string()).await.ok();
    node.next_fails_at_the_change(Rejection::MembershipChanged { expected: 4, current: 5 });
    node.delete("/v1/members/2").await.is_error(412, ErrorCode::MembersChanged);
}

#[tokio::test]
async fn invalid_member_requests_are_rejected() {
    let node = cluster(&[]);
    for (body, hint) in [
        ("", "invalid member"),
        ("{}", "id"),
        (r#"{"id":0}"#, "from 1 on"),
        (r#"{"id":"four"}"#, "invalid member"),
        (r#"{"id":4,"lerner":true}"#, "lerner"),
        (r#"{"id":4}"#, "--join"),
        (r#"{"id":4,"address":"127.0.0.1:7004"}"#, "store"),
        (r#"{"id":4,"store":"2c"}"#, "address"),
        (r#"{"id":4,"address":"127.0.0.1:7004","store":"0"}"#, "hexadecimal"),
        (r#"{"id":4,"address":"127.0.0.1:7004","store":"+2c"}"#, "hexadecimal"),
        (r#"{"id":4,"address":"127.0.0.1:7004","store":"100000000000000000000000000000000"}"#, "hexadecimal"),
        (r#"{"id":4,"address":"nowhere","store":"2c"}"#, "host:port"),
        (r#"{"id":4,"address":"127.0.0.1:7002","store":"2c"}"#, "same address"),
        (r#"{"id":4,"address":"127.0.0.1:7004","store":"2c","replaces":0}"#, "from 1 on"),
        (r#"{"id":4,"address":"127.0.0.1:7004","store":"2c","engine":"paxos"}"#, "--engine raft"),
    ] {
        let error = node.post("/v1/members", body).await.is_error(400, ErrorCode::BadInput);
        assert!(error.message.contains(hint), "{body}: {error:?}");
    }
    assert_eq!(changes(&node), 0);
}

#[tokio::test]
async fn invalid_member_requests_are_rejected_without_a_read_barrier() {
    let node = cluster(&[]);
    for body in [
        r#"{"id":0}"#,
        r#"{"id":4,"address":"127.0.0.1:7004","store":"here"}"#,
        r#"{"id":4,"address":"nowhere","store":"2c"}"#,
        r#"{"id":4,"replaces":0}"#,
        r#"{"id":4,"replaces":4}"#,
        r#"{"id":4,"engine":"paxos"}"#,
    ] {
        node.next_fails(Rejection::NoLeader);
        node.post("/v1/members", body).await.is_error(400, ErrorCode::BadInput);
    }
    assert_eq!(node.log.barriers.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn each_rejection_of_the_log_has_its_code() {
    let (lags, moved) = (
        Rejection::LearnerLags { node: NodeId(4), behind: 5000 },
        Rejection::MembershipChanged { expected: 3, current: 4 },
    );
    let rejections = [
        (Rejection::ChangePending, 409, ErrorCode::ChangePending),
        (lags, 409, ErrorCode::LearnerLags),
        (moved, 412, ErrorCode::MembersChanged),
        (Rejection::NoLiveMajority { voters: 2, responding: 1 }, 409, ErrorCode::NoLiveMajority),
        (Rejection::InvalidMembership { reason: "no".into() }, 400, ErrorCode::BadInput),
        (Rejection::NoLeader, 503, ErrorCode::NoLeader),
        (Rejection::NotReady, 503, ErrorCode::NoLeader),
        (Rejection::NoQuorum { waited_ms: 5 }, 503, ErrorCode::NoQuorum),
        (Rejection::Busy, 429, ErrorCode::TooBusy),
    ];
    for (rejection, status, code) in rejections {
        let node = cluster(&[]);
        node.next_fails_at_the_change(rejection.clone());
        node.post("/v1/members", FOUR).await.is_error(status, code);
        node.next_fails_at_the_change(rejection);
        node.delete("/v1/members/2").await.is_error(status, code);
    }
    let node = cluster(&[]);
    node.next_fails_at_the_change(RequestError::Unknown { waited_ms: 5 });
    node.post("/v1/members", FOUR).await.is_error(504, ErrorCode::UnknownOutcome);
}

#[tokio::test]
async fn without_a_read_barrier_nothing_is_changed() {
    let node = cluster(&[]);
    for error in [RequestError::from(Rejection::NoLeader), RequestError::Unknown { waited_ms: 5 }] {
        node.next_fails(error);
        let response = node.post("/v1/members", FOUR).await;
        assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE, "{response:?}");
    }
    assert_eq!(changes(&node), 0);
}

#[tokio::test]
async fn a_change_takes_the_requests_timeout_up_to_a_limit() {
    let node = cluster(&[]);
    node.post("/v1/members", FOUR).await.ok();
    node.delete("/v1/members/4?timeout_ms=60000").await.ok();
    node.post("/v1/members?timeout_ms=86400000", FOUR).await.ok();
    let changes = node.log.changes.lock();
    let asked: Vec<Duration> = changes.iter().map(|(_, timeout)| *timeout).collect();
    let most = [5, 60, 600].map(Duration::from_secs);
    for (asked, most) in asked.iter().zip(most) {
        assert!(*asked <= most && *asked + Duration::from_secs(4) > most, "{asked:?} of {most:?}");
    }
}
