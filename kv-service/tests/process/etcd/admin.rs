//! The Cluster and Maintenance services, and what `--etcd` changes for a cluster.

use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use super::{Endpoint, PATIENT, base64};
use crate::backup::{restore, start_restored};
use crate::cli::{program, run};
use crate::harness::{Cluster, poll_every, wait_for};
use crate::raw_http::ask;

fn ctl_command(node: Endpoint, line: &str) -> Command {
    let mut command = node.etcdctl_command();
    command.args(line.split(' '));
    command
}

#[track_caller]
fn ctl(node: Endpoint, line: &str) -> String {
    run(&mut ctl_command(node, line)).ok()
}

#[track_caller]
fn ctl_fails(node: Endpoint, line: &str, words: &str) {
    let ended = run(&mut ctl_command(node, line));
    assert!(ended.status != Some(0) && ended.stderr.contains(words), "{line}: {ended:?}");
}

#[track_caller]
fn assert_error(node: Endpoint, path: &str, body: &Value, code: u8, words: &str) {
    let error = node.post(&format!("/v3/{path}"), body).json();
    assert!(error["code"] == code && error["message"].as_str().unwrap().contains(words), "{path} {body}: {error}");
}

fn members(node: Endpoint) -> Value {
    node.call("/v3/cluster/member/list", &json!({"linearizable": true}))["members"].take()
}

fn status(node: Endpoint) -> Value {
    node.call("/v3/maintenance/status", &json!({}))
}

fn hash_at(node: Endpoint, revision: i64) -> u64 {
    let reply = run(&mut ctl_command(node, &format!("endpoint hashkv --rev={revision} -w json"))).json();
    reply[0]["HashKV"]["hash"].as_u64().unwrap()
}

async fn etcdctl_replaces_a_member(engine: &'static str) {
    let mut cluster = Cluster::start_with_etcd(engine, 1, &PATIENT).await;
    cluster.add_joining_node(2, 1, &["--learner"]);
    cluster.enable_etcd();
    let (one, two) = (cluster.etcd(1), cluster.etcd(2));
    let url = format!("https://127.0.0.1:{}", cluster.node(2).listen);
    ctl(one, "member add two --learner --peer-urls=http://127.0.0.1:9");
    ctl(one, &format!("member update 2 --peer-urls={url}"));
    assert!(ctl(one, "member list").contains(&format!("2, unstarted, , {url}, , true")));
    ctl_fails(one, &format!("member add again --peer-urls={url}"), "Peer URLs already exists");
    ctl_fails(one, "member promote 2", "in sync with leader");
    ask(&cluster.http(1), "POST", "/v1/members", &[], r#"{"id": 2}"#).into_error(409, "learner_lags");
    let revision = one.put("k", "v").await.unwrap();

    cluster.run(2);
    wait_for("the node has joined", async || members(one)[1].get("clientURLs").map(drop)).await;
    let expected = json!({"ID": "2", "name": "node2", "peerURLs": [url], "clientURLs": [two.url()], "isLearner": true});
    assert_eq!((&members(two)[1], &status(two)["isLearner"]), (&expected, &json!(true)));
    assert_eq!(hash_at(one, revision), hash_at(two, revision));
    ctl_fails(one, "move-leader 2", "bad leader transferee");
    ctl(one, "member promote 2");
    ctl(one, "move-leader 2");
    assert_eq!(status(one)["leader"], "2");
    ctl(two, "member remove 1");
    cluster.kill(1);
    assert_eq!(ctl(two, "get k"), "k\nv\n");
    assert_eq!(ctl(two, "member list"), format!("2, started, node2, {url}, {}, false\n", two.url()));
    let added = two.call("/v3/cluster/member/add", &json!({"peerURLs": ["http://127.0.0.1:9"]}));
    assert_eq!(added["member"]["ID"], "3", "a voter's id is never used again");
}

async fn invalid_administration_gets_the_errors_of_etcd(engine: &'static str) {
    let cluster = Cluster::start_with_etcd(engine, 1, &PATIENT).await;
    for (path, body, code, words) in [
        ("cluster/member/add", json!({}), 3, "given member URLs are invalid"),
        ("cluster/member/add", json!({"peerURLs": ["http://no-port"]}), 3, "given member URLs are invalid"),
        ("cluster/member/add", json!({"peerURLs": ["http://a:1", "http://b:1"]}), 12, "several peerURLs"),
        ("cluster/member/promote", json!({"ID": 1}), 9, "can only promote a learner member"),
        ("cluster/member/promote", json!({"ID": 7}), 5, "member not found"),
        ("cluster/member/update", json!({"ID": 7, "peerURLs": ["http://a:1"]}), 5, "member not found"),
        ("cluster/member/remove", json!({}), 5, "member not found"),
        ("cluster/member/remove", json!({"ID": 1}), 9, "the last voter cannot be removed"),
        ("maintenance/transfer-leadership", json!({}), 9, "bad leader transferee"),
    ] {
        assert_error(cluster.etcd(1), path, &body, code, words);
    }
}

async fn etcdctl_defragments_without_loss_and_saves_a_backup_that_can_be_restored(engine: &'static str) {
    let cluster = Cluster::start_with_etcd(engine, 1, &PATIENT).await;
    let node = cluster.etcd(1);
    ctl(node, "endpoint hashkv");
    let first = node.put("k", "old").await.unwrap();
    let hash = hash_at(node, 0);
    let second = node.put("k", "new").await.unwrap();
    ctl(node, "defrag");
    assert_eq!(ctl(node, &format!("get k --rev={first}")), "k\nold\n");
    assert!(hash_at(node, first) == hash && hash_at(node, second) != hash);
    ctl_fails(node, "endpoint hashkv --rev=99", "future revision");
    assert!(ctl(node, "endpoint status").contains(", 1, 3.5."));

    let file = cluster.directory.path().join("backup");
    run(ctl_command(node, "snapshot save").arg(&file)).ok();
    let restored = start_restored(&file, engine, 1).await;
    assert_eq!(restored.http_client(&[1]).get("k").await.unwrap().as_deref(), Some("new"));
    let mut bytes = std::fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&file, bytes).unwrap();
    restore(&file, &cluster.directory.path().join("damaged"), engine, 1).fails(1, &["checksum does not match"]);
}

