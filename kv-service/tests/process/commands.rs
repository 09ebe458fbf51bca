//! The commands of the command line and of the prompt, against real clusters.

use std::fs;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use kv_client::protocol::StatusReply;
use kv_client::{Client, TlsFiles};
use local_cluster::base_port;
use serde_json::Value;
use tempfile::TempDir;

use crate::cli::{Running, program, run, run_with_input};
use crate::harness::{Cluster, free_port, signal, wait_for};

async fn every_command_works_on_any_node(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    keys_are_read_and_written(&cluster);
    keys_with_a_prefix_are_deleted_and_counted(&cluster);
    a_transaction_comes_from_flags_or_lines(&cluster);
    conditions_and_consistency_are_flags(&cluster);
    the_prompt_executes_the_lines_after_a_failed_one(&cluster);
    a_watch_prints_past_and_new_changes_in_order(&cluster);
    an_ephemeral_key_lives_as_long_as_its_process_or_session(&cluster);
    one_process_at_a_time_holds_a_lock(&cluster);
    a_process_that_lost_its_place_in_the_queue_does_not_start_its_command(&cluster);
    a_lost_lock_stops_every_process_of_the_command(&cluster);
    commands_for_nodes_print_tables_and_json(&cluster);

    cluster.assert_same_tables().await;
    let last = cluster.wait_until_up(1).await.last_index;
    cluster.kill(1);
    let text = run(program(cluster.directory.path()).arg("inspect").arg(cluster.data_dir(1))).ok();
    assert!(text.contains(engine) && text.contains(&last.to_string()), "{text}");
    cluster.start_all().await;
    assert_eq!(cluster.http_client(&[1]).get("k").await.unwrap().as_deref(), Some("2"), "inspecting changes nothing");
}

async fn a_write_right_after_the_death_of_the_leader_takes_effect_once(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    for round in 1..=3 {
        let leader = cluster.leader().await;
        let mut append = cluster.kv(&["append", "a", "x"]);
        let mut cas = cluster.kv(&["cas", "c", &(round - 1).to_string(), &round.to_string()]);
        cluster.output_of(&format!("put c {}", round - 1));
        cluster.kill(leader);
        run(&mut append).ok();
        run(&mut cas).ok();
        assert_eq!(cluster.output_of("get a"), "x".repeat(round));
        cluster.start_all().await;
    }
}

async fn without_a_majority_a_write_changes_nothing_and_soon_names_the_cause(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 3).await;
    let last = cluster.others(cluster.leader().await)[0];
    let mut put = cluster.kv(&["put", "a", "2"]);
    for id in cluster.others(last) {
        cluster.kill(id);
    }
    cluster.wait_for_status(last, "it misses the leader", |status| status.leader_id.is_none()).await;
    if engine == "quepaxa" {
        // A node accepts writes without a leader as long as it hears from a majority.
        let is_alone = |status: &StatusReply| status.members.iter().all(|it| it.id == last || it.http.is_none());
        cluster.wait_for_status(last, "it misses the other follower", is_alone).await;
    }
    let since = Instant::now();
    let error = run(&mut put).fails(1, &["1 of 3 voters answers, 2 are needed; start node "]);
    assert!(!error.contains("may still take effect"), "{error}");
    // The command would wait for 10 s.
    assert!(since.elapsed() < Duration::from_secs(7), "{:?}", since.elapsed());
}

tests!(
    each_engine: [
        every_command_works_on_any_node,
        a_write_right_after_the_death_of_the_leader_takes_effect_once,
        without_a_majority_a_write_changes_nothing_and_soon_names_the_cause,
    ],
);

#[tokio::test(flavor = "multi_thread")]
async fn errors_name_the_cause_in_the_cluster() {
    let mut cluster = Cluster::start("raft", 3).await;
    let peers = format!("127.0.0.1:{}", cluster.nodes[&1].listen);
    let wrong_port = run(&mut cluster.kv(&["get", "a", "--endpoints", &peers]));
    wrong_port.fails(1, &[&peers, "for peers and the Rust client", "use its HTTP port"]);
    let tls = TlsFiles::in_dir(cluster.directory.path().join("state/quorate"));
    let client = Client::builder().endpoints([cluster.http(1)]).tls(tls).request_timeout(Duration::from_secs(5));
    let wrong_port = client.connect().await.unwrap_err().to_string();
    assert!(wrong_port.contains(&cluster.http(1)) && wrong_port.contains("port for peers"), "{wrong_port}");
    run(cluster.kv(&["bench"]).env("XDG_STATE_HOME", cluster.directory.path().join("none"))).fails(1, &["--tls-dir"]);

    let leader = cluster.leader().await;
    let [first, second] = cluster.others(leader)[..] else { panic!("three nodes run") };
    cluster.kill(first);
    wait_for("the dead member is shown", async || {
        let members = cluster.output_of("members");
        let line = members.lines().find(|line| line.starts_with(&first.to_string())).unwrap();
        line.ends_with("unreachable").then_some(())
    })
    .await;
    cluster.kill(second);
    let words = ["1 of 3 voters answers, 2 are needed; start node ", &format!("node {second} (")];
    run(&mut cluster.kv(&["put", "a", "2", "--timeout-ms", "3000"])).fails(1, &words);
}

