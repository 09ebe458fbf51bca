//! Scans that skip empty ranges return what plain scans return.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use consensus_api::{SeededRandom, TableBatch, Visit};

use super::*;
use crate::machine::empty_ranges::EmptyRanges;
use crate::machine::tables::RECORDS;

/// Tables that keep an empty value for each deleted key, and count the slow steps over these values.
struct Tombstones<T>(T, Arc<AtomicU64>);

impl<T: std::ops::Deref<Target: TableRead>> TableRead for Tombstones<T> {
    fn get(&self, _: Table, _: &[u8]) -> Result<Option<Bytes>, StoreError> {
        unreachable!()
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.0.scan(table, start, end, &mut |key, value| {
            if !value.is_empty() {
                return visit(key, value);
            }
            self.1.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(Duration::from_micros(50));
            ControlFlow::Continue(())
        })
    }
}

impl Tables for Tombstones<Arc<MemoryTables>> {
    fn view(&self) -> Box<dyn TableRead + '_> {
        Box::new(Tombstones(self.0.view(), self.1.clone()))
    }

    fn write(&self, mut batch: TableBatch) -> Result<(), StoreError> {
        batch.changes.iter_mut().for_each(|(.., value)| _ = value.get_or_insert_default());
        self.0.write(batch)
    }

    fn get_persisted(&self, _: Table, _: &[u8]) -> Result<Option<Bytes>, StoreError> {
        unreachable!()
    }

    fn flush(&self) -> Result<(), StoreError> {
        unreachable!()
    }
}

fn set(tables: &dyn Tables, key: &[u8], exists: bool) {
    tables.write(TableBatch { changes: vec![(RECORDS, key.to_vec().into(), exists.then(|| "v".into()))] }).unwrap();
}

fn keys(view: &dyn TableRead, start: &[u8], end: Option<&[u8]>) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    let mut visit = |key: &[u8], _: &[u8]| {
        keys.push(key.to_vec());
        if keys.len() < 3 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    view.scan(RECORDS, start, end, &mut visit).unwrap();
    keys
}

#[test]
fn old_and_new_views_see_their_own_keys_through_writes_and_installed_snapshots() {
    let (plain, empty) = (Arc::new(Tombstones(Arc::default(), Arc::default())), EmptyRanges::default());
    let (tables, mut random) = (empty.over(plain.clone()), SeededRandom::new(1));
    let mut views = [(); 3].map(|()| (tables.view(), plain.view()));
    for _ in 0..10_000 {
        // Some keys are the direct successors of others.
        let [key, end] = [(); 2].map(|()| Vec::from_iter((0..random.below(4)).map(|_| random.below(3) as u8)));
        let (view, end) = (&mut views[random.below(3) as usize], (end > key).then_some(&end[..]));
        match random.below(100) {
            0 => {
                empty.clear();
                keys(&*tables.view(), &key, None);
                set(&*plain, &key, true);
            }
            1..30 => set(&*tables, &key, random.below(3) == 0),
            30..60 => *view = (tables.view(), plain.view()),
            _ => assert_eq!(keys(&*view.0, &key, end), keys(&*view.1, &key, end)),
        }
    }
}

#[test]
fn a_queue_steps_over_each_tombstone_once_even_behind_a_key_that_stays() {
    let steps = Arc::<AtomicU64>::default();
    let tables = EmptyRanges::default().over(Arc::new(Tombstones(Arc::default(), steps.clone())));
    set(&*tables, b"", true);
    for key in (0..1000_u32).map(u32::to_be_bytes) {
        set(&*tables, &key, true);
        assert_eq!(keys(&*tables.view(), b"", None), [&[][..], &key]);
        set(&*tables, &key, false);
    }
    // A pause of the machine may make a put split a range, and cost a few further steps.
    assert!(steps.load(Ordering::Relaxed) < 3000, "{steps:?}");
}
