//! Files of a leader and of a follower are missing, short or corrupt. A node repairs its tables under the same id, and
//! does not start with a damaged log.

use std::fs;
use std::path::{Path, PathBuf};

use crate::cli::run;
use crate::harness::{Cluster, QUICK_ELECTIONS, wait_for};
use crate::observe::{data_files, file_names};
use crate::quota::gauge;
use crate::snapshot_test::flip_bit;

const KEYS: usize = 20;

#[derive(Clone, Copy, Debug)]
pub enum Damage {
    Missing,
    Short,
    FlippedBit,
}

impl Damage {
    pub fn apply(self, path: &Path) {
        let (bytes, padding) = length_and_padding(path);
        match self {
            Damage::Missing => fs::remove_file(path).unwrap(),
            Damage::Short => fs::File::options().write(true).open(path).unwrap().set_len(bytes / 2).unwrap(),
            // Near the start, which belongs to the first records of a large file.
            Damage::FlippedBit => flip_bit(path, padding + bytes - (bytes / 2).min(100)),
        }
    }
}

/// Returns the length of a file's content, and the number of zeros that follow it if the file is a write-ahead log.
pub fn length_and_padding(path: &Path) -> (u64, u64) {
    let (bytes, is_wal) = (fs::read(path).unwrap(), path.extension().is_some_and(|extension| extension == "log"));
    let padding = bytes.iter().rev().take_while(|byte| is_wal && **byte == 0).count();
    ((bytes.len() - padding) as u64, padding as u64)
}

/// Returns a value that is large enough for a blob file.
fn value(key: usize) -> String {
    (0..1000).map(|part| format!("{:04}", (part * (key + 7)) % 9973)).collect()
}

/// Starts a cluster in which every node has a snapshot of all values, and has trimmed its log.
async fn start(engine: &'static str, count: u64) -> Cluster {
    let flags = [&QUICK_ELECTIONS[..], &["--log-tail-entries", "0"]].concat();
    let cluster = Cluster::start_with(engine, count, &flags).await;
    let client = cluster.http_client(&cluster.running());
    for key in 0..KEYS {
        client.put_until_ok(&format!("k{key}"), &value(key)).await;
    }
    cluster.assert_same_tables().await;
    for id in cluster.running() {
        cluster.trim_log(id).await;
    }
    cluster
}

async fn node_with_role(cluster: &Cluster, is_leader: bool) -> u64 {
    let leader = cluster.leader().await;
    if is_leader { leader } else { cluster.others(leader)[0] }
}

/// Returns the largest file in a directory of the node whose name contains `part`.
pub fn file_of(cluster: &Cluster, id: u64, directory: &str, part: &str) -> PathBuf {
    let directory = cluster.data_dir(id).join(directory);
    let names = file_names(&directory).into_iter().filter(|name| name.contains(part));
    names.map(|name| directory.join(name)).max_by_key(|path| fs::metadata(path).unwrap().len()).unwrap()
}

/// Asserts that the node returns every value as it was written, and has no damage any more.
async fn assert_intact(cluster: &Cluster, id: u64) {
    for key in 0..KEYS {
        let get = async || cluster.http_client(&[id]).get(&format!("k{key}")).await.ok();
        assert_eq!(wait_for("a get succeeds", get).await, Some(value(key)), "k{key}");
    }
    // Damage to a record that no get has read is found only now, and the node then repairs it.
    let is_intact = || run(&mut cluster.kv_at(&[id], &["verify"])).stdout.contains("no damage");
    wait_for("verify finds no damage", async || is_intact().then_some(())).await;
    cluster.assert_same_tables().await;
}

/// Damages one file of the tables while the node is down. The node's snapshot shares the content of a data file, so the
/// node needs a peer if that content is damaged.
async fn tables_are_repaired(engine: &'static str, is_leader: bool, part: &str, damage: Damage) {
    println!("{part}: {damage:?}, at the leader: {is_leader}");
    let mut cluster = start(engine, 3).await;
    let id = node_with_role(&cluster, is_leader).await;
    cluster.kill(id);
    damage.apply(&file_of(&cluster, id, "tables", part));
    cluster.run(id);
    assert_intact(&cluster, id).await;
    // A manifest that is short may only lack its last records, which the log replaces.
    if !matches!((part, damage), ("MANIFEST", Damage::Short)) {
        assert_eq!(gauge(&cluster, id, "quorate_table_repairs_total"), 1);
    }
    // The node is a full voter again: no write succeeds without it.
    let other = cluster.others(id)[0];
    cluster.kill(other);
    cluster.http_client(&[id]).put_until_ok("after", "v").await;
}

