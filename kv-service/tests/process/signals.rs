//! What signals do to nodes and commands.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::certificates::with_certificates;
use crate::cli::{Running, program, run};
use crate::harness::{Cluster, signal, wait_for};
use crate::observe::file_names;

/// Creates a named pipe. Reading from it blocks until the returned file is dropped.
pub fn blocking_file(path: &Path) -> fs::File {
    run(Command::new("mkfifo").arg(path)).ok();
    fs::File::options().read(true).write(true).open(path).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unpacked_backup_is_private_and_a_signal_removes_it() {
    let root = TempDir::new().unwrap();
    let (backup, scratch) = (root.path().join("backup"), root.path().join("scratch"));
    let _writer = blocking_file(&backup);
    fs::create_dir(&scratch).unwrap();
    let status = ["status"];
    let restore = ["restore", "--engine", "raft", "--data-dir", "node"];
    // The second value is a path that the command's directory has once the command waits for the backup.
    for (arguments, inside, name) in [(&status[..], ".", "INT"), (&restore[..], "last-run", "TERM")] {
        let mut command = program(root.path());
        command.current_dir(&scratch).env("TMPDIR", &scratch).arg("snapshot").args(arguments).arg(&backup);
        let mut running = Running::start(&mut command);
        let find = || file_names(&scratch).iter().map(|file| scratch.join(file)).find(|dir| dir.join(inside).exists());
        let directory = wait_for("the command makes its directory", async || find()).await;
        let mode = directory.metadata().unwrap().permissions().mode();
        signal(running.child.id(), name);
        assert_eq!(running.child.wait().unwrap().code(), Some(1), "{arguments:?}");
        assert_eq!(mode & 0o077, 0, "{arguments:?}");
        assert_eq!(file_names(&scratch), [""; 0], "{arguments:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sighup_makes_a_node_read_its_certificates() {
    let mut cluster = with_certificates("raft", 1);
    cluster.start_all().await;
    cluster.signal(1, "HUP");
    cluster.logged(1, "the certificates are unchanged").await;
    cluster.http_client(&[1]).put("k", "v").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn sighup_and_user_signals_stop_neither_a_node_without_certificates_nor_the_backup_schedule() {
    let cluster = Cluster::start("paxos", 1).await;
    let (directory, log) = (cluster.directory.path().join("backups"), cluster.directory.path().join("schedule-log"));
    let mut command = cluster.kv(&["snapshot", "save", "--every", "100ms"]);
    let mut schedule = Running::start(command.arg(&directory).stderr(fs::File::create(&log).unwrap()));
    assert!(schedule.line().contains("backup-000001-"));
    cluster.signal(1, "HUP");
    signal(schedule.child.id(), "HUP");
    cluster.logged(1, "received SIGHUP").await;
    let is_reported = || fs::read_to_string(&log).unwrap().contains("received SIGHUP");
    wait_for("the schedule reports the signal", async || is_reported().then_some(())).await;
    for name in ["USR1", "USR2", "ALRM"] {
        cluster.signal(1, name);
        signal(schedule.child.id(), name);
        cluster.logged(1, &format!("SIG{name}")).await;
    }
    cluster.http_client(&[1]).put("k", "v").await.unwrap();
    assert!(schedule.line().contains("backup-000002-"));
    assert_eq!(schedule.interrupt(), Some(0));
}
