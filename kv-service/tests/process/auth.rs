//! Users and roles on real nodes.

use std::process::Command;

use kv_client::{Client, ClientError, Credentials, KeyRange, TlsFiles};
use tempfile::TempDir;

use crate::backup::restore;
use crate::cli::{Ended, PROGRAM, run, run_with_input};
use crate::harness::{Cluster, QUICK_ELECTIONS, TIMEOUT, wait_for};
use crate::raw_http::{Response, ask};

/// A hash of a password takes seconds on a busy machine.
const PATIENT: &str = "--timeout-ms=60000";

impl Cluster {
    /// Waits until node 1 is connected to all members.
    pub async fn wait_until_connected(&self) {
        self.wait_for_members(1, "all are connected", |reply| reply.members.iter().all(|member| member.http.is_some()))
            .await;
    }

    /// Runs a command with this token; `''` is an empty word.
    pub fn kv_as(&self, token: &str, line: &str) -> Ended {
        let words: Vec<&str> = line.split(' ').map(|word| word.trim_matches('\'')).collect();
        run(self.kv(&words).env("QUORATE_TOKEN", token).current_dir(self.directory.path()))
    }

    /// Adds a user, and returns its token.
    pub fn add_user(&self, admin: &str, name: &str, roles_and_prefix: &str) -> String {
        self.kv_as(admin, &format!("user add {name}")).ok();
        self.kv_as(admin, &format!("user grant {name} {roles_and_prefix}")).ok();
        self.kv_as(admin, &format!("user token {name}")).ok().trim().to_owned()
    }

    /// Returns the admin's token.
    pub async fn enable_auth(&self) -> String {
        self.wait_until_connected().await;
        let root = self.add_user("", "root", "admin ''");
        self.kv_as(&root, "auth enable").ok();
        root
    }

    fn get_as(&self, id: u64, token: &str, path: &str) -> Response {
        ask(&self.http(id), "GET", path, &[("Authorization", &format!("Bearer {token}"))], "")
    }

    /// A client over the native protocol, with or without the development certificate, whose name is `local`.
    async fn client_as(&self, credentials: Option<Credentials>, has_certificate: bool) -> Result<Client, ClientError> {
        let (all, only_ca) = (self.directory.path().join("state/quorate"), self.directory.path());
        std::fs::copy(all.join("ca.pem"), only_ca.join("ca.pem")).unwrap();
        let tls = TlsFiles::in_dir(if has_certificate { &all } else { only_ca });
        let endpoints = self.nodes.values().map(|node| format!("127.0.0.1:{}", node.listen));
        Client::builder()
            .endpoints(endpoints)
            .request_timeout(TIMEOUT)
            .tls(tls)
            .credentials(credentials)
            .connect()
            .await
    }
}

#[track_caller]
fn assert_denied<T>(outcome: Result<T, ClientError>) {
    let error = outcome.err();
    assert!(matches!(error, Some(ClientError::Denied { .. })), "{error:?}");
}

async fn roles_hold_on_open_connections_of_the_client_protocol(engine: &'static str) {
    let cluster = Cluster::start(engine, 3).await;
    let certified = cluster.client_as(None, true).await.unwrap();
    certified.put("other", "secret").await.unwrap();
    assert_denied(cluster.client_as(None, false).await);
    let root = cluster.enable_auth().await;
    assert_denied(certified.put("a/k", "").await);
    assert_denied(cluster.client_as(None, true).await);
    assert_denied(cluster.client_as(None, false).await);
    assert_denied(cluster.client_as(Some(Credentials::token("root.wrong")), true).await);
    cluster.add_user(&root, "local", "write a/");
    certified.put("a/k", "in a new session").await.unwrap();

    let token = cluster.add_user(&root, "ada", "read,write a/");
    run_with_input(&mut cluster.kv(&["user", "passwd", "ada", "--token", &root, PATIENT]), "a password\n").ok();
    let with_password = cluster.client_as(Some(Credentials::password("ada", "a password")), true).await.unwrap();
    let ada = cluster.client_as(Some(Credentials::token(token)), false).await.unwrap();
    let mut watch = ada.watch("a/k", None).await.unwrap();
    let (first, denied, last) = tokio::join!(ada.put("a/k", "v"), ada.put("other", ""), ada.put("a/new", ""));
    assert_eq!((first.unwrap().version, last.unwrap().version), (2, 1));
    assert_denied(denied);
    assert_eq!(watch.next().await.unwrap().unwrap().item, with_password.get("a/k").await.unwrap());
    assert_eq!(ada.scan(KeyRange::prefix("a/")).next().await.unwrap().unwrap().key.0, "a/k");
    assert_denied(ada.get("other").await);
    assert_denied(ada.scan(KeyRange::prefix("")).next().await.unwrap());
    assert_denied(ada.watch("", None).await);

    cluster.kv_as(&root, "user remove ada").ok();
    certified.put("a/k", "too late").await.unwrap();
    assert_denied(watch.next().await.unwrap());
    assert_denied(ada.put("a/k", "").await);
    assert_denied(with_password.get("a/k").await);
}

