//! `kv-service salvage` leads from damaged directories to a serving cluster.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::Duration;

use consensus_api::SeededRandom;

use crate::backup::start_restored;
use crate::cli::{Ended, program, run};
use crate::damage::{Damage, file_of, length_and_padding};
use crate::harness::{Cluster, QUICK_ELECTIONS};
use crate::observe::data_files;
use crate::snapshot_test::flip_bit;

const KEYS: u64 = 60;

/// Returns a stopped cluster, and its keys. The keys `k…` are only in the tables, and `late` is only in the logs.
async fn stopped_cluster(engine: &'static str, count: u64, value_bytes: usize) -> (Cluster, BTreeMap<String, String>) {
    let flags = [&QUICK_ELECTIONS[..], &["--log-tail-entries", "0"]].concat();
    let mut cluster = Cluster::start_with(engine, count, &flags).await;
    let (client, mut random, mut keys) =
        (cluster.http_client(&cluster.running()), SeededRandom::new(1), BTreeMap::new());
    for key in (0..KEYS).map(|key| format!("k{key}")).chain(["late".into()]) {
        if key == "late" {
            cluster.assert_same_tables().await;
            for id in cluster.running() {
                cluster.trim_log(id).await;
            }
        }
        let value: String = (0..value_bytes).map(|_| char::from(b'a' + random.below(26) as u8)).collect();
        client.put_until_ok(&key, &value).await;
        keys.insert(key, value);
    }
    (1..=count).for_each(|id| cluster.kill(id));
    (cluster, keys)
}

/// Flips a bit of the largest blob file, at this many quarters before its end.
fn damage_values(cluster: &Cluster, id: u64, quarters: u64) {
    let file = file_of(cluster, id, "tables", ".blob");
    flip_bit(&file, fs::metadata(&file).unwrap().len() / 4 * quarters);
}

fn salvage(cluster: &Cluster, ids: &[u64]) -> Ended {
    let mut command = program(cluster.directory.path());
    command.arg("salvage").args(ids.iter().map(|id| cluster.data_dir(*id)));
    run(command.arg("--output").arg(cluster.directory.path().join("salvaged")))
}

/// Restores the salvaged backup, and returns the keys that it lacks.
async fn missing_keys(cluster: &Cluster, engine: &'static str, keys: &BTreeMap<String, String>) -> Vec<String> {
    let restored = start_restored(&cluster.directory.path().join("salvaged"), engine, 1).await;
    let (client, mut missing) = (restored.http_client(&[1]), Vec::new());
    client.put_until_ok("next", "v").await;
    for (key, value) in keys {
        match client.get(key).await.unwrap() {
            Some(found) => assert_eq!(&found, value, "{key}"),
            None => missing.push(key.clone()),
        }
    }
    missing
}

async fn three_nodes_with_different_damage_lose_nothing(engine: &'static str) {
    let (cluster, keys) = stopped_cluster(engine, 3, 3000).await;
    (1..=3).for_each(|id| damage_values(&cluster, id, id));
    let report = salvage(&cluster, &[1, 2, 3]).ok();
    // Under QuePaxa, a hedged proposal may compete for the last slot, and the logs cannot show which one has won.
    let has_competed = engine == "quepaxa" && report.contains("proposals have competed") && !report.contains("lost:");
    assert!(
        report.contains("kept 61 keys") && (report.contains("no key or write was lost") || has_competed),
        "{report}"
    );
    assert_eq!(missing_keys(&cluster, engine, &keys).await, [""; 0]);
}

