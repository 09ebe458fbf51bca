//! A state of 200 MiB takes snapshots while commands continue. Each case runs in a process of its own, whose memory
//! it measures.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod common;

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate::engine::EngineFactory;
use quorate::{Builder, Context, InMemoryStateMachine, MULTI_PAXOS, NodeId, QUEPAXA, RAFT, ReplicatedLog, Security};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::common::{unique_address, within_limit};

const STATE_MIB: u64 = 200;
/// The memory for the program, the store and the transport.
const OTHER_MIB_MAX: u64 = 62;

#[derive(Clone, Serialize, Deserialize)]
struct Large<V> {
    values: Vec<V>,
    commands: u64,
}

trait Value: From<String> + Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Whether clones share the value. The check of a snapshot would need a copy all the same.
    const IS_SHARED: bool = false;
}
impl Value for String {}
impl Value for Arc<str> {
    const IS_SHARED: bool = true;
}

impl<V: Value> InMemoryStateMachine for Large<V> {
    /// Whether to add 1 MiB, which compression does not shrink.
    type Command = bool;
    type Reply = ();

    const CHECKS_SNAPSHOTS: bool = !V::IS_SHARED;

    fn apply(&mut self, grows: bool, context: Context) {
        self.commands += 1;
        if grows {
            let next = |bits: &u64| Some(bits.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1));
            let letters = std::iter::successors(Some(context.index.0), next).map(|bits| char::from((bits >> 57) as u8));
            self.values.push(letters.take(1 << 17).collect::<String>().repeat(8).into());
        }
    }
}

fn peak_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() >> 10
}

async fn take_snapshots<V: Value>(engine: EngineFactory, peak_mib_max: u64) {
    let directory = tempfile::tempdir().unwrap();
    let builder = Builder::new(NodeId(1), engine, Security::Insecure).listen(unique_address());
    let start = || builder.clone().start(directory.path(), Large::<V> { values: Vec::new(), commands: 0 });
    let (node, mut commands) = (start().await.unwrap(), STATE_MIB);
    for _ in 0..STATE_MIB {
        node.propose(true).await.unwrap();
    }
    for _ in 0..2 {
        let replica = node.replica().clone();
        let (snapshot, mut longest) = (tokio::spawn(async move { replica.snapshot().await }), Duration::ZERO);
        let (began, before) = (Instant::now(), commands);
        while !snapshot.is_finished() {
            let sent = Instant::now();
            node.propose(false).await.unwrap();
            (commands, longest) = (commands + 1, longest.max(sent.elapsed()));
        }
        snapshot.await.unwrap().unwrap();
        let (took, count) = (began.elapsed(), commands - before);
        println!("{}: {count} commands in {took:?}, the longest {longest:?}; peak {} MiB", engine.name(), peak_mib());
        assert!(count > 20, "commands continue");
    }
    node.shutdown().await.unwrap();
    assert!(peak_mib() <= peak_mib_max, "{} MiB", peak_mib());
    drop(node);
    let node = start().await.unwrap();
    assert_eq!(node.read(|large| (large.values.len() as u64, large.commands)).await, Ok((STATE_MIB, commands)));
    node.shutdown().await.unwrap();
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "make test-long runs it"]
    async fn a_snapshot_of_a_large_state_needs_at_most_one_copy_of_it() {
        const CASE: &str = "LARGE_STATE_CASE";
        let Ok(case) = std::env::var(CASE) else {
            for case in 0..4 {
                let mut command = std::process::Command::new(std::env::current_exe().unwrap());
                assert!(
                    command.args(["--nocapture", "--ignored"]).env(CASE, case.to_string()).status().unwrap().success(),
                    "case {case}"
                );
            }
            return;
        };
        match [RAFT, MULTI_PAXOS, QUEPAXA].get(case.parse::<usize>().unwrap()) {
            Some(engine) => within_limit(take_snapshots::<String>(*engine, 2 * STATE_MIB + OTHER_MIB_MAX)).await,
            // Clones share these values.
            None => within_limit(take_snapshots::<Arc<str>>(RAFT, STATE_MIB + OTHER_MIB_MAX)).await,
        }
    }
}