/// Damages one file of the log while the node is down.
async fn the_node_stops(engine: &'static str, is_leader: bool, part: &str, damage: Damage) {
    println!("{part}: {damage:?}, at the leader: {is_leader}");
    let mut cluster = start(engine, 3).await;
    let id = node_with_role(&cluster, is_leader).await;
    let client = cluster.http_client(&[id]);
    for key in 0..KEYS {
        client.put_until_ok(&format!("k{key}"), &value(key)).await;
    }
    // A start moves the entries from the write-ahead log to a data file.
    if part == ".sst" {
        cluster.kill(id);
        cluster.run(id);
        cluster.wait_until_up(id).await;
    }
    cluster.signal(id, "TERM");
    assert!(cluster.wait_for_exit(id).await.success());
    damage.apply(&file_of(&cluster, id, "log", part));
    let mark = cluster.mark(id);
    cluster.run(id);
    assert_eq!(cluster.wait_for_exit(id).await.code(), Some(1));
    assert!(!cluster.lines_since(mark).iter().any(|line| line.contains("serving")));
}

/// Returns each kind of damage, at a leader and at a follower.
fn cases() -> impl Iterator<Item = (bool, Damage)> {
    let damages = [Damage::Missing, Damage::Short, Damage::FlippedBit];
    damages.into_iter().flat_map(|damage| [(true, damage), (false, damage)])
}

async fn a_node_repairs_any_damage_to_a_value_file(engine: &'static str) {
    for (is_leader, damage) in cases() {
        tables_are_repaired(engine, is_leader, ".blob", damage).await;
    }
}

async fn a_node_repairs_any_damage_to_a_sorted_file(engine: &'static str) {
    for (is_leader, damage) in cases() {
        tables_are_repaired(engine, is_leader, ".sst", damage).await;
    }
}

async fn a_node_repairs_any_damage_to_the_manifest_of_its_tables(engine: &'static str) {
    for (is_leader, damage) in cases() {
        tables_are_repaired(engine, is_leader, "MANIFEST", damage).await;
    }
}

async fn a_node_repairs_any_damage_to_the_file_current_of_its_tables(engine: &'static str) {
    for (is_leader, damage) in cases() {
        tables_are_repaired(engine, is_leader, "CURRENT", damage).await;
    }
}

async fn a_node_stops_at_any_damage_to_the_write_ahead_log(engine: &'static str) {
    for (is_leader, damage) in cases() {
        the_node_stops(engine, is_leader, ".log", damage).await;
    }
}

async fn a_node_stops_at_any_damage_to_a_sorted_file_of_its_log(engine: &'static str) {
    for (is_leader, damage) in cases() {
        the_node_stops(engine, is_leader, ".sst", damage).await;
    }
}

async fn a_node_stops_at_any_damage_to_the_manifest_of_its_log(engine: &'static str) {
    for (is_leader, damage) in cases() {
        the_node_stops(engine, is_leader, "MANIFEST", damage).await;
    }
}

async fn a_node_rebuilds_the_file_current_of_its_log(engine: &'static str) {
    let mut cluster = start(engine, 3).await;
    for (is_leader, damage) in cases() {
        let id = node_with_role(&cluster, is_leader).await;
        cluster.kill(id);
        damage.apply(&file_of(&cluster, id, "log", "CURRENT"));
        cluster.run(id);
        assert_intact(&cluster, id).await;
    }
}

async fn a_node_stops_at_any_damage_to_an_archived_file_of_its_log(engine: &'static str) {
    let mut cluster = Cluster::start_with(engine, 1, &QUICK_ELECTIONS).await;
    let client = cluster.http_client(&[1]);
    for key in 0..KEYS {
        client.put_until_ok(&format!("k{key}"), &value(key)).await;
    }
    // After a start, only the archive has the entries.
    cluster.kill(1);
    cluster.run(1);
    cluster.wait_until_up(1).await;
    cluster.kill(1);
    let path = file_of(&cluster, 1, "log/archive", ".log");
    let (intact, first) = (fs::read(&path).unwrap(), value(0));
    let in_value = intact.windows(32).position(|bytes| bytes == &first.as_bytes()[..32]).unwrap();
    for damage in [Damage::Missing, Damage::Short, Damage::FlippedBit] {
        match damage {
            // The file also contains small records, which are not read from it.
            Damage::FlippedBit => flip_bit(&path, (intact.len() - in_value) as u64),
            _ => damage.apply(&path),
        }
        run(&mut cluster.command(1, &cluster.data_dir(1))).fails(1, &["entry ", " of the log"]);
        fs::write(&path, &intact).unwrap();
    }
    cluster.run(1);
    assert_intact(&cluster, 1).await;
}

async fn a_node_repairs_its_tables_from_a_stored_snapshot(engine: &'static str) {
    tables_are_repaired(engine, false, "CURRENT", Damage::Missing).await;
}

