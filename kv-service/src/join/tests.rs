//! The request of a node that joins, and how it handles replies and errors.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use kv_client::protocol::MembersReply;

use super::*;

fn founder(id: u64, store: u128) -> FounderReply {
    FounderReply { id, address: format!("127.0.0.1:{id}"), store: StoreId(store).to_string() }
}

/// Returns the reply of a cluster with these founders.
fn respond(founders: &[FounderReply], restored_from: Option<u128>) -> MemberAddedReply {
    let members = founders.iter().map(|founder| {
        let store = StoreId(u128::from_str_radix(&founder.store, 16).unwrap());
        (NodeId(founder.id), Member { address: founder.address.clone(), store, priority: 0 })
    });
    let cluster = InitialCluster::new(members, restored_from.map(SnapshotId)).cluster_id();
    MemberAddedReply {
        members: MembersReply {
            removed: Vec::new(),
            version: 7,
            changing: false,
            leader_id: Some(1),
            cluster_id: cluster.to_string(),
            members: vec![],
        },
        founders: founders.to_vec(),
        restored_from: restored_from.map(|id| format!("{id:032x}")),
        write_quorum: None,
        engine_options: Vec::new(),
    }
}

fn paxos_cluster(reply: &MemberAddedReply) -> Result<InitialCluster, String> {
    initial_cluster(reply, EngineName::new("paxos"))
}

fn api(code: ErrorCode) -> HttpError {
    HttpError::Api { status: code.status(), code, message: "m".into(), leader: None }
}

#[test]
fn the_founders_in_a_reply_match_the_cluster_id() {
    let founders = [founder(2, 22), founder(1, 11)];
    for restored_from in [None, Some(5)] {
        let response = respond(&founders, restored_from);
        let initial = paxos_cluster(&response).unwrap();
        assert_eq!(initial.cluster_id().to_string(), response.members.cluster_id);
        assert_eq!(initial.founders.iter().map(|(node, _)| node.0).collect::<Vec<_>>(), [1, 2]);
        assert_eq!(initial.restored_from, restored_from.map(SnapshotId));
    }
}

#[test]
fn founders_that_do_not_match_the_cluster_id_are_rejected() {
    let good = respond(&[founder(1, 11), founder(2, 22)], Some(5));
    let change = |change: fn(&mut MemberAddedReply)| {
        let mut response = good.clone();
        change(&mut response);
        paxos_cluster(&response).unwrap_err()
    };
    assert!(change(|response| response.founders[1].store = StoreId(23).to_string()).contains("founders"));
    assert!(change(|response| response.founders[1].address = "127.0.0.1:9".into()).contains("founders"));
    assert!(change(|response| drop(response.founders.pop())).contains("founders"));
    assert!(change(|response| response.write_quorum = Some(1)).contains("founders"));
    assert!(change(|response| response.engine_options = vec!["reconfiguration-window=8".into()]).contains("founders"));
    assert!(change(|response| response.engine_options = vec!["later=1".into()]).contains("run the same build"));
    assert!(change(|response| response.restored_from = None).contains("founders"));
    assert!(change(|response| response.members.cluster_id = "none".into()).contains("'none' is not an id"));
    assert!(paxos_cluster(&respond(&[], None)).is_err(), "a cluster has founders");
}

#[test]
fn temporary_errors_are_retried_and_permanent_ones_are_final() {
    let ends =
        [ErrorCode::BadInput, ErrorCode::NotFound, ErrorCode::IdInUse, ErrorCode::TooLarge, ErrorCode::Unsupported];
    for code in ErrorCode::ALL {
        assert_eq!(is_final(&api(code)), ends.contains(&code), "{code:?}");
    }
    let foreign = |status| HttpError::Api { status, code: ErrorCode::Other, message: "<html>".into(), leader: None };
    assert!(is_final(&foreign(404)) && !is_final(&foreign(502)));
    assert!(is_final(&HttpError::InvalidReply { endpoint: "e".into(), reason: "r".into() }));
    for passing in [
        HttpError::Unreachable { tried: "t".into() },
        HttpError::Unknown { reason: "r".into() },
        HttpError::Timeout { waited_ms: 1 },
    ] {
        assert!(!is_final(&passing), "{passing}");
    }
}