fn keys_are_read_and_written(cluster: &Cluster) {
    let on = |id: u64, arguments: &[&str]| run(&mut cluster.kv_at(&[id], arguments));
    on(1, &["put", "a", "1"]).ok();
    assert_eq!(on(2, &["get", "a"]).ok().trim_end(), "1");
    on(3, &["append", "a", "23"]).ok();
    on(2, &["put", "b", "x"]).ok();
    let listed = on(3, &["scan"]).ok();
    assert!(listed.contains('a') && listed.contains("123") && listed.contains('b'), "{listed}");
    on(1, &["del", "a"]).ok();
    on(2, &["get", "a"]).fails(1, &[]);
    on(2, &["put", "b", "y", "--expect-version", "7"]).fails(1, &[]);
    assert_eq!(on(1, &["get", "b"]).ok().trim_end(), "x");
}

fn keys_with_a_prefix_are_deleted_and_counted(cluster: &Cluster) {
    let puts: String = (0..250).map(|number| format!("set d/{number} x\n")).collect();
    cluster.repl(&puts, &[]).ok();
    assert_eq!(cluster.output_of("del --prefix d/1"), "deleted 111 keys\n");
    assert_eq!(cluster.output_of("rm --prefix d/ --json"), "{\"deleted\":139}\n");
    assert_eq!(cluster.output_of("ls d/"), "");
    assert_eq!(cluster.output_of("del --prefix d/"), "deleted 0 keys\n");
}

fn a_transaction_comes_from_flags_or_lines(cluster: &Cluster) {
    let txn = |flags: &[&str]| run(&mut cluster.kv(&[&["txn"], flags].concat()));
    let swap = ["--if", "t missing", "--then", "put t 'a b'", "--then", "get t", "--else", "get t"];
    assert!(txn(&swap).ok().starts_with("then, revision "));
    let refused = txn(&swap).ok();
    assert!(refused.starts_with("else, revision ") && refused.ends_with("get t: a b\n"), "{refused}");
    txn(&["--then", "push t"]).fails(2, &["'push t'", "put KEY VALUE"]);
    let lines = "if t = 'a b'\nif t version = 1\nthen del t\n";
    assert!(run_with_input(&mut cluster.kv(&["txn"]), lines).ok().ends_with("del t: deleted\n"));
    let prompt = cluster.repl("txn --then 'put t 1' --then 'append u 2'\ntxn\n", &[]);
    assert!(prompt.stdout.contains("append u: version 1") && prompt.stderr.contains("no operation"), "{prompt:?}");
    cluster.output_of("del t");
    cluster.output_of("del u");
}

fn conditions_and_consistency_are_flags(cluster: &Cluster) {
    let kv = |line: &str| run(&mut cluster.kv(&line.split(' ').collect::<Vec<_>>()));
    kv("put k 1 --if-absent").ok();
    kv("put k 2 --if-absent").fails(1, &[]);
    kv("put k 2 --if-version 1").ok();
    kv("put k 3 --if-revision 999").fails(1, &[]);
    for level in ["linearizable", "lease"] {
        assert_eq!(kv(&format!("get k --consistency {level}")).ok(), "2");
    }
    assert_eq!(kv("get k --consistency fresh").status, Some(2));
}