async fn a_backup_after_a_compaction_and_a_defragmentation_lacks_the_deleted_values(engine: &'static str) {
    // These texts repeat nothing, so compression leaves them as they are.
    const SECRETS: [&str; 2] = ["Qz7#pLw2@Xr9!Kd4", "Vb5%Hn8&Tj3*Mc6?"];
    let cluster = Cluster::start_with_etcd(engine, 1, &PATIENT).await;
    let (node, padding) = (cluster.etcd(1), "x".repeat(4_000));
    node.put("secret/short", SECRETS[0]).await.unwrap();
    node.put("secret/long", &format!("{}{padding}", SECRETS[1])).await.unwrap();
    // The long secret is too small a part of its file to be worth a rewrite for space.
    for number in 0..50 {
        node.put(&format!("k{number}"), &padding).await.unwrap();
    }
    let secrets_in_backup = |name: &str| {
        let file = cluster.directory.path().join(name);
        run(cluster.kv(&["snapshot", "save"]).arg(&file)).ok();
        let bytes = std::fs::read(&file).unwrap();
        SECRETS.map(|secret| bytes.windows(secret.len()).any(|part| part == secret.as_bytes()))
    };
    assert_eq!(secrets_in_backup("before"), [true; 2]);
    let deleted = node.call("/v3/kv/deleterange", &json!({"key": base64("secret/"), "range_end": base64("secret0")}));
    node.call("/v3/kv/compaction", &json!({"revision": deleted["header"]["revision"]}));
    node.call("/v3/maintenance/defragment", &json!({}));
    assert_eq!(secrets_in_backup("after"), [false; 2]);
    assert_eq!(node.get("k0").await.unwrap().unwrap().value.len(), padding.len());
}

async fn an_idle_node_frees_the_space_of_compacted_values(engine: &'static str) {
    let cluster = Cluster::start_with_etcd(engine, 1, &PATIENT).await;
    let (node, mut random) = (cluster.etcd(1), consensus_api::SeededRandom::new(1));
    let value: String = (0..1 << 20).map(|_| char::from(b'!' + random.below(90) as u8)).collect();
    for number in 0..32 {
        node.put(&format!("k{number}"), &value).await.unwrap();
    }
    let size = |name: &str| status(node)[name].as_str().unwrap().parse::<u64>().unwrap();
    let backup_bytes = |name: &str| {
        let file = cluster.directory.path().join(name);
        run(cluster.kv(&["snapshot", "save"]).arg(&file)).ok();
        file.metadata().unwrap().len()
    };
    let before = backup_bytes("before");
    let deleted = node.call("/v3/kv/deleterange", &json!({"key": base64("k"), "range_end": base64("l")}));
    wait_for("the sizes differ", async || (size("dbSize") > before / 2 && size("dbSizeInUse") < 100).then_some(()))
        .await;
    node.call("/v3/kv/compaction", &json!({"revision": deleted["header"]["revision"]}));
    cluster.logged(1, "garbage freed").await;
    assert!(backup_bytes("after") < before / 100);
    wait_for("the size falls", async || (size("dbSize") < before / 100).then_some(())).await;
}