async fn a_single_node_loses_only_the_damaged_block(engine: &'static str) {
    let (cluster, keys) = stopped_cluster(engine, 1, 3000).await;
    damage_values(&cluster, 1, 2);
    run(&mut cluster.command(1, &cluster.data_dir(1))).fails(1, &["salvage"]);
    let files = data_files(&cluster.data_dir(1).join("tables"));
    let report = salvage(&cluster, &[1]).ok();
    assert_eq!(data_files(&cluster.data_dir(1).join("tables")), files);
    let missing = missing_keys(&cluster, engine, &keys).await;
    let number = |key: &String| key[1..].parse::<u64>().unwrap();
    // The key `k0` has revision 1. The report includes the revisions next to the block, which may span it.
    let (first, last) = (missing.iter().map(number).min().unwrap(), missing.iter().map(number).max().unwrap() + 2);
    assert!(missing.len() <= 3 && report.contains(&format!("revisions {first} to {last};")), "{missing:?} {report}");
    assert!(report.contains("possibly outdated: k0\n") && !report.contains("outdated: k59"), "{report}");
    salvage(&cluster, &[1]).fails(1, &["exists"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_long_value_and_a_damaged_log_are_named() {
    let (cluster, keys) = stopped_cluster("raft", 1, 5000).await;
    damage_values(&cluster, 1, 2);
    Damage::Missing.apply(&file_of(&cluster, 1, "log", ".log"));
    run(&mut cluster.command(1, &cluster.data_dir(1))).fails(1, &["salvage"]);
    let report = salvage(&cluster, &[1]).ok();
    let missing = missing_keys(&cluster, "raft", &keys).await;
    assert!(missing.len() == 2 && missing[1] == "late", "{missing:?}");
    assert!(report.contains(&format!("the key {}\n", missing[0])) && report.contains("a damaged log"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_replaces_missing_files_of_the_tables() {
    for part in [".blob", ".sst", "MANIFEST"] {
        let (cluster, keys) = stopped_cluster("paxos", 1, 3000).await;
        Damage::Missing.apply(&file_of(&cluster, 1, "tables", part));
        let report = salvage(&cluster, &[1]).ok();
        assert!(report.contains("kept 61 keys"), "{part}: {report}");
        assert_eq!(missing_keys(&cluster, "raft", &keys).await, [""; 0], "{part}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_without_the_latest_users_needs_consent() {
    let mut cluster = Cluster::start_with("raft", 1, &["--log-tail-entries=0"]).await;
    cluster.output_of("put k v");
    cluster.trim_log(1).await;
    cluster.signal(1, "TERM");
    cluster.wait_for_exit(1).await;
    let (data, kept) = (cluster.data_dir(1), cluster.directory.path().to_owned());
    run(Command::new("cp").arg("-r").arg(data.join("tables")).arg(&kept)).ok();
    cluster.start_all().await;
    let root = cluster.enable_auth().await;
    cluster.kv_as(&root, "auth disable").ok();
    cluster.trim_log(1).await;
    cluster.kill(1);
    ["tables", "snapshots"].iter().for_each(|name| fs::remove_dir_all(data.join(name)).unwrap());
    fs::rename(kept.join("tables"), data.join("tables")).unwrap();

    salvage(&cluster, &[1]).fails(1, &["changes of the users are lost", "--allow-lost-users"]);
    let mut command = program(&kept);
    let report =
        run(command.args(["salvage", "--allow-lost-users", "--output"]).args([kept.join("salvaged"), data])).ok();
    assert!(report.contains("kept 1 keys") && report.contains("changes of the users are lost"), "{report}");
}

async fn damage_to_applied_entries_costs_no_later_entry(engine: &'static str) {
    let (mut cluster, mut keys) = stopped_cluster(engine, 1, 900).await;
    // A start moves the entries to an SST file, and the flush at the stop applies them to the tables' files.
    for name in ["a", "b"] {
        cluster.run(1);
        for key in (0..KEYS).map(|key| format!("{name}{key}")) {
            cluster.http_client(&[1]).put_until_ok(&key, &keys["late"]).await;
            keys.insert(key, keys["late"].clone());
        }
        if name == "a" {
            cluster.signal(1, "TERM");
            cluster.wait_for_exit(1).await;
        }
    }
    cluster.kill(1);
    let file = file_of(&cluster, 1, "log", ".sst");
    flip_bit(&file, fs::metadata(&file).unwrap().len() / 4 * 3);
    let report = salvage(&cluster, &[1]).ok();
    assert_eq!(missing_keys(&cluster, engine, &keys).await, [""; 0], "{report}");
}

async fn the_entries_after_a_damaged_block_are_kept(engine: &'static str) {
    let (mut cluster, mut keys) = stopped_cluster(engine, 1, 900).await;
    cluster.run(1);
    for key in (0..200).map(|key| format!("a{key}")) {
        cluster.http_client(&[1]).put_until_ok(&key, &keys["late"]).await;
        keys.insert(key, keys["late"].clone());
    }
    cluster.kill(1);
    let file = file_of(&cluster, 1, "log", ".log");
    let (bytes, padding) = length_and_padding(&file);
    flip_bit(&file, padding + bytes / 4 * 3);
    let report = salvage(&cluster, &[1]).ok();
    let missing = missing_keys(&cluster, engine, &keys).await;
    assert!((1..=32_768 / 900).contains(&missing.len()), "{missing:?} {report}");
    assert!(report.contains("lost: the committed entries"), "{report}");
}

async fn the_replaced_entries_of_an_old_leader_are_not_applied(engine: &'static str) {
    let flags = [&QUICK_ELECTIONS[..], &["--log-tail-entries", "0"]].concat();
    let mut cluster = Cluster::start_with(engine, 3, &flags).await;
    let old = cluster.ensure_leader().await;
    let (others, impatient) =
        (cluster.others(old), cluster.http_client(&[old]).with_timeout(Duration::from_millis(20)));
    others.iter().for_each(|id| cluster.kill(*id));
    for _ in 0..20 {
        impatient.put("replaced", "v").await.unwrap_err();
    }
    cluster.kill(old);
    others.iter().for_each(|id| cluster.run(*id));
    let (new, client) = (others[0], cluster.http_client(&others[..1]));
    client.put_until_ok("acknowledged", "v").await;
    cluster.trim_log(new).await;
    cluster.kill_all();
    ["tables", "snapshots"].iter().for_each(|name| fs::remove_dir_all(cluster.data_dir(new).join(name)).unwrap());
    let report = salvage(&cluster, &[old, new]).ok();
    assert!(report.contains("kept 0 keys") && report.contains("lost: the committed entries"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_directory_of_another_cluster_is_refused_even_without_its_log() {
    let ((one, _), (other, _)) = tokio::join!(stopped_cluster("raft", 1, 10), stopped_cluster("raft", 1, 10));
    fs::rename(other.data_dir(1), one.directory.path().join("other")).unwrap();
    let salvage_to = |file: &str| {
        run(program(one.directory.path())
            .arg("salvage")
            .arg(one.data_dir(1))
            .arg(one.directory.path().join("other"))
            .args(["--output", file]))
    };
    salvage_to("salvaged").fails(1, &["different clusters"]);
    fs::remove_dir_all(one.directory.path().join("other/log")).unwrap();
    salvage_to("salvaged").fails(1, &["different clusters"]);
}

tests!(
    each_engine: [
        damage_to_applied_entries_costs_no_later_entry,
        the_entries_after_a_damaged_block_are_kept,
        the_replaced_entries_of_an_old_leader_are_not_applied,
        three_nodes_with_different_damage_lose_nothing,
        a_single_node_loses_only_the_damaged_block,
    ],
);
