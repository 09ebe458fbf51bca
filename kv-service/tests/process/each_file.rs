//! Each file of a lone node is damaged or removed in turn, while the node runs and while it is down.
//!
//! If `verify` finds no damage, the next start must succeed. A node that starts must have all keys, and only a file
//! with data may keep it from starting. A salvage must then keep the keys that the file did not hold.

use std::collections::BTreeMap;
use std::path::PathBuf;

use consensus_api::SeededRandom;

use crate::cli::{program, run};
use crate::damage::{Damage, file_of};
use crate::harness::{Cluster, wait_for};
use crate::observe::{file_names, file_versions};

/// A third of the keys is only in the tables, a third is in the log's SST file or archive, and a third in its write-ahead log.
const KEYS: u64 = 18;

/// Returns a value that is inline or stored separately, by turns, and cannot be compressed.
fn value(key: u64) -> String {
    let mut random = SeededRandom::new(key);
    (0..[500, 40_000][key as usize % 2]).map(|_| char::from(b'a' + random.below(26) as u8)).collect()
}

/// Starts a node that has every kind of file, including the pointer to repaired tables.
async fn start(engine: &'static str) -> Cluster {
    let mut cluster = Cluster::start_with(engine, 1, &["--log-tail-entries=0"]).await;
    for key in 0..KEYS {
        if key == KEYS / 3 {
            cluster.trim_log(1).await;
        } else if key == 2 * KEYS / 3 {
            cluster.kill(1);
            Damage::Missing.apply(&file_of(&cluster, 1, "tables", "MANIFEST"));
            cluster.start_all().await;
        }
        cluster.http_client(&[1]).put_until_ok(&key.to_string(), &value(key)).await;
    }
    cluster
}

/// Returns the files by their kind, which is their path without numbers and ids.
fn files(cluster: &Cluster) -> BTreeMap<String, Vec<PathBuf>> {
    let mut kinds = BTreeMap::<_, Vec<_>>::new();
    for (path, ..) in file_versions(&cluster.data_dir(1)) {
        let parts = path.strip_prefix(cluster.data_dir(1)).unwrap().iter().map(|part| part.to_str().unwrap());
        let parts = parts.filter(|part| part.len() != 32).map(|part| part.replace(|c: char| c.is_ascii_digit(), ""));
        kinds.entry(Vec::from_iter(parts).join("/")).or_default().push(path);
    }
    kinds
}

/// Returns whether the node serves all keys, or false once it has exited.
async fn serves_all_keys(cluster: &Cluster) -> bool {
    let client = cluster.http_client(&[1]).with_timeout(std::time::Duration::from_millis(200));
    for key in 0..KEYS {
        let get =
            async || if cluster.has_exited(1) { Some(None) } else { client.get(&key.to_string()).await.ok().map(Some) };
        let Some(found) = wait_for("a get or an exit", get).await else { return false };
        assert!(found == Some(value(key)), "key {key} has another value");
    }
    true
}

async fn pause(cluster: &Cluster) {
    cluster.signal(1, "STOP");
    let threads = PathBuf::from(format!("/proc/{}/task", cluster.pid(1)));
    let is_stopped =
        |id: &String| std::fs::read_to_string(threads.join(id).join("stat")).is_ok_and(|it| it.contains(") T "));
    wait_for("all threads stop", async || file_names(&threads).iter().all(is_stopped).then_some(())).await;
}

/// Returns what is wrong with the outcome, if anything.
async fn try_damage(
    engine: &'static str,
    (kind, at): (&str, usize),
    damage: Damage,
    is_running: bool,
) -> Option<String> {
    let mut cluster = start(engine).await;
    // A paused node deletes no file between its listing and its damage.
    if is_running {
        pause(&cluster).await
    } else {
        cluster.kill(1)
    }
    let file = files(&cluster).get(kind)?.get(at)?.clone();
    if matches!(damage, Damage::Missing) || file.metadata().unwrap().len() > 0 {
        damage.apply(&file);
    }
    if is_running {
        cluster.signal(1, "CONT");
    }
    let has_passed =
        is_running && run(&mut cluster.kv_at(&[1], &["verify", "--timeout-ms=2000"])).stdout.contains("no damage");
    // A node that stops writes its tables, which a salvage must then read beside the damaged file.
    if is_running && !has_passed && !cluster.has_exited(1) {
        cluster.signal(1, "TERM");
        cluster.wait_for_exit(1).await;
    }
    cluster.kill_all();
    cluster.run(1);
    if serves_all_keys(&cluster).await {
        return None;
    }
    let output = cluster.directory.path().join("salvaged");
    let report =
        run(program(cluster.directory.path()).arg("salvage").arg(cluster.data_dir(1)).arg("--output").arg(output));
    let report = report.stdout + &report.stderr;
    let kept: u64 = report.split(' ').nth(1).and_then(|count| count.parse().ok()).unwrap_or(0);
    // Only the lock file tells a crashed node's directory from its copy.
    let has_data = ["lock", ".sst", ".blob", ".log", "log/MANIFEST-"].iter().any(|end| kind.ends_with(end));
    let kept_min = if kind.contains('.') { KEYS / 3 } else { KEYS };
    let is_reported = kept == KEYS || !report.contains("no key or write was lost");
    let outcome = format!("{kind} {at} {damage:?}, running: {is_running}, passed: {has_passed}: {report:.170}");
    println!("{outcome:?}");
    (has_passed || !has_data || kept < kept_min || !is_reported)
        .then(|| format!("{outcome} {}", cluster.log_of(1).lines().last().unwrap()))
}

async fn try_each_file(engine: &'static str, damage: Damage) {
    let (kinds, mut faults) = (files(&start(engine).await), Vec::new());
    assert!(kinds.len() > 25, "{kinds:?}");
    for (kind, files) in &kinds {
        for (at, is_running) in (0..files.len()).flat_map(|at| [(at, true), (at, false)]) {
            faults.extend(try_damage(engine, (kind, at), damage, is_running).await);
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_file_of_options_that_a_snapshot_shares_is_harmless() {
    let mut cluster = Cluster::start_with("raft", 1, &["--log-tail-entries=0"]).await;
    for key in 0..KEYS {
        cluster.http_client(&[1]).put_until_ok(&key.to_string(), &value(key)).await;
    }
    cluster.trim_log(1).await;
    files(&cluster)["snapshots/OPTIONS-"].iter().for_each(|file| Damage::FlippedBit.apply(file));
    run(&mut cluster.kv_at(&[1], &["verify"]));
    cluster.kill(1);
    cluster.run(1);
    assert!(serves_all_keys(&cluster).await);
}

mod long {
    use super::*;

    async fn any_file_may_be_missing(engine: &'static str) {
        try_each_file(engine, Damage::Missing).await;
    }

    async fn any_file_may_be_short(engine: &'static str) {
        try_each_file(engine, Damage::Short).await;
    }

    async fn any_file_may_have_a_flipped_bit(engine: &'static str) {
        try_each_file(engine, Damage::FlippedBit).await;
    }

    long_tests!(raft: [any_file_may_be_missing], paxos: [any_file_may_be_short], quepaxa: [any_file_may_have_a_flipped_bit]);
}
