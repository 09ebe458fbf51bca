//! The job queue moves from the library of the previous release to this library, while clients add jobs. All nodes
//! stop, and then all start.
//!
//! `make test-upgrade` builds `jobs-1` from the previous release. The ids of the jobs are the indexes that `apply` gets,
//! so a replay of the previous library's log must give the same indexes.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::time::sleep;

use crate::common::within_limit;
use crate::{PAUSE, Queue};

impl Queue {
    /// Waits until this many more jobs are acknowledged.
    async fn progress(&self, more: usize) {
        let acknowledged = || self.acknowledged.lock().unwrap().len();
        let goal = acknowledged() + more;
        while acknowledged() < goal {
            sleep(PAUSE).await;
        }
    }
}

async fn every_job_is_finished_once_through_the_upgrade(engine: &'static str) {
    let previous = std::env::var_os("PREVIOUS_JOBS").expect("set PREVIOUS_JOBS, or run 'make test-upgrade'");
    let (previous, queue, is_done) = (PathBuf::from(previous), Queue::new(engine), AtomicBool::new(false));
    (1..=3).for_each(|id| queue.start_program(id, &previous));
    let upgrade = async {
        queue.progress(20).await;
        // Node 3 will need a snapshot: each job takes at least two entries, and a log is trimmed after 1,000 entries.
        queue.kill(3).await;
        queue.progress(550).await;
        // Node 1 saves its state, and node 2 replays its log.
        queue.shut_down(1).await;
        queue.kill(2).await;
        (1..=3).for_each(|id| queue.start(id, 1));
        queue.progress(200).await;
        is_done.store(true, Ordering::SeqCst);
    };
    let clients = || queue.add_jobs(&is_done);
    tokio::join!(upgrade, clients(), clients(), clients(), clients());
    for id in 1..=3 {
        queue.check_jobs(id).await;
    }
}

#[tokio::test]
#[ignore = "needs the previous build: make test-upgrade"]
async fn raft_finishes_every_job_once_while_the_library_is_upgraded() {
    within_limit(every_job_is_finished_once_through_the_upgrade("raft")).await;
}

#[tokio::test]
#[ignore = "needs the previous build: make test-upgrade"]
async fn paxos_finishes_every_job_once_while_the_library_is_upgraded() {
    within_limit(every_job_is_finished_once_through_the_upgrade("paxos")).await;
}

#[tokio::test]
#[ignore = "needs the previous build: make test-upgrade"]
async fn quepaxa_finishes_every_job_once_while_the_library_is_upgraded() {
    within_limit(every_job_is_finished_once_through_the_upgrade("quepaxa")).await;
}