#[test]
fn a_node_joins_as_a_learner_with_its_store_and_address() {
    let expected = MemberRequest {
        force: false,
        id: 4,
        address: Some("127.0.0.1:7004".into()),
        store: Some(StoreId(44).to_string()),
        learner: true,
        engine: Some("paxos".into()),
        write_quorum: None,
        engine_options: Vec::new(),
        priority: None,
        replaces: None,
        expect_version: None,
    };
    let request = JoinRequest {
        node: NodeId(4),
        address: "127.0.0.1:7004".into(),
        store: StoreId(44),
        engine: EngineName::new("paxos"),
        write_quorum: WriteQuorum::Majority,
        options: Default::default(),
    };
    assert_eq!(member_request(&request), expected);
}

#[test]
fn the_error_for_a_restored_data_directory_names_both_remedies() {
    let error = ServiceError::from(quorate::StartError::RestoredStore { snapshot: SnapshotId(5) }).to_string();
    assert!(error.contains("--peer"), "{error}");
    assert!(error.contains("blank directory") && !error.contains('\n'), "{error}");
}

/// Starts a fake member that sends these responses, one for each request. Returns its address.
async fn member(responses: Vec<(u16, String)>) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        for (status, body) in responses {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ = stream.read(&mut [0; 4096]).await.unwrap();
            let head = format!("HTTP/1.1 {status} Any\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
            stream.write_all((head + &body).as_bytes()).await.unwrap();
        }
    });
    address
}

fn error(code: ErrorCode, message: &str) -> (u16, String) {
    let reply =
        kv_client::protocol::ErrorReply { error: code, message: message.into(), leader: None, first_revision: None };
    (code.status(), serde_json::to_string(&reply).unwrap())
}

fn ask_at(endpoints: &[&str]) -> Join {
    Join { endpoints: endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect(), learner: false }
}

#[tokio::test]
async fn a_join_is_retried_until_a_member_accepts_it() {
    let accepted = respond(&[founder(1, 11)], None);
    let pending = error(ErrorCode::ChangePending, "another change is under way");
    let member = member(vec![pending, (200, serde_json::to_string(&accepted).unwrap())]).await;
    let unused = unused_address().await;
    let (saying, mut waiting_for) = watch::channel(String::new());
    let request = MemberRequest { id: 4, ..MemberRequest::default() };
    let join = ask_at(&[&unused, &member]);
    let asked = tokio::spawn(async move {
        ask(
            &join,
            &Certificates::new(transport_quic::dev_certs::insecure_node_tls(NodeId(1)).unwrap()).unwrap(),
            &request,
            &saying,
        )
        .await
    });
    let mut said = String::new();
    while waiting_for.changed().await.is_ok() {
        said.push_str(&waiting_for.borrow_and_update());
    }
    let (endpoint, reply) = asked.await.unwrap().unwrap();
    assert_eq!((endpoint, reply), (member.clone(), accepted));
    assert!(said.contains(&member), "{said}");
}

#[tokio::test]
async fn a_permanent_error_names_the_member_and_its_reason() {
    for code in [ErrorCode::IdInUse, ErrorCode::BadInput] {
        let member = member(vec![error(code, "remove it first")]).await;
        let saying = watch::Sender::new(String::new());
        let refused = ask(
            &ask_at(&[&member]),
            &Certificates::new(transport_quic::dev_certs::insecure_node_tls(NodeId(1)).unwrap()).unwrap(),
            &MemberRequest::default(),
            &saying,
        )
        .await
        .unwrap_err();
        let text = refused.to_string();
        assert!(text.contains(&member) && text.contains("remove it first") && text.contains("again"), "{text}");
        assert_eq!(refused.exit_status(), 1);
    }
}

/// Returns an address on which no server listens.
async fn unused_address() -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    listener.local_addr().unwrap().to_string()
}