async fn users_survive_a_join_a_switch_a_restart_and_a_restore(engine: &'static str) {
    let other = if engine == "raft" { "paxos" } else { "raft" };
    let mut cluster = Cluster::start(engine, 2).await;
    cluster.output_of("put a/k v");
    let root = cluster.enable_auth().await;
    let ada = cluster.add_user(&root, "ada", "read a/");
    let assert_roles = |cluster: &Cluster, id| {
        let path = "/v1/kv/a/k?consistency=stale";
        assert_eq!(cluster.get_as(id, &ada, path).body(), "v");
        assert_eq!(ask(&cluster.http(id), "GET", path, &[], "").status, 401);
    };

    cluster.add_joining_node(3, 1, &["--learner"]);
    cluster.run(3);
    wait_for("the new node is ready", async || {
        assert_eq!(cluster.try_get::<serde_json::Value>(3, "/v1/kv?consistency=stale").await.filter(has_items), None);
        cluster.is_ready(3).await.then_some(())
    })
    .await;
    assert_roles(&cluster, 3);

    run(&mut cluster.kv_at(&[3], &["engine", "switch", other, "--token", &root])).ok();
    cluster.kv_as(&ada, "put a/k w").fails(1, &["permission denied"]);
    cluster.kv_as(&root, "snapshot save backup").ok();
    let digests = wait_for("all nodes have the same index", async || {
        let digests = [1, 2, 3].map(|id| cluster.get_as(id, &root, "/v1/digest").json());
        digests.iter().all(|digest| digest["index"] == digests[0]["index"]).then_some(digests)
    })
    .await;
    assert!(digests.iter().all(|digest| digest["digest"].is_string() && *digest == digests[0]), "{digests:?}");

    cluster.kill_all();
    let mark = cluster.mark(1);
    cluster.run(1);
    cluster.line(&[mark], "the cluster has users").await;
    assert_roles(&cluster, 1);
    cluster.kv_as(&root, "snapshot save without-quorum --stale").ok();

    let mut restored = Cluster::new(engine, 1, &QUICK_ELECTIONS);
    restore(&cluster.directory.path().join("backup"), &restored.data_dir(1), engine, 1).ok();
    restored.run(1);
    wait_for("the restored node is ready", async || restored.is_ready(1).await.then_some(())).await;
    assert_roles(&restored, 1);
}

async fn a_member_that_was_down_serves_nobody_whose_access_has_ended(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    cluster.output_of("put a/k v");
    cluster.kill(3);
    let root = cluster.add_user("", "root", "admin ''");
    cluster.kv_as(&root, "auth enable --timeout-ms=2000").fails(1, &["not confirmed by node 3"]);
    cluster.run(3);
    wait_for("all members confirm", async || (cluster.kv_as(&root, "auth enable").status == Some(0)).then_some(()))
        .await;
    let ada = cluster.add_user(&root, "ada", "admin ''");
    // No later write stores that this entry is committed, so the node restarts without having applied it.
    cluster.kv_as(&root, &format!("user remove ada {PATIENT}")).ok();

    cluster.kill_all();
    let mark = cluster.mark(3);
    cluster.run(3);
    cluster.line(&[mark], "the cluster has users").await;
    let paths = ["kv/a/k?consistency=stale", "snapshot?consistency=stale", "watch?from_revision=1", "status"];
    std::thread::scope(|scope| {
        for (path, token) in paths.iter().flat_map(|path| [(path, ""), (path, &*ada)]) {
            let (address, bearer) = (cluster.http(3), format!("Bearer {token}"));
            scope.spawn(move || {
                let headers = Vec::from_iter((!token.is_empty()).then_some(("Authorization", &*bearer)));
                let status = ask(&address, "GET", &format!("/v1/{path}"), &headers, "").status;
                assert!([401, 503].contains(&status), "{path}: {status}");
            });
        }
    });
}

async fn a_removed_node_serves_no_user(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    cluster.output_of("put a/k v");
    let root = cluster.enable_auth().await;
    let stale_read = |cluster: &Cluster| cluster.get_as(3, &root, "/v1/kv/a/k?consistency=stale").status;
    assert_eq!(stale_read(&cluster), 200);
    cluster.kv_as(&root, "members demote 3").ok();
    cluster.kv_as(&root, "members remove 3").ok();
    wait_for("the removed node refuses", async || (stale_read(&cluster) == 503).then_some(())).await;

    cluster.logged(3, "snapshot taken").await;
    cluster.kill(3);
    let mark = cluster.mark(3);
    cluster.run(3);
    cluster.line(&[mark], "serving").await;
    assert_eq!(stale_read(&cluster), 503);
}

fn has_items(page: &serde_json::Value) -> bool {
    page["items"][0].is_object()
}

