//! The garbage collection in the blob files.

use consensus_api::{Store, Table, TableBatch, TableRead, Tables};
use storage_rocks::RocksStore;

use crate::disk::{Disk, files_of, length};

const DATA: Table = Table(0);
const MIB: u64 = 1 << 20;
const VALUES: u64 = 160;

/// Returns a MiB that cannot be compressed.
pub(crate) fn noise() -> Vec<u8> {
    let next = |state: &u64| Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
    std::iter::successors(Some(1), next).take(MIB as usize).map(|state| state.to_be_bytes()[0]).collect()
}

/// Deletes values, and compacts the SST files, as the background compaction does in time.
fn delete(store: &RocksStore, is_deleted: impl Fn(&u64) -> bool) {
    let mut batch = TableBatch::default();
    (0..VALUES).filter(is_deleted).for_each(|key| batch.delete(DATA, key.to_be_bytes().to_vec()));
    store.tables().write(batch).unwrap();
    store.compact_tables(0).unwrap();
}

#[test]
fn value_files_are_rewritten_only_while_their_deleted_values_exceed_the_budget() {
    let (disk, value) = (Disk::default(), bytes::Bytes::from(noise()));
    let store = disk.open_store().unwrap();
    store.check_space().unwrap();
    for key in 0..VALUES {
        let mut batch = TableBatch::default();
        batch.put(DATA, key.to_be_bytes().to_vec(), value.clone());
        store.tables().write(batch).unwrap();
    }
    store.tables().flush().unwrap();
    let files = || files_of(&disk.path().join("tables"), "blob");
    let before = files();
    delete(&store, |key| key % 2 == 1);
    store.check_space().unwrap();
    assert!(!store.collect_garbage(u64::MAX).unwrap() && files() == before, "80 MiB are within the budget");
    // The oldest files keep the most values, so the collection must pass them to reach the garbage.
    delete(&store, |key| *key >= 40 && key % 8 != 0);
    assert!(!store.collect_garbage(MIB).unwrap(), "no file fits");
    assert!((0..20).any(|_| !store.collect_garbage(u64::MAX).unwrap()));
    let (live_mb, files_mb) = (20 + 15, files().iter().map(|file| length(file)).sum::<u64>() / MIB);
    assert!(files_mb <= 64 + live_mb * 3 / 2 + 1, "{files_mb} MiB");
    assert_eq!(store.tables().get(DATA, &2_u64.to_be_bytes()).unwrap(), Some(value));
}

#[test]
fn the_number_of_value_files_follows_the_size_and_not_the_flushes() {
    let disk = Disk::default();
    let store = disk.open_store().unwrap();
    // As in a node, this ends RocksDB's own collection, which would merge the files too.
    store.check_space().unwrap();
    for number in 1..=100 {
        crate::table_damage::write_values(&store, [number]);
        store.collect_garbage(u64::MAX).unwrap();
    }
    let files = files_of(&disk.path().join("tables"), "blob").len();
    assert!(files <= 20, "{files} files");
    assert!(store.tables().get(DATA, b"value 00001").unwrap().is_some());
}