fn the_prompt_executes_the_lines_after_a_failed_one(cluster: &Cluster) {
    let well = cluster.repl("put p 1\n# a comment\n\nappend p 2\ncas p 12 'x y'\nget p\n", &[]);
    assert!(well.stderr.is_empty(), "{well:?}");
    let said = well.ok();
    assert!(said.ends_with("x y\n") && said.contains("version 3") && !said.contains('>'), "{said}");

    assert!(cluster.repl("put dash -\nappend dash -\nget dash\n", &[]).ok().ends_with("--\n"));
    let ill = cluster.repl("gte p\nget nothing\ncas p no y\nput b \\x00\\xff\nget \"b\n", &[]);
    assert_eq!(ill.status, Some(1), "{ill:?}");
    for word in ["line 1: ", "'get'", "line 2: ", "nothing", "line 3: ", "x y", "line 5: ", "4 of 5 lines"] {
        assert!(ill.stderr.contains(word), "{word} is missing in {}", ill.stderr);
    }
    assert_eq!(cluster.kv(&["get", "b"]).output().unwrap().stdout, b"\x00\xff");
    assert_eq!(cluster.output_of("get b --hex"), "00ff\n");
}

fn commands_for_nodes_print_tables_and_json(cluster: &Cluster) {
    let text = cluster.repl("put a 1\nstatus\nlog\nmembers\nping\nkv\nscan\nhelp\nhelp put\n", &[]).ok();
    assert!(text.contains("leader") && text.contains(cluster.engine) && !text.contains('\x1b'), "{text}");
    let json = cluster.repl("put a 1\nstatus\nlog\nmembers\nping\nkv\nscan\nget a\n", &["--json"]).ok();
    assert_eq!(json.lines().count(), 8, "{json}");
    json.lines().for_each(|line| drop(serde_json::from_str::<Value>(line).unwrap()));
    cluster.repl("prepare 1\n", &[]).ok();
    assert!(cluster.repl("transfer\n", &[]).ok().contains("leads"));
}

fn a_watch_prints_past_and_new_changes_in_order(cluster: &Cluster) {
    cluster.repl("put w/a 1\nput other 1\nput w/b 2\ndelete w/a\n", &[]).ok();
    let seen = cluster.output_of("watch w/ --from-revision 1 --count 3");
    let parts: Vec<Vec<&str>> = seen.lines().map(|line| line.split('\t').collect()).collect();
    assert_eq!(parts[0][1..], ["put", "w/a", "1"]);
    assert_eq!(parts[1][1..], ["put", "w/b", "2"]);
    assert_eq!(parts[2][1..], ["delete", "w/a"]);

    let mut watch = Running::start(&mut cluster.kv(&["watch", "w/", "--from-revision", "1", "--json"]));
    for _ in 0..3 {
        serde_json::from_str::<Value>(&watch.line()).unwrap();
    }
    cluster.output_of("put w/c 3");
    assert!(watch.line().contains("\"event\":\"put\""));
    assert_eq!(watch.interrupt(), Some(0));
}

fn an_ephemeral_key_lives_as_long_as_its_process_or_session(cluster: &Cluster) {
    let mut owner = Running::start(&mut cluster.kv(&["put", "e", "here", "--ephemeral"]));
    assert!(owner.line().starts_with("version 1"));
    assert_eq!(cluster.output_of("get e"), "here");
    assert_eq!(owner.interrupt(), Some(0));
    run(&mut cluster.kv(&["get", "e"])).fails(1, &[]);

    let id = cluster.output_of("session open --ttl 600");
    let id = id.trim_end();
    cluster.output_of(&format!("put e again --ephemeral --session {id}"));
    cluster.output_of(&format!("append e ! --session {id}"));
    cluster.output_of(&format!("session keep {id} --once"));
    assert!(cluster.output_of(&format!("session close {id}")).starts_with("ended"));
    run(&mut cluster.kv(&["put", "e", "late", "--session", id])).fails(1, &["session"]);
}

fn one_process_at_a_time_holds_a_lock(cluster: &Cluster) {
    let shared = cluster.directory.path().join("counter");
    fs::write(&shared, "0").unwrap();
    // Not atomic: two at a time would lose one.
    let script = format!("n=$(cat {0}); sleep 0.05; echo $((n + 1)) > {0}; exit 7", shared.display());
    let lock = |_| cluster.kv(&["lock", "counter", "--", "sh", "-c", &script]).stderr(Stdio::null()).spawn().unwrap();
    let children: Vec<Child> = (0..5).map(lock).collect();
    for mut child in children {
        assert_eq!(child.wait().unwrap().code(), Some(7));
    }
    assert_eq!(fs::read_to_string(&shared).unwrap().trim(), "5");
    assert_eq!(cluster.output_of("scan locks/"), "", "all are released");
    assert_eq!(run(&mut cluster.kv(&["lock", "counter", "--", "no-such-command-here"])).status, Some(127));
}