tests!(
    each_engine: [a_member_that_was_down_serves_nobody_whose_access_has_ended, a_removed_node_serves_no_user, users_survive_a_join_a_switch_a_restart_and_a_restore],
    quepaxa: [roles_hold_on_open_connections_of_the_client_protocol],
);

#[tokio::test]
async fn the_audit_log_has_each_administrative_request_but_no_secret_and_no_forged_line() {
    let cluster = Cluster::start_with("raft", 1, &["--log-level", "error"]).await;
    let root = cluster.enable_auth().await;
    run_with_input(&mut cluster.kv(&["user", "add", "ada", "--password", "--token", &root, PATIENT]), "hidden words\n")
        .ok();
    cluster.kv_as(&root, "user add x\"\nforged").ok();
    cluster.kv_as(&root, "user add x\"\nforged").fails(1, &[r#"the name 'x\"\nforged' is in use"#]);
    assert!(cluster.kv_as(&root, "user list").ok().contains(r#"'x\"\nforged'"#));
    cluster.kv_as("hidden.words", "user list").fails(1, &["401"]);
    assert_eq!(ask(&cluster.http(1), "DELETE", "/v1/members/1?token=hidden", &[], "").status, 401);
    for line in [
        r#"who="token:root" from=127.0.0.1 action="POST /v1/auth: add user ada" outcome="ok" status=200"#,
        r#"action="POST /v1/auth: add user 'x\\\"\\nforged'" outcome="ok" status=200"#,
        r#"action="POST /v1/auth: add user 'x\\\"\\nforged'" outcome="failed" status=409"#,
        r#"who="token:?" from=127.0.0.1 action="GET /v1/users" outcome="denied""#,
        r#"who="anonymous" from=127.0.0.1 action="DELETE /v1/members/1" outcome="denied" status=401"#,
    ] {
        cluster.logged(1, line).await;
    }
    let log = cluster.log_of(1);
    assert!(!log.contains("hidden") && !log.contains(&root) && !log.contains("\nforged"), "{log}");
}

#[tokio::test]
async fn the_audit_log_omits_requests_for_keys_and_can_be_turned_off() {
    for (level, is_on) in [("info", true), ("info,audit=off", false)] {
        let mut cluster = Cluster::start_with("raft", 1, &["--log-level", level]).await;
        cluster.output_of("put k v");
        cluster.output_of("user list");
        // A node that stops writes its last lines.
        cluster.signal(1, "TERM");
        cluster.wait_for_exit(1).await;
        let log = cluster.log_of(1);
        assert!(log.contains("GET /v1/users") == is_on && !log.contains("/v1/kv/k"), "{log}");
    }
}

#[tokio::test]
async fn every_client_command_sends_its_credentials() {
    let cluster = Cluster::start("paxos", 1).await;
    let root = cluster.enable_auth().await;
    let bench = |protocol| format!("bench --protocol {protocol} --keys 4 --clients 2 --warmup 0 --count 20");
    for line in ["status", "members", "session list", "lock name -- true", &bench("native"), &bench("http")] {
        cluster.kv_as(&root, line).ok();
        cluster.kv_as("", line).fails(1, &["needs a user"]);
    }
    // This address reaches the node, but is not known to be loopback.
    let endpoint = format!("0.0.0.0:{}", cluster.nodes[&1].http);
    cluster.kv_as(&root, &format!("user list --endpoints {endpoint}")).fails(1, &["need HTTPS"]);
    cluster.kv_as(&root, &format!("user list --endpoints http://{endpoint}")).ok();
}

/// Each command must succeed unless the page shows an error, and print what the page shows, up to a `…`.
#[tokio::test]
async fn the_commands_of_the_security_page_work() {
    let blocks = include_str!("../../../docs/security.md").split("```console").skip(1);
    let steps = blocks.flat_map(|block| block.split_once("\n```").unwrap().0.split("\n$ ").skip(1));
    let steps: Vec<_> = steps.map(|step| step.split_once('\n').unwrap_or((step, ""))).collect();
    let script: Vec<_> = steps.iter().map(|(command, _)| format!("{command} 2>&1; printf '\\1%s\\2' $?")).collect();

    let (cluster, programs) = (Cluster::start("raft", 1).await, TempDir::new().unwrap());
    std::os::unix::fs::symlink(PROGRAM, programs.path().join("kv")).unwrap();
    let mut shell = Command::new("/bin/sh");
    shell.env_clear().env("PATH", programs.path()).env("QUORATE_ENDPOINTS", cluster.http(1));
    let output = run(shell.args(["-c", &script.join("\n")])).ok();
    let results: Vec<_> = output.split_terminator('\u{2}').map(|result| result.split_once('\u{1}').unwrap()).collect();
    assert!(steps.len() > 20 && results.len() == steps.len(), "{output}");
    for ((command, shown), (printed, status)) in steps.into_iter().zip(results) {
        assert_eq!(status != "0", shown.starts_with("kv-service: "), "{command}: {printed}");
        assert!(printed.starts_with(shown.trim_end_matches('…')), "{command}: {printed}");
    }
}
