//! The command of `lock` and its children end before the lock can pass on, whatever happens to `lock`.

use std::fs;
use std::time::{Duration, Instant};

use rustix::process::{Pid, test_kill_process};

use crate::cli::{Running, run};
use crate::harness::{Cluster, signal};

const TTL: Duration = Duration::from_secs(4);

/// `lock` with a command that ignores SIGTERM, and whose child has left its process group.
struct Holder {
    lock: Running,
    /// The command, and its child.
    processes: [u32; 2],
    /// The parent of the command.
    guard: u32,
}

impl Holder {
    fn start(cluster: &Cluster, ttl: Duration) -> Holder {
        let script = "trap '' TERM; setsid sleep 30 & echo $$ $! $PPID; wait";
        let ttl = ttl.as_secs().to_string();
        let mut lock = Running::start(&mut cluster.kv(&["lock", "l", "--ttl", &ttl, "--", "sh", "-c", script]));
        let ids = Vec::from_iter(lock.line().split(' ').map(|id| id.parse().unwrap()));
        Holder { lock, processes: [ids[0], ids[1]], guard: ids[2] }
    }

    /// Returns how long the processes of the command still run.
    fn time_to_end(&mut self) -> Duration {
        let since = Instant::now();
        while self.processes.into_iter().any(is_running) {
            std::thread::sleep(Duration::from_millis(5));
        }
        since.elapsed()
    }
}

fn is_running(id: u32) -> bool {
    let is_zombie = fs::read_to_string(format!("/proc/{id}/stat")).is_ok_and(|stat| stat.contains(") Z "));
    test_kill_process(Pid::from_raw(id.cast_signed()).unwrap()).is_ok() && !is_zombie
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_ends_within_the_ttl_after_its_cluster_falls_silent() {
    let cluster = Cluster::start("raft", 1).await;
    let mut holder = Holder::start(&cluster, TTL);
    cluster.signal(1, "STOP");
    assert!(holder.time_to_end() < TTL);
    cluster.signal(1, "CONT");
    assert_eq!(holder.lock.child.wait().unwrap().code(), Some(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_holder_never_meets_the_command_of_a_paused_lock() {
    let cluster = Cluster::start("paxos", 1).await;
    let mut holder = Holder::start(&cluster, TTL);
    signal(holder.lock.child.id(), "STOP");
    run(&mut cluster.kv(&["lock", "l", "--", "true"])).ok();
    let has_overlapped = holder.processes.into_iter().any(is_running);
    signal(holder.lock.child.id(), "CONT");
    assert_eq!((has_overlapped, holder.lock.child.wait().unwrap().code()), (false, Some(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_outlives_neither_lock_nor_its_guard_nor_its_key() {
    let cluster = Cluster::start("quepaxa", 1).await;
    let ends: [&dyn Fn(&Holder); 3] =
        [&|holder| signal(holder.lock.child.id(), "KILL"), &|holder| signal(holder.guard, "KILL"), &|_| {
            drop(cluster.output_of("del --prefix locks/"))
        }];
    for end in ends {
        let mut holder = Holder::start(&cluster, 100 * TTL);
        end(&holder);
        assert!(holder.time_to_end() < TTL);
        assert!(!holder.lock.child.wait().unwrap().success());
        cluster.output_of("del --prefix locks/");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_runs_for_longer_than_the_ttl_and_leaves_no_process_behind() {
    let cluster = Cluster::start("raft", 1).await;
    let script = "setsid sleep 30 >/dev/null 2>&1 & echo $!; sleep 4";
    let child = run(&mut cluster.kv(&["lock", "l", "--ttl=3", "--", "sh", "-c", script])).ok();
    assert!(!is_running(child.trim().parse().unwrap()));
}
