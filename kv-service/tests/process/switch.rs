//! Switches of the engine, as clients and operators see them.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use kv_client::protocol::{ErrorCode, SwitchRequest};
use kv_client::{Expect, HttpClient};
use serde_json::json;

use crate::backup::start_restored;
use crate::cli::{program, run};
use crate::harness::{Cluster, QUICK_ELECTIONS, TIMEOUT, wait_for};
use crate::raw_http::ask;

const ENGINES: [&str; 3] = ["raft", "paxos", "quepaxa"];

/// Returns the engines that a cluster can switch to from this engine.
fn other_engines(engine: &str) -> Vec<&'static str> {
    ENGINES.into_iter().filter(|other| *other != engine).collect()
}

/// Returns the engine of an era, in a test that alternates between two engines.
fn engine_of_era(first: &'static str, era: u32) -> &'static str {
    if era.is_multiple_of(2) { first } else { other_engines(first)[0] }
}

impl Cluster {
    /// Works like [`Cluster::switch_to`], and alternates between the first engine and one other engine.
    pub async fn switch_to_era(&self, era: u32, nodes: &[u64]) {
        self.switch_to(engine_of_era(self.engine, era), era, nodes).await;
    }

    /// Forces the switch that begins this era through these nodes. Repeats the request during an election or another
    /// change.
    pub async fn switch_to(&self, engine: &str, era: u32, nodes: &[u64]) {
        let client = HttpClient::new(nodes.iter().map(|id| self.http(*id))).unwrap();
        let request = SwitchRequest { engine: engine.into(), force: true, dry_run: false };
        let passes = |code: ErrorCode| code.is_transient() || code == ErrorCode::ChangePending;
        let reply = wait_for("the engine is switched", async || {
            let outcome = client.switch_engine(&request, TIMEOUT / 4).await;
            outcome.inspect_err(|error| assert!(error.code().is_none_or(passes), "{error}")).ok()
        })
        .await;
        assert_eq!((reply.engine, reply.era), (request.engine, era));
    }

    /// Waits for the result of [`Cluster::switch_to_era`] at every running node.
    pub async fn wait_for_era(&self, era: u32) {
        self.wait_for_engine(engine_of_era(self.engine, era), era).await;
    }

    /// Waits until every running node is in this era and knows a leader, and asserts that it runs this engine.
    pub async fn wait_for_engine(&self, engine: &str, era: u32) {
        for id in self.running() {
            let status = self.wait_for_status(id, "a node is in the era", |it| it.era == era && it.leader_id.is_some());
            assert_eq!(status.await.engine, engine);
        }
    }
}

/// Makes a stale read of the key `mine` over a connection that stays open.
fn read_stale(connection: &mut BufReader<TcpStream>) {
    connection.get_mut().write_all(b"HEAD /v1/kv/mine?consistency=stale HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let head: Vec<String> = connection.lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    assert!(head.first().is_some_and(|line| line.contains(" 200 ")), "{head:?}");
}

async fn connections_sessions_watches_and_revisions_continue(engine: &'static str) {
    // Longer than the test: the new engine must not wait for an election timeout.
    let cluster = Cluster::start_with(engine, 3, &["--election-timeout-ms", "120000"]).await;
    let client = cluster.client(&[1, 2, 3]).await;
    let mut revision = client.put_ephemeral("mine", "v", Expect::Any).await.unwrap().revision;
    let session = client.session_id().unwrap();
    let mut watch = client.watch("log", Some(revision)).await.unwrap();
    cluster.assert_same_tables().await;
    // Unlike the client libraries, these never connect again.
    let mut events = ask(&cluster.http(2), "GET", "/v1/watch?prefix=log", &[], "");
    let mut connections = [1, 2, 3].map(|id| BufReader::new(TcpStream::connect(cluster.http(id)).unwrap()));
    let opened = ask(&cluster.http(1), "POST", "/v1/sessions", &[], r#"{"ttl_ms":60000}"#).json();

    for era in 1..=4 {
        let (at, number) = ([u64::from(era % 3 + 1)], era.to_string());
        let headers = [("Quorate-Session", opened["session"].as_str().unwrap()), ("Quorate-Request", &number)];
        let append = || ask(&cluster.http(at[0]), "POST", "/v1/kv/log/append", &headers, "h").json();
        let before = append();
        assert_eq!(before["revision"], revision + 1);
        let stale_reads = wait_for("the switch ends", async || {
            connections.iter_mut().for_each(read_stale);
            None::<()>
        });
        tokio::select! {
            () = stale_reads => unreachable!(),
            () = async { cluster.switch_to_era(era, &at).await; cluster.wait_for_era(era).await } => {}
        }
        assert_eq!(append(), before, "a repeated request gets the first answer");
        assert_eq!(client.append("log", "q").await.unwrap().revision, revision + 2);
        for _ in 0..2 {
            revision += 1;
            assert_eq!(watch.next().await.unwrap().unwrap().revision, revision);
            let event = std::iter::from_fn(|| events.line()).find(|line| line.contains("\"key\"")).unwrap();
            assert!(event.contains(&format!("\"revision\":{revision},")), "{event}");
        }
    }
    assert_eq!(client.get("mine").await.unwrap().unwrap().session, Some(session));
    client.close().await.unwrap();
    assert_eq!(cluster.http_client(&[3]).get("mine").await.unwrap(), None);
}

async fn the_command_checks_the_members_and_can_be_repeated(engine: &'static str) {
    let mut cluster = Cluster::start_with(engine, 3, &["--election-timeout-ms", "10000"]).await;
    let other = engine_of_era(engine, 1);
    let shown = cluster.output_of("engine");
    let targets = other_engines(engine).join(" or ");
    assert_eq!(shown, format!("{engine}, era 0; bootstrapped with {engine}, can switch to {targets}\n"));
    run(&mut cluster.kv(&["engine", "switch", "pigeon"])).fails(2, &["'pigeon'", "raft, paxos, quepaxa"]);
    run(&mut cluster.kv(&["engine", "switch"])).fails(2, &["ENGINE"]);
    for id in 1..=3 {
        let dry = run(&mut cluster.kv_at(&[id], &["engine", "switch", other, "--dry-run"])).ok();
        assert!(dry.matches("yes").count() == 9 && dry.contains("ready to switch"), "{dry}");
    }
    assert_eq!(cluster.output_of(&format!("engine switch {other}")), format!("switched to {other}, era 1\n"));
    assert!(cluster.repl(&format!("engine switch {other}\n"), &[]).ok().contains("runs already, era 1"));
    let status = cluster.output_of("status");
    assert!(status.starts_with(other) && status.contains("era 1") && status.contains(" e1:"), "{status}");

    // All three nodes are asked at once.
    tokio::join!(cluster.switch_to_era(2, &[1]), cluster.switch_to_era(2, &[2]), cluster.switch_to_era(2, &[3]));
    cluster.wait_for_era(2).await;

    let down = cluster.others(cluster.leader().await)[0];
    cluster.kill(down);
    let words = ["not ready", &format!("node {down} "), "--force"];
    run(&mut cluster.kv(&["engine", "switch", other, "--dry-run"])).fails(1, &words);
    run(&mut cluster.kv(&["engine", "switch", other])).fails(1, &words);
    assert_eq!(cluster.output_of(&format!("engine switch {other} --force")), format!("switched to {other}, era 3\n"));
}

async fn a_switched_node_restarts_under_any_name_and_its_backup_is_restored(engine: &'static str) {
    let mut cluster = Cluster::start_with(engine, 1, &QUICK_ELECTIONS).await;
    let other = engine_of_era(engine, 1);
    cluster.switch_to_era(1, &[1]).await;
    cluster.http_client(&[1]).put("k", "v").await.unwrap();
    for (name, reads) in [("raft", "index"), ("paxos", "quorum"), ("quepaxa", "index")] {
        cluster.kill(1);
        let found = &cluster.inspect(1)["identity"];
        assert_eq!(json!([found["engine"], found["era"], found["first_engine"]]), json!([other, 1, engine]));
        cluster.node(1).engine_flags = Some(vec!["--engine", name, "--reads", reads]);
        cluster.run(1);
        cluster.wait_for_era(1).await;
        assert_eq!(cluster.http_client(&[1]).get("k").await.unwrap().as_deref(), Some("v"));
    }

    let backup = cluster.directory.path().join("backup");
    run(cluster.kv(&["snapshot", "save"]).arg(&backup)).ok();
    run(program(cluster.directory.path()).args(["snapshot", "status"]).arg(&backup)).ok();
    for name in ENGINES {
        let restored = start_restored(&backup, name, 1).await;
        restored.wait_for_era(0).await;
        restored.switch_to_era(1, &[1]).await;
        assert_eq!(restored.http_client(&[1]).get("k").await.unwrap().as_deref(), Some("v"));
    }
}

async fn nodes_join_a_switched_cluster_under_any_name_or_none(engine: &'static str) {
    let mut cluster = Cluster::start_with(engine, 1, &["--election-timeout-ms", "2000"]).await;
    cluster.http_client(&[1]).put("k", "v").await.unwrap();
    for (era, flags) in [(1, vec!["--engine", engine_of_era(engine, 1)]), (2, vec![]), (3, vec!["--engine", engine])] {
        cluster.switch_to_era(era, &[1]).await;
        let id = u64::from(era) + 1;
        cluster.add_joining_node(id, 1, &[]);
        cluster.node(id).engine_flags = Some(flags);
        cluster.run(id);
        cluster.logged(id, "this node votes").await;
    }
    // The new nodes start again without the member at which they joined.
    cluster.assert_same_tables().await;
    cluster.kill_all();
    (2..=4).for_each(|id| cluster.run(id));
    cluster.wait_for_era(3).await;
    assert_eq!(cluster.http_client(&[4]).get("k").await.unwrap().as_deref(), Some("v"));
    cluster.assert_same_tables().await;
}

tests!(
    each_engine: [
        connections_sessions_watches_and_revisions_continue,
        the_command_checks_the_members_and_can_be_repeated,
        a_switched_node_restarts_under_any_name_and_its_backup_is_restored,
        nodes_join_a_switched_cluster_under_any_name_or_none,
    ],
);

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_with_join_rejects_wrong_flags_and_an_unreadable_store_without_the_cluster() {
    let mut cluster = Cluster::start("raft", 1).await;
    cluster.add_joining_node(2, 1, &[]);
    cluster.node(2).engine_flags = Some(Vec::new());
    cluster.run(2);
    cluster.logged(2, "this node votes").await;
    cluster.kill_all();
    let start = |flags: &[&str]| run(cluster.command(2, &cluster.data_dir(2)).args(flags));
    start(&["--engine", "paxos"]).fails(1, &["it runs raft, not paxos"]);
    for file in ["log/CURRENT", "log.manifest"] {
        std::fs::write(cluster.data_dir(2).join(file), "damaged").unwrap();
    }
    start(&[]).fails(1, &["log"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_with_a_fixed_write_quorum_switches_only_to_engines_that_support_it() {
    let cluster = Cluster::start_with("raft", 3, &["--write-quorum", "1"]).await;
    assert_eq!(cluster.output_of("engine"), "raft, era 0; bootstrapped with raft, can switch to paxos\n");
    for era in 1..=2 {
        let words = ["quepaxa", "only majorities", "write quorum is 1"];
        run(&mut cluster.kv(&["engine", "switch", "quepaxa", "--force"])).fails(1, &words);
        cluster.switch_to_era(era, &[1, 2, 3]).await;
        cluster.wait_for_era(era).await;
    }
}
