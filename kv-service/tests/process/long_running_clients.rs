//! Commands that run for long outlive the nodes that they were given.

use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use crate::cli::Running;
use crate::harness::{Cluster, wait_for};
use crate::observe::file_names;

/// Several times the interval at which a client asks for the members.
const DISCOVERY_TIME: Duration = Duration::from_secs(3);

async fn commands_keep_working_after_all_members_were_replaced(engine: &'static str) {
    let mut cluster = Cluster::start(engine, 1).await;
    let backups = cluster.directory.path().join("backups");
    let mut watch = Running::start(&mut cluster.kv(&["watch", "k", "--from-revision=1", "--count=1"]));
    let mut lock =
        Running::start(&mut cluster.kv(&["lock", "l", "--ttl=20", "--", "sh", "-c", "echo holds; sleep 99"]));
    let mut prompt = cluster.kv(&["repl"]).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let mut schedule = Running::start(cluster.kv(&["snapshot", "save", "--every=1s"]).arg(&backups));
    assert_eq!(lock.line(), "holds");
    assert!(schedule.line().contains("backup-"));
    cluster.add_joining_node(2, 1, &[]);
    cluster.run(2);
    cluster.wait_for_members(1, "node 2 votes", |it| it.members.iter().filter(|it| it.voter).count() == 2).await;
    tokio::time::sleep(DISCOVERY_TIME).await;
    cluster.http_client(&[2]).remove_member_until_ok(1).await;
    cluster.leader_of(&[2]).await;
    cluster.kill(1);
    let last_backup = || file_names(&backups).into_iter().filter(|name| name.ends_with(".snap")).max();
    let before = last_backup();

    prompt.stdin.take().unwrap().write_all(b"put k v\n").unwrap();
    assert!(prompt.wait().unwrap().success());
    assert!(watch.line().ends_with("put\tk\tv"));
    wait_for("a further backup", async || (last_backup() > before).then_some(())).await;
    assert_eq!((schedule.interrupt(), lock.interrupt()), (Some(0), Some(128 + 2)));
    assert_eq!(cluster.output_of("scan locks/"), "", "the lock was released at node 2");
}

tests!(paxos: [commands_keep_working_after_all_members_were_replaced]);