async fn a_node_stops_at_a_short_write_ahead_log_even_if_its_tables_are_damaged(engine: &'static str) {
    let mut cluster = start(engine, 3).await;
    let id = node_with_role(&cluster, false).await;
    cluster.signal(id, "TERM");
    assert!(cluster.wait_for_exit(id).await.success());
    Damage::Short.apply(&file_of(&cluster, id, "log", ".log"));
    Damage::Missing.apply(&file_of(&cluster, id, "tables", "CURRENT"));
    run(&mut cluster.command(id, &cluster.data_dir(id))).fails(1, &["has lost the synced batches"]);
}

/// The blank tables begin in the first era, while the hard state is of the second era.
async fn a_node_repairs_its_tables_from_a_log_that_spans_a_switch(engine: &'static str) {
    let mut cluster = Cluster::start_with(engine, 3, &QUICK_ELECTIONS).await;
    let client = cluster.http_client(&[1, 2, 3]);
    for key in 0..KEYS {
        if key == KEYS / 2 {
            cluster.switch_to_era(1, &[1, 2, 3]).await;
            cluster.wait_for_era(1).await;
        }
        client.put_until_ok(&format!("k{key}"), &value(key)).await;
    }
    cluster.assert_same_tables().await;
    cluster.kill(1);
    Damage::Missing.apply(&file_of(&cluster, 1, "tables", "CURRENT"));
    cluster.run(1);
    assert_intact(&cluster, 1).await;
    assert_eq!(gauge(&cluster, 1, "quorate_table_repairs_total"), 1);
    cluster.wait_for_era(1).await;
}

async fn verify_finds_a_flipped_bit_and_the_running_leader_repairs_itself(engine: &'static str) {
    let cluster = start(engine, 3).await;
    let id = cluster.leader().await;
    Damage::FlippedBit.apply(&file_of(&cluster, id, "tables", ".blob"));
    run(&mut cluster.kv_at(&[id], &["verify"])).fails(1, &["has found damage"]);
    cluster.logged(id, "tables repaired").await;
    assert_intact(&cluster, id).await;
    assert!(!cluster.has_exited(id));
}

async fn a_node_with_damaged_tables_serves_nothing_until_a_peer_helps(engine: &'static str) {
    let mut cluster = start(engine, 3).await;
    cluster.kill_all();
    Damage::Short.apply(&file_of(&cluster, 1, "tables", ".blob"));
    cluster.run(1);
    cluster.logged(1, "needs a snapshot from another member").await;
    let response = cluster.fetch(1, "/v1/kv/k0?consistency=stale").await.unwrap_err().to_string();
    assert!(response.contains("503") && response.contains("damaged"), "{response}");
    // One peer is no quorum, but it has the state.
    cluster.run(2);
    assert_intact(&cluster, 1).await;
}

async fn a_single_node_without_an_intact_snapshot_stops_and_keeps_its_files(engine: &'static str) {
    let mut cluster = start(engine, 1).await;
    cluster.kill(1);
    let tables = cluster.data_dir(1).join("tables");
    Damage::Short.apply(&file_of(&cluster, 1, "tables", ".blob"));
    let files = data_files(&tables);
    run(&mut cluster.command(1, &cluster.data_dir(1))).fails(1, &[".blob has", "restore a backup", "salvage"]);
    assert_eq!(data_files(&tables), files);
}

tests!(
    each_engine: [
        a_node_repairs_its_tables_from_a_stored_snapshot,
        a_node_repairs_its_tables_from_a_log_that_spans_a_switch,
        verify_finds_a_flipped_bit_and_the_running_leader_repairs_itself,
        a_node_with_damaged_tables_serves_nothing_until_a_peer_helps,
    ],
    raft: [a_node_stops_at_a_short_write_ahead_log_even_if_its_tables_are_damaged],
    paxos: [a_single_node_without_an_intact_snapshot_stops_and_keeps_its_files],
);

mod long {
    use super::*;

    long_tests!(
        each_engine: [a_node_repairs_any_damage_to_a_sorted_file, a_node_stops_at_any_damage_to_the_write_ahead_log],
        raft: [
            a_node_repairs_any_damage_to_the_manifest_of_its_tables,
            a_node_stops_at_any_damage_to_the_manifest_of_its_log,
        ],
        paxos: [
            a_node_repairs_any_damage_to_the_file_current_of_its_tables,
            a_node_rebuilds_the_file_current_of_its_log,
        ],
        quepaxa: [
            a_node_repairs_any_damage_to_a_value_file,
            a_node_stops_at_any_damage_to_a_sorted_file_of_its_log,
            a_node_stops_at_any_damage_to_an_archived_file_of_its_log,
        ],
    );
}
