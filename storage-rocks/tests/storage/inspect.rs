//! `inspect` reports the content of a data directory and does not change it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use consensus_api::{
    AppliedMembership, AppliedState, Ballot, Entry, LogId, LogIndex, LogStore, Member, Membership, NodeId, Payload,
    RequestId, Store, StoreId, TableBatch, Tables, Write, encode_ballot,
};
use engine_core::membership_log::MembershipLog;
use storage_rocks::StorageError;
use tempfile::TempDir;
use testkit::log_store::{LogStoreFactory, WrittenPart, entry, put};

use crate::disk::{Disk, OPTIONS, length, truncate};
use crate::snapshot_disk::{applied, inspect, put_applied};

fn contents(path: &Path, found: &mut BTreeMap<PathBuf, Vec<u8>>) {
    for item in fs::read_dir(path).unwrap() {
        let path = item.unwrap().path();
        if path.is_dir() {
            contents(&path, found);
        } else {
            found.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
}

#[test]
fn inspection_reads_a_stopped_node_and_changes_nothing() {
    let mut disk = Disk::default();
    let log = disk.open_log().unwrap();
    let promised = Ballot::new(4, NodeId(2));
    let write = Write {
        hard_state: Some(encode_ballot(promised)),
        commit: Some(LogIndex(5)),
        slot_states: [4, 8].map(|index| (LogIndex(index), Some("state".into()))).into(),
        ..put(1, [1, 2, 3, 4, 5, 8].map(|index| entry(index, 1 + index / 5, "x")))
    };
    log.write(&[write]).unwrap();
    log.trim(LogId { index: LogIndex(2), ballot: Ballot::new(1, NodeId(7)) }).unwrap();
    disk.crash(log);

    let mut before = BTreeMap::new();
    contents(&disk.path(), &mut before);
    let found = inspect(&disk.path()).unwrap();
    assert_eq!(Vec::from_iter(&found.slot_states), [&LogIndex(8)]);
    let mut after = BTreeMap::new();
    contents(&disk.path(), &mut after);
    assert!(before == after, "files were changed: {:?} {:?}", before.keys(), after.keys());

    assert_eq!(found.damage, [""; 0]);
    assert_eq!(found.ident.as_ref().unwrap().owner.node, NodeId(1));
    assert_eq!(found.promised().unwrap(), promised);
    assert_eq!((found.base.index, found.commit, found.entries), (LogIndex(2), LogIndex(5), 4));
    let runs: Vec<(u64, u64)> = found.ballot_ranges().map(|run| (run.first.0, run.last.0)).collect();
    assert_eq!(runs, [(3, 4), (5, 5), (8, 8)]);
    assert_eq!(found.tables, ["data", "meta"]);
    assert_eq!(found.last_batch, 3, "boot, write, trim");
}

/// RocksDB creates the tables one by one. A node with `--join` inspects its directory before it opens it.
#[test]
fn a_directory_whose_first_start_has_created_only_some_tables_is_blank() {
    let disk = Disk::default();
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    drop(rocksdb::DB::open_cf(&options, disk.path().join("tables"), &OPTIONS.tables[..1]).unwrap());
    fs::write(disk.path().join("lock"), "").unwrap();

    for found in [inspect(&disk.path()), storage_rocks::inspect_members(&disk.path(), OPTIONS.tables, applied)] {
        let found = found.unwrap();
        assert_eq!(found.tables, ["data"]);
        assert_eq!((found.ident, found.applied, found.damage), (None, LogIndex::ZERO, Vec::new()));
    }
    assert_eq!(disk.open_store().unwrap().ident().boots, 1);
}

/// Nodes 1 and 2 are voters, node 3 is a learner.
fn members(version: u64) -> Arc<Membership> {
    let member =
        |node: u64| (NodeId(node), Member { address: format!("127.0.0.1:{node}"), store: StoreId(1), priority: 0 });
    let mut members = Membership { version, ..Membership::of_voters([member(1), member(2)]) };
    members.learners.insert(NodeId(3));
    members.members.extend([member(3)]);
    Arc::new(members)
}

fn membership_entry(index: u64, membership: Arc<Membership>) -> Arc<Entry> {
    let payload = Payload::Membership { id: RequestId::default(), membership };
    Arc::new(Entry { payload, ..Entry::clone(&entry(index, 1, "")) })
}

#[test]
fn inspection_shows_applied_previous_and_logged_members() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    store
        .log()
        .write(&[put(1, [entry(1, 1, "x"), membership_entry(2, members(1)), membership_entry(3, members(2))])])
        .unwrap();
    let mut applied_members = AppliedMembership::initial(Arc::default());
    assert!(applied_members.apply(LogIndex(2), &members(1)));
    let position = LogId { index: LogIndex(2), ballot: Ballot::new(1, NodeId(7)) };
    let mut batch = TableBatch::default();
    put_applied(
        &mut batch,
        &AppliedState { position, membership: Some(applied_members.clone()), ..AppliedState::default() },
    );
    store.tables().write(batch).unwrap();
    store.tables().flush().unwrap();
    drop(store);
    let found = inspect(&disk.path()).unwrap();
    assert_eq!((found.applied, found.members), (LogIndex(2), Some(applied_members)));
    assert_eq!(found.membership_entries, [(LogIndex(2), members(1)), (LogIndex(3), members(2))]);
    assert_eq!(found.damage, [""; 0]);
}

/// The membership entry is in the log, but its effect on the tables was only in memory.
#[test]
fn a_change_that_was_not_applied_before_a_restart_is_recovered_from_the_log() {
    let mut disk = Disk::default();
    let store = disk.open_store().unwrap();
    store
        .log()
        .write(&[put(1, [entry(1, 1, "x"), membership_entry(2, members(1)), membership_entry(3, members(2))])])
        .unwrap();
    let mut applied_members = AppliedMembership::initial(Arc::default());
    let mut apply = |index, members: &Arc<Membership>| {
        assert!(applied_members.apply(LogIndex(index), members));
        let position = LogId { index: LogIndex(index), ballot: Ballot::new(1, NodeId(7)) };
        let mut batch = TableBatch::default();
        put_applied(
            &mut batch,
            &AppliedState { position, membership: Some(applied_members.clone()), ..AppliedState::default() },
        );
        store.tables().write(batch).unwrap();
    };
    apply(2, &members(1));
    store.tables().flush().unwrap();
    apply(3, &members(2));
    disk.freeze();
    drop(store);

    let store = disk.open_store().unwrap();
    let AppliedState { position, membership, .. } = applied(&*store.tables()).unwrap();
    let log = store.log().recover(0).unwrap();
    let settled = membership.unwrap();
    assert_eq!((position.index, settled.latest.version), (LogIndex(2), 1), "the tables lack the last change");
    let mut members_of_log = MembershipLog::recovered(settled, position.index, &log);
    assert_eq!(members_of_log.latest(), (LogIndex(3), &members(2)));
    assert!(members_of_log.commit_through(LogIndex(3)));
    let settled = members_of_log.committed();
    assert_eq!((settled.latest.clone(), settled.previous.clone()), (members(2), Some(members(1))));
}

#[test]
fn inspection_reports_a_torn_tail() {
    let mut disk = Disk::default();
    let log = disk.open_log().unwrap();
    log.write(&[put(1, [entry(1, 1, "kept")])]).unwrap();
    disk.crash_during(log, &[put(2, (2..=40).map(|index| entry(index, 1, "lost")))], WrittenPart::FirstHalf);
    let found = inspect(&disk.path()).unwrap();
    assert_eq!((found.entries, found.torn_batches, found.damage.len()), (1, 1, 0));
}

#[test]
fn inspection_fails_while_the_store_is_open() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    assert!(matches!(inspect(&disk.path()), Err(StorageError::InUse { .. })));
    drop(store);
    inspect(&disk.path()).unwrap();
}

#[test]
fn inspection_rejects_other_directories() {
    let root = TempDir::new().unwrap();
    let error = inspect(root.path()).unwrap_err();
    assert!(matches!(error, StorageError::NoData { .. }), "{error}");
    assert!(!error.to_string().contains("empty"), "{error}");
    assert!(matches!(inspect(&root.path().join("nothing")), Err(StorageError::Io { .. })));
}

#[test]
fn a_truncated_or_missing_manifest_is_reported_as_damage() {
    let mut disk = Disk::default();
    let log = disk.open_log().unwrap();
    disk.close(log);
    let manifest = fs::read_dir(disk.log_path()).unwrap().map(|item| item.unwrap().path());
    let manifest = manifest.filter(|path| path.to_string_lossy().contains("MANIFEST")).max().unwrap();
    truncate(&manifest, length(&manifest) / 2);
    let outcome = inspect(&disk.path()).unwrap();
    assert!(!outcome.damage.is_empty() || outcome.last_batch > 0);
    fs::remove_file(manifest).unwrap();
    assert!(!inspect(&disk.path()).unwrap().damage.is_empty());
}