async fn without_space_there_is_an_alarm_and_only_growth_is_rejected(engine: &'static str) {
    let cluster = Cluster::start_with_etcd(engine, 1, &[PATIENT[1], "--quota-mb=1"]).await;
    let node = cluster.etcd(1);
    let alarms = || node.call("/v3/maintenance/alarm", &json!({}))["alarms"].take();
    let (key, disarm) = (json!({"key": base64("small")}), json!({"action": "DEACTIVATE", "alarm": "NOSPACE"}));
    let put = async |key, bytes: usize| node.put(key, &"v".repeat(bytes)).await;
    let raised = json!([{"memberID": "1", "alarm": "NOSPACE"}]);
    put("small", 1).await.unwrap();
    put("a", 600_000).await.unwrap();
    assert_eq!(alarms(), Value::Null);
    // A key counts as its length and 64 bytes.
    let fitting_bytes = (1 << 20) - 600_001 - "smallab".len() - 3 * 64;
    assert_eq!(put("b", fitting_bytes + 1).await.unwrap_err().code(), tonic::Code::ResourceExhausted);
    assert_eq!(alarms(), raised);
    node.call("/v3/maintenance/alarm", &disarm);
    assert_eq!(alarms(), Value::Null);
    put("b", fitting_bytes).await.unwrap();
    assert_eq!(alarms(), raised);
    assert_eq!(status(node)["errors"], json!(["memberID:1 alarm:NOSPACE "]));
    let longer = json!({"key": base64("small"), "value": base64("vv")});
    let untaken_put = json!({"failure": [{"request_put": longer}]});
    for (path, body) in [
        ("kv/put", &longer),
        ("kv/put", &json!({"key": base64("new")})),
        ("kv/txn", &untaken_put),
        ("kv/txn", &json!({"success": [{"request_txn": untaken_put}]})),
        ("lease/grant", &json!({"TTL": 60})),
    ] {
        assert_error(node, path, body, 8, "etcdserver: mvcc: database space exceeded");
    }
    assert_error(node, "maintenance/alarm", &disarm, 9, "delete keys");
    assert_eq!(node.call("/v3/kv/range", &key)["count"], "1");
    node.call("/v3/kv/txn", &json!({"success": [{"request_range": key}, {"request_delete_range": key}]}));
    node.call("/v3/kv/compaction", &json!({"revision": 3}));

    node.call("/v3/kv/deleterange", &json!({"key": base64("a")}));
    assert_eq!(alarms(), Value::Null);
    node.call("/v3/maintenance/alarm", &disarm);
    node.call("/v3/kv/put", &key);
}

async fn an_alarm_holds_at_every_node_and_across_restarts_until_it_is_cleared(engine: &'static str) {
    let mut cluster = Cluster::start_with_etcd(engine, 2, &PATIENT).await;
    let (one, two, key) = (cluster.etcd(1), cluster.etcd(2), json!({"key": base64("k")}));
    let alarm = |node: Endpoint, action: &str, kind: &str| {
        node.call("/v3/maintenance/alarm", &json!({"action": action, "alarm": kind, "memberID": 7}))["alarms"].take()
    };
    let only = |kind: &str| json!([{"memberID": "7", "alarm": kind}]);
    let get = |path: &str| ask(&two.address(), "GET", path, &[], "").status;
    assert_eq!([alarm(one, "ACTIVATE", "NONE"), alarm(one, "ACTIVATE", "NOSPACE")], [Value::Null, only("NOSPACE")]);
    cluster.kill_all();
    cluster.start_all().await;
    assert_eq!([alarm(two, "GET", "CORRUPT"), alarm(two, "GET", "NONE")], [Value::Null, only("NOSPACE")]);
    assert_eq!(status(two)["errors"], json!(["memberID:7 alarm:NOSPACE "]));
    assert_error(two, "kv/put", &key, 8, "etcdserver: mvcc: database space exceeded");
    ask(&cluster.http(2), "PUT", "/v1/kv/k", &[], "v").into_error(507, "no_space");
    two.call("/v3/kv/deleterange", &key);
    assert_eq!(["/health", "/health?exclude=NOSPACE", "/readyz"].map(get), [503, 200, 200]);

    alarm(two, "ACTIVATE", "CORRUPT");
    assert_error(two, "kv/deleterange", &key, 15, "etcdserver: corrupt cluster");
    two.call("/v3/kv/range", &key);
    assert_eq!(get("/readyz"), 503);
    for kind in ["NOSPACE", "CORRUPT"] {
        assert_eq!([alarm(one, "DEACTIVATE", kind), alarm(two, "DEACTIVATE", kind)], [only(kind), Value::Null]);
    }
    two.call("/v3/kv/put", &key);
}

