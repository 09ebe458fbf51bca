//! `kv-service import` and `export`, with a node or a real etcd as the other side.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use etcd_proto::kv_client::KvClient;
use etcd_proto::lease_client::LeaseClient;
use etcd_proto::{KeyValue, LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest};
use local_cluster::etcd::put_request;
use serde_json::{Value, json};
use tokio::io::{self, AsyncReadExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use super::{Endpoint, PATIENT, base64};
use crate::cli::{Running, program, run};
use crate::harness::{Cluster, free_port, wait_for};
use crate::tools::{Background, assert_succeeds};

const LEASE: i64 = 7;
const TTL_S: i64 = 600;

/// Writes enough keys for several pages: a key with two versions, a long value, and a key with a lease. Returns the
/// revision of the last write.
pub async fn fill(source: Endpoint) -> i64 {
    for number in (0..10).rev().chain([3]) {
        source.put(&format!("key/{number}"), &"v".repeat(1 + 300 * number)).await.unwrap();
    }
    source.grpc(LeaseClient::with_origin).lease_grant(LeaseGrantRequest { id: LEASE, ttl: TTL_S }).await.unwrap();
    let put = PutRequest { lease: LEASE, ..put_request("leased", "v") };
    source.grpc(KvClient::with_origin).put(put).await.unwrap().into_inner().header.unwrap().revision
}

pub async fn all_keys(endpoint: Endpoint) -> Vec<KeyValue> {
    let request = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    endpoint.grpc(KvClient::with_origin).range(request).await.unwrap().into_inner().kvs
}

pub async fn assert_has_lease(endpoint: Endpoint) {
    let request = LeaseTimeToLiveRequest { id: LEASE, keys: true };
    let lease = endpoint.grpc(LeaseClient::with_origin).lease_time_to_live(request).await.unwrap().into_inner();
    assert!(lease.granted_ttl == TTL_S && lease.ttl > TTL_S / 2 && lease.keys == ["leased"], "{lease:?}");
}

fn assert_watch_is_compacted(endpoint: Endpoint, revision: i64) {
    let request = json!({"create_request": {"key": base64("leased"), "start_revision": revision}});
    let mut watch = endpoint.post("/v3/watch", &request);
    let mut next = || serde_json::from_str::<Value>(&watch.line().unwrap()).unwrap();
    let is_compacted = |message: Value| message["result"]["compact_revision"].is_string();
    assert!(is_compacted(next()) || is_compacted(next()));
}

async fn an_import_keeps_revisions_and_leases_after_an_interrupted_attempt(engine: &'static str) {
    let (source, mut target) =
        tokio::join!(Cluster::start_with_etcd(engine, 1, &PATIENT), Cluster::start_with_etcd(engine, 3, &PATIENT));
    let (revision, keys) = (fill(source.etcd(1)).await, all_keys(source.etcd(1)).await);
    let item = json!({"key": base64("partial"), "value": "", "version": 1, "create_revision": 2, "mod_revision": 2});
    for step in [json!({"action": "begin"}), json!({"action": "add", "offset": 0, "items": [item]})] {
        let body = json!({"id": 1, "step": step}).to_string();
        assert_eq!(crate::raw_http::ask(&target.http(1), "POST", "/v1/import", &[], &body).status, 200);
    }
    assert!(all_keys(target.etcd(2)).await.is_empty());
    let lagging = target.others(target.leader().await)[0];
    target.kill(lagging);

    let import = |target: &Cluster| run(&mut target.kv(&["import", "--json", "--from-etcd", &source.etcd(1).url()]));
    let report = import(&target).json();
    assert_eq!([&report["keys"], &report["leases"], &report["revision"]], [&json!(11), &json!(1), &json!(revision)]);
    target.run(lagging);
    let copy = target.etcd(target.others(lagging)[0]);
    assert_eq!(all_keys(copy).await, keys);
    assert_has_lease(copy).await;
    assert_watch_is_compacted(copy, revision - 1);
    target.wait_until_up(lagging).await;
    target.assert_same_tables().await;

    assert_eq!(import(&target).json()["keys"], 11, "a repeated import finds the copy");
    assert_eq!(copy.put("key/3", "next").await.unwrap(), revision + 1);
    import(&target).fails(1, &["not empty"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_import_fails_if_the_keys_of_a_living_lease_are_missing() {
    let (source, target) =
        tokio::join!(Cluster::start_with_etcd("raft", 1, &PATIENT), Cluster::start_with_etcd("paxos", 1, &PATIENT));
    fill(source.etcd(1)).await;
    let import = || run(&mut target.kv(&["import", "--from-etcd", &source.etcd(1).url()]));
    import().ok();
    target.etcd(1).grpc(LeaseClient::with_origin).lease_revoke(LeaseRevokeRequest { id: LEASE }).await.unwrap();
    import().fails(1, &["differ from the source"]);
}

/// A copy that has written its first page, and waits for the rest of its second page.
struct PausedCopy {
    command: Running,
    from_source: OwnedReadHalf,
    to_command: OwnedWriteHalf,
}

impl PausedCopy {
    /// Starts the command behind a relay, which holds back the source's responses. The source has the keys of [`fill`].
    async fn start(source: Endpoint, target: &Cluster) -> PausedCopy {
        PausedCopy::of(source, target.kv(&["import"])).await
    }

    async fn of(source: Endpoint, mut command: Command) -> PausedCopy {
        /// The first page ends after about 9,000 bytes, and the second page after about 14,000 bytes.
        const RELAYED_BYTES: u64 = 12_000;
        let relay = Endpoint { port: free_port() };
        let listener = TcpListener::bind(relay.address()).await.unwrap();
        let command = Running::start(command.args(["--from-etcd", &relay.url()]));
        let accepted = tokio::time::timeout(Duration::from_secs(30), listener.accept()).await;
        let (mut from_command, mut to_command) = accepted.unwrap().unwrap().0.into_split();
        let (mut from_source, mut to_source) = TcpStream::connect(source.address()).await.unwrap().into_split();
        tokio::spawn(async move { io::copy(&mut from_command, &mut to_source).await });
        let relayed_bytes = io::copy(&mut (&mut from_source).take(RELAYED_BYTES), &mut to_command).await.unwrap();
        assert_eq!(relayed_bytes, RELAYED_BYTES);
        PausedCopy { command, from_source, to_command }
    }

    /// Relays the remaining responses, and returns whether the command succeeds.
    fn finish(self) -> bool {
        let PausedCopy { mut command, mut from_source, mut to_command } = self;
        tokio::spawn(async move { io::copy(&mut from_source, &mut to_command).await });
        command.child.wait().unwrap().success()
    }
}

async fn an_import_continues_after_the_leader_is_killed(engine: &'static str) {
    let (source, mut target) =
        tokio::join!(Cluster::start_with_etcd(engine, 1, &PATIENT), Cluster::start_with_etcd(engine, 3, &[]));
    fill(source.etcd(1)).await;
    let import = PausedCopy::start(source.etcd(1), &target).await;
    let leader = target.leader().await;
    target.kill(leader);
    assert!(import.finish());
    let copy = target.etcd(target.leader().await);
    assert_eq!(all_keys(copy).await, all_keys(source.etcd(1)).await);
    assert_has_lease(copy).await;
    target.assert_same_tables().await;
}

async fn a_killed_import_leaves_an_empty_cluster_and_can_be_repeated(engine: &'static str) {
    let (source, target) =
        tokio::join!(Cluster::start_with_etcd(engine, 1, &PATIENT), Cluster::start_with_etcd(engine, 1, &PATIENT));
    fill(source.etcd(1)).await;
    let mut import = PausedCopy::start(source.etcd(1), &target).await;
    import.command.child.kill().unwrap();
    assert!(!import.finish());
    assert!(all_keys(target.etcd(1)).await.is_empty());
    run(&mut target.kv(&["import", "--from-etcd", &source.etcd(1).url()])).ok();
    assert_eq!(all_keys(target.etcd(1)).await, all_keys(source.etcd(1)).await);
    assert_has_lease(target.etcd(1)).await;
}

/// Returns a program that `scripts/get-etcd` has fetched. Debian 12's etcdctl cannot raise the revision of a snapshot.
pub fn fetched(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/etcd").join(name)
}

/// Creates `ca.pem`, and `etcd.pem` with `etcd.key` for both the server and its clients.
fn make_certificates(directory: &Path) {
    let leaf = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";
    for (name, flags) in [("ca", ""), ("etcd", leaf)] {
        let line = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -keyout {name}.key \
             -out {name}.pem {flags}"
        );
        assert_succeeds(Command::new("openssl").current_dir(directory).args(line.split_whitespace()));
    }
}

/// An etcd with one member. It has a plain port, and a port that needs a client certificate.
struct RealEtcd {
    plain: Endpoint,
    tls_url: String,
    _process: Background,
}

impl RealEtcd {
    /// Starts etcd on the data directory `name`. With `restore`, `etcdctl snapshot restore` first creates that
    /// directory with these arguments.
    async fn start(directory: &Path, name: &str, restore: Option<&str>) -> RealEtcd {
        let (plain, peer) = (Endpoint { port: free_port() }, Endpoint { port: free_port() }.url());
        let member = format!("--data-dir {name} --initial-advertise-peer-urls {peer} --initial-cluster default={peer}");
        if let Some(arguments) = restore {
            etcdctl(directory, &format!("snapshot restore {arguments} {member}"));
        }
        let (url, tls_url) = (plain.url(), format!("https://127.0.0.1:{}", free_port()));
        let line = format!(
            "{member} --listen-peer-urls {peer} --listen-client-urls {url},{tls_url} --advertise-client-urls {url} \
             --cert-file etcd.pem --key-file etcd.key --trusted-ca-file ca.pem --client-cert-auth"
        );
        let mut command = Command::new(fetched("etcd"));
        command.current_dir(directory).stderr(File::create(directory.join(format!("{name}.log"))).unwrap());
        let process = Background::start(command.args(line.split_whitespace()));
        plain.wait_for_client_urls().await;
        RealEtcd { plain, tls_url, _process: process }
    }

    /// Returns the flags for this etcd as the side `from` or `to` of a copy.
    fn flags(&self, side: &str) -> String {
        format!("--{side}-etcd {} --{side}-cacert ca.pem --{side}-cert etcd.pem --{side}-key etcd.key", self.tls_url)
    }
}

fn etcdctl(directory: &Path, line: &str) {
    assert_succeeds(Command::new(fetched("etcdctl")).current_dir(directory).args(line.split_whitespace()));
}

async fn keys_and_leases_move_from_etcd_and_back_without_lower_revisions(engine: &'static str) {
    let cluster = Cluster::start_with_etcd(engine, 1, &PATIENT).await;
    let (directory, node) = (cluster.directory.path(), cluster.etcd(1));
    let kv = |line: String| run(program(directory).current_dir(directory).args(line.split_whitespace()));
    make_certificates(directory);
    let old = RealEtcd::start(directory, "old", None).await;
    etcdctl(directory, &format!("--endpoints {} snapshot save empty.db", old.plain.url()));
    kv("snapshot restore empty.db --engine raft --data-dir restored".to_owned())
        .fails(1, &["a snapshot of etcd", "import"]);
    node.put("deleted", "v").await.unwrap();
    let export = |to: &RealEtcd| kv(format!("export --from-etcd {} {}", node.address(), to.flags("to")));
    export(&old).fails(1, &["--bump-revision"]);
    cluster.output_of("del deleted");

    let revision = fill(old.plain).await;
    kv(format!("import --endpoints {} {}", cluster.http(1), old.flags("from"))).ok();
    assert_eq!(all_keys(node).await, all_keys(old.plain).await);
    assert_has_lease(node).await;
    assert_eq!(node.put("key/3", "next").await.unwrap(), revision + 1);

    let new = RealEtcd::start(directory, "new", Some("empty.db --bump-revision 1000 --mark-compacted")).await;
    export(&new).ok();
    let (before, after) = (all_keys(node).await, all_keys(new.plain).await);
    assert_eq!(before.len(), after.len());
    for (before, after) in before.iter().zip(&after) {
        assert_eq!((&before.key, &before.value, before.lease), (&after.key, &after.value, after.lease));
        assert!(after.create_revision > revision + 1, "{after:?}");
    }
    assert_has_lease(new.plain).await;
    assert_watch_is_compacted(new.plain, revision + 2);
    export(&new).fails(1, &["has 11 keys"]);
}

async fn an_interrupted_export_leaves_no_key_or_is_undone_by_the_next_export(engine: &'static str) {
    let cluster = Cluster::start_with_etcd(engine, 1, &PATIENT).await;
    let (directory, node) = (cluster.directory.path(), cluster.etcd(1));
    make_certificates(directory);
    let empty = RealEtcd::start(directory, "empty", None).await;
    etcdctl(directory, &format!("--endpoints {} snapshot save empty.db", empty.plain.url()));
    let etcd = RealEtcd::start(directory, "new", Some("empty.db --bump-revision 1000 --mark-compacted")).await;
    let target = etcd.plain;
    fill(node).await;
    let export = || {
        let mut command = program(directory);
        command.args(["export", "--to-etcd", &target.url()]);
        command
    };
    let half_export = async || {
        let paused = PausedCopy::of(node, export()).await;
        wait_for("the first page is copied", async || (all_keys(target).await.len() > 5).then_some(())).await;
        paused
    };
    let paused = half_export().await;
    assert_eq!(paused.command.interrupt(), Some(1));
    assert!(all_keys(target).await.is_empty());

    let mut paused = half_export().await;
    paused.command.child.kill().unwrap();
    assert!(target.get("quorate-export-in-progress").await.unwrap().is_some());
    target.put("of a client", "v").await.unwrap();
    run(export().args(["--from-etcd", &node.url()])).fails(1, &["another client has written"]);
    assert!(target.get("of a client").await.unwrap().is_some());
    etcdctl(directory, &format!("--endpoints {} del --prefix of", target.url()));
    run(export().args(["--from-etcd", &node.url()])).ok();
    let keys = async |endpoint| all_keys(endpoint).await.into_iter().map(|found| found.key).collect::<Vec<_>>();
    assert_eq!(keys(target).await, keys(node).await);
}

tests!(
    each_engine: [
        an_import_keeps_revisions_and_leases_after_an_interrupted_attempt,
        an_import_continues_after_the_leader_is_killed,
    ],
    quepaxa: [a_killed_import_leaves_an_empty_cluster_and_can_be_repeated],
);
with_prerequisites!(
    needs_fetched_etcd_and_openssl,
    raft: [keys_and_leases_move_from_etcd_and_back_without_lower_revisions],
    paxos: [an_interrupted_export_leaves_no_key_or_is_undone_by_the_next_export],
);
