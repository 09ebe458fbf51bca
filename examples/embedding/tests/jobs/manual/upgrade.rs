//! The job queue moves from the library of the previous release to this library, while clients add jobs.
//!
//! `make test-upgrade` builds `jobs-1` from the previous release. The ids of the jobs are the indexes that `apply` gets,
//! so the two libraries must agree on them too.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::time::sleep;

use crate::common::within_limit;
use crate::{BUILDS, PAUSE, Queue};

/// How the previous library refuses a state of version 1, and a batch of commands, in the second format. It takes the
/// format's bit for a part of the version, and a batch has no version of its own.
const NEW_STATE: &str = "needs version 2147483649";
const NEW_ENTRY: &str = "needs version 2147483648";

impl Queue {
    /// Waits until this many more jobs are acknowledged.
    async fn progress(&self, more: usize) {
        let acknowledged = || self.acknowledged.lock().unwrap().len();
        let goal = acknowledged() + more;
        while acknowledged() < goal {
            sleep(PAUSE).await;
        }
    }

    /// Starts a node, and waits until it serves a read and the clients have made progress.
    async fn resume(&self, id: u64, program: &Path) {
        self.start_program(id, program);
        self.ask(id, "state").await;
        self.progress(20).await;
    }

    /// Starts a node that must halt, and returns its error.
    async fn refusal(&self, id: u64, program: &Path) -> String {
        self.start_program(id, program);
        String::from_utf8(self.wait_for_exit(id, true).await.stderr).unwrap()
    }

    /// Kills a node, and restarts it with this program once it needs a snapshot.
    async fn resume_from_a_snapshot(&self, id: u64, program: &Path) {
        let installed = || {
            let items = self.root.path().join(id.to_string()).read_dir().unwrap();
            let names = items.map(|item| item.unwrap().file_name().into_string().unwrap());
            Vec::from_iter(names.filter(|name| name.starts_with("tables")))
        };
        self.kill(id).await;
        let before = installed();
        // Each job takes at least two entries, and a node trims its log after 1,000 entries at the latest.
        self.progress(550).await;
        self.resume(id, program).await;
        assert_ne!(installed(), before, "node {id} has installed no snapshot");
    }
}

async fn every_job_is_finished_once_through_the_upgrade(engine: &'static str) {
    let previous = std::env::var_os("PREVIOUS_JOBS").expect("set PREVIOUS_JOBS, or run 'make test-upgrade'");
    let (previous, this) = (&PathBuf::from(previous), Path::new(BUILDS[0]));
    let (queue, is_done) = (Queue::new(engine), AtomicBool::new(false));
    (1..=3).for_each(|id| queue.start_program(id, previous));
    let upgrade = async {
        queue.progress(20).await;
        // Each library installs a snapshot of the other.
        queue.resume_from_a_snapshot(1, this).await;
        queue.shut_down(2).await;
        queue.resume(2, this).await;
        queue.resume_from_a_snapshot(3, previous).await;

        // Until the last member is upgraded, a node can go back, after a crash or a shutdown.
        queue.kill(1).await;
        queue.resume(1, previous).await;
        queue.shut_down(2).await;
        queue.resume(2, previous).await;

        for id in 1..=3 {
            queue.shut_down(id).await;
            queue.resume(id, this).await;
        }
        // The members report their formats once a second.
        queue.progress(200).await;
        // A crash may come before the first checkpoint in the new format, and then the node halts only at an entry.
        queue.kill(3).await;
        let error = queue.refusal(3, previous).await;
        assert!(error.contains(NEW_STATE) || error.contains(NEW_ENTRY), "{error}");
        queue.resume(3, this).await;
        queue.shut_down(3).await;
        let error = queue.refusal(3, previous).await;
        assert!(error.contains(NEW_STATE), "{error}");
        queue.resume(3, this).await;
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