async fn a_peer_url_comes_back_as_it_was_given(engine: &'static str) {
    let cluster = Cluster::start_with_etcd(engine, 1, &PATIENT).await;
    for (call, url) in [("add", "http://127.0.0.1:9"), ("update", "https://127.0.0.1:9"), ("update", "http://[::1]:9")]
    {
        let changed = cluster.etcd(1).call(&format!("/v3/cluster/member/{call}"), &json!({"ID": 2, "peerURLs": [url]}));
        assert_eq!(changed["members"][1]["peerURLs"], json!([url]));
        assert_eq!(members(cluster.etcd(1)), changed["members"]);
    }
}

async fn administration_needs_the_admin_role_and_is_audited(engine: &'static str) {
    let cluster = Cluster::start_with_etcd(engine, 1, &PATIENT).await;
    let root = cluster.enable_auth().await;
    let (ada, node) = (cluster.add_user(&root, "ada", "write ''"), cluster.etcd(1));
    let body = json!({"ID": 2, "targetID": 1, "peerURLs": ["http://127.0.0.1:9"], "action": "DEACTIVATE"}).to_string();
    let post = |token: &str, path: &str| {
        ask(&node.address(), "POST", &format!("/v3/{path}"), &[("Authorization", token)], &body)
    };
    assert_eq!(members(node)[0]["ID"], "1");
    assert_error(node, "maintenance/status", &json!({}), 3, "user name is empty");
    assert_eq!(post(&ada, "maintenance/status").status, 200);
    for (path, action, outcome) in [
        ("cluster/member/add", "MemberAdd: 127.0.0.1:9", "ok"),
        ("cluster/member/update", "MemberUpdate: node 2 at 127.0.0.1:9", "ok"),
        ("cluster/member/promote", "MemberPromote: node 2", "failed"),
        ("cluster/member/remove", "MemberRemove: node 2", "ok"),
        ("maintenance/transfer-leadership", "MoveLeader: to node 1", "ok"),
        ("maintenance/alarm", "disarm", "ok"),
        ("maintenance/hash", "Hash", "ok"),
        ("maintenance/hashkv", "HashKV", "ok"),
        ("maintenance/defragment", "Defragment", "ok"),
        ("maintenance/snapshot", "Snapshot", "ok"),
    ] {
        assert!(post(&ada, path).body().contains("etcdserver: permission denied"), "{path}");
        assert_eq!(post(&root, path).status == 200, outcome == "ok", "{path}");
        for outcome in ["denied", outcome] {
            cluster.logged(1, &format!(r#"action="etcd {action}" outcome="{outcome}""#)).await;
        }
    }
}

async fn a_node_without_the_flag_withdraws_its_url_and_serves_stale_reads_without_a_quorum(engine: &'static str) {
    let mut cluster = Cluster::start_with_etcd(engine, 2, &PATIENT).await;
    wait_for("the URL is published", async || members(cluster.etcd(2))[1]["clientURLs"].as_array().map(drop)).await;
    cluster.kill_all();
    cluster.node(2).etcd = None;
    cluster.run(2);
    cluster.wait_until_up(2).await;
    assert_eq!(ask(&cluster.http(2), "GET", "/v1/kv?consistency=stale", &[], "").status, 200);
    cluster.start_all().await;
    let node = cluster.etcd(1);
    wait_for("the URL is withdrawn", async || members(node)[1]["clientURLs"].is_null().then_some(())).await;
    assert_eq!(members(node)[0]["clientURLs"], json!([node.url()]));
}

/// When a leader crashes, its clients reconnect during the election. Go's client ends its watches after "no leader".
async fn a_call_that_requires_a_leader_waits_for_an_election(engine: &'static str) {
    let cluster = Cluster::start_with_etcd(engine, 3, &PATIENT).await;
    let candidate = cluster.others(cluster.leader().await)[0];
    let signal_voters = |name| cluster.others(candidate).into_iter().for_each(|id| cluster.signal(id, name));
    signal_voters("STOP");
    assert_eq!(ask(&cluster.http(candidate), "POST", "/v1/leader/campaign", &[], "").status, 200);
    let node = cluster.etcd(candidate);
    let read = tokio::task::spawn_blocking(move || read_with_leader(node));
    tokio::time::sleep(Duration::from_millis(200)).await;
    signal_voters("CONT");
    assert_eq!(read.await.unwrap(), 200);
}

/// Returns the HTTP status of a serializable read that requires a leader.
fn read_with_leader(node: Endpoint) -> u16 {
    let body = json!({"key": base64("k"), "serializable": true}).to_string();
    ask(&node.address(), "POST", "/v3/kv/range", &[("Grpc-Metadata-Hasleader", "true")], &body).status
}

#[tokio::test]
async fn quepaxa_names_a_leader_exactly_while_it_has_a_quorum() {
    let mut cluster = Cluster::start_with_etcd("quepaxa", 3, &["--election-timeout-ms=1000"]).await;
    let old = cluster.leader().await;
    let others = cluster.others(old);
    let node = cluster.etcd(others[0]);
    cluster.kill(old);
    poll_every(Duration::from_millis(1), "another node leads", async || {
        assert_eq!(read_with_leader(node), 200);
        (status(node)["leader"].as_str().expect("a leader") != old.to_string()).then_some(())
    })
    .await;
    cluster.kill(others[1]);
    wait_for("the node names no leader", async || status(node)["leader"].is_null().then_some(())).await;
    assert_eq!(read_with_leader(node), 503);
}

async fn the_term_rises_through_restores_of_an_old_backup_and_through_a_recovery(engine: &'static str) {
    let mut last = 0;
    let mut check = async |cluster: &Cluster| {
        wait_for("a put succeeds", async || cluster.etcd(1).put("k", "v").await.ok()).await;
        let term: u64 = status(cluster.etcd(1))["raftTerm"].as_str().unwrap().parse().unwrap();
        assert!(term > last, "term {term} follows term {last}");
        last = term;
    };
    let mut lost = Cluster::start_with_etcd(engine, 1, &[]).await;
    let file = lost.directory.path().join("backup");
    lost.output_of(&format!("snapshot save {}", file.display()));
    lost.switch_to_era(1, &[1]).await;
    lost.wait_for_era(1).await;
    check(&lost).await;
    lost.kill(1);

    run(program(lost.directory.path()).arg("recover").arg(lost.data_dir(1)).args(crate::recover::WHOLE_LOG)).ok();
    lost.start_all().await;
    check(&lost).await;
    for _ in 0..2 {
        let mut restored = Cluster::new(engine, 1, &[]);
        restored.enable_etcd();
        restore(&file, &restored.data_dir(1), engine, 1).ok();
        restored.start_all().await;
        check(&restored).await;
    }
}

tests!(
    each_engine: [
        the_term_rises_through_restores_of_an_old_backup_and_through_a_recovery,
        a_backup_after_a_compaction_and_a_defragmentation_lacks_the_deleted_values,
        an_idle_node_frees_the_space_of_compacted_values,
        an_alarm_holds_at_every_node_and_across_restarts_until_it_is_cleared,
        a_call_that_requires_a_leader_waits_for_an_election,
        a_peer_url_comes_back_as_it_was_given,
        a_node_without_the_flag_withdraws_its_url_and_serves_stale_reads_without_a_quorum,
    ],
    raft: [without_space_there_is_an_alarm_and_only_growth_is_rejected],
    paxos: [administration_needs_the_admin_role_and_is_audited],
    quepaxa: [invalid_administration_gets_the_errors_of_etcd],
);

with_prerequisites!(
    needs_etcdctl,
    each_engine: [etcdctl_replaces_a_member],
    quepaxa: [etcdctl_defragments_without_loss_and_saves_a_backup_that_can_be_restored],
);