/// Waits until `count` processes have queued for the lock; returns their keys.
fn queue(cluster: &Cluster, name: &str, count: usize) -> Vec<String> {
    let seen = cluster.output_of(&format!("watch locks/{name}/ --from-revision 1 --count {count}"));
    seen.lines().map(|line| line.split('\t').nth(2).unwrap().to_owned()).collect()
}

fn a_process_that_lost_its_place_in_the_queue_does_not_start_its_command(cluster: &Cluster) {
    let script = "echo holds; exec sleep 1000";
    let mut holder = Running::start(&mut cluster.kv(&["lock", "q", "--", "sh", "-c", script]));
    assert_eq!(holder.line(), "holds");
    let mut waits = cluster.kv(&["lock", "q", "--", "echo", "started"]);
    let waits = waits.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    cluster.output_of(&format!("delete {}", queue(cluster, "q", 2)[1]));
    assert_eq!(holder.interrupt(), Some(128 + 2), "the interrupt was passed on");
    let waited = waits.wait_with_output().unwrap();
    assert_eq!((waited.status.code(), &waited.stdout[..]), (Some(1), &b""[..]), "{waited:?}");
    assert!(String::from_utf8_lossy(&waited.stderr).contains("lost"), "{waited:?}");
}

fn a_lost_lock_stops_every_process_of_the_command(cluster: &Cluster) {
    let script = "sleep 1000 & echo holds; wait";
    let mut holder = Running::start(&mut cluster.kv(&["lock", "l", "--ttl", "1", "--", "sh", "-c", script]));
    assert_eq!(holder.line(), "holds");
    cluster.output_of(&format!("session close {}", queue(cluster, "l", 1)[0].rsplit('/').next().unwrap()));
    assert_eq!(holder.child.wait().unwrap().code(), Some(1));
    // The output ends when its last process has ended.
    assert_eq!(holder.line(), "");
}

#[test]
fn the_exit_status_is_2_for_wrong_usage_and_1_without_a_node() {
    let directory = TempDir::new().unwrap();
    let typo = run(program(directory.path()).arg("statsu"));
    assert_eq!(typo.status, Some(2));
    assert!(typo.stderr.contains("status"), "a typo gets a suggestion");
    let unused = format!("127.0.0.1:{}", free_port());
    run(program(directory.path()).args(["get", "a", "--endpoints", &unused])).fails(1, &[]);
}

/// The commands of the relay cut and heal the cluster's links.
#[tokio::test(flavor = "multi_thread")]
async fn a_local_cluster_with_a_relay_serves_until_ctrl_c() {
    let directory = TempDir::new().unwrap();
    let (base, _held) = base_port().unwrap();
    let (control, endpoint) = (format!("127.0.0.1:{}", base + 100), format!("127.0.0.1:{}", base + 1002));
    let kv = |arguments: &[&str]| run(program(directory.path()).args(arguments));
    let puts = || kv(&["put", "a", "1", "--timeout-ms", "300", "--endpoints", &endpoint]).status == Some(0);
    let relay = |arguments: &[&str]| -> Vec<Value> {
        let reports = kv(&[&["relay"], arguments, &["--json", "--control", &control]].concat()).ok();
        reports.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    };
    let mut command = program(directory.path());
    command.args(["cluster", "--engine", "raft", "--nodes", "3", "--relay", "--base-port", &base.to_string(), "--dir"]);
    command.arg(directory.path().join("data"));
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();

    wait_for("the cluster serves", async || puts().then_some(())).await;
    assert!(relay(&["show"]).iter().all(|report| report["counters"]["delivered"].as_u64() > Some(0)));
    assert!(relay(&["cut"]).iter().all(|report| report["faults"]["cut"] == true));
    wait_for("a cluster whose links are cut does not serve", async || (!puts()).then_some(())).await;
    assert_eq!(relay(&["set", "--link", "1:2", "--delay-ms", "5"])[0]["faults"]["delay_us"], 5_000);
    assert!(relay(&["heal"]).iter().all(|report| report["faults"]["cut"] == false));
    wait_for("the cluster serves again", async || puts().then_some(())).await;
    assert_eq!(relay(&["show", "--link", "1:2"])[0]["faults"]["delay_us"], 5_000, "healing leaves other faults alone");
    kv(&["relay", "cut", "--link", "1:4", "--control", &control]).fails(1, &["the relay has 1:2, 1:3"]);

    signal(child.id(), "INT");
    wait_for("the cluster stops", async || child.try_wait().unwrap()).await;
    for port in (1..=3).map(|id| base + 1000 + id) {
        assert!(std::net::TcpListener::bind(("127.0.0.1", port)).is_ok(), "a node outlived its cluster");
    }
}
