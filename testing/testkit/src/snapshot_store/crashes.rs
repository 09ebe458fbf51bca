//! Tests with power losses during and after an installation.

use consensus_api::{SnapshotStore, Tables};

use super::{PIECE_BYTES, SnapshotDisk, pair};

/// An upper bound on the number of crash points in an installation.
const POINTS_MAX: u32 = 500;

/// Checks that a power loss at any point of an installation leaves either the old or the new tables, and no orphaned
/// files.
pub fn an_installation_is_atomic<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let (source, manifest, _) = pair(blank, 50);
    let stream = source.stream(&manifest, PIECE_BYTES);
    let mut outcomes = Vec::new();
    for point in 0..POINTS_MAX {
        let mut disk = blank();
        let target = disk.open();
        target.write(1..=12);
        target.tables.flush().expect("flushes");
        target.receive_until(&manifest, &stream, stream.len());
        disk.close(target);
        let was_interrupted = disk.crash_during_install(&manifest, point);

        let target = disk.open();
        let batch = target.batch();
        let installed = target.store.installed().expect("reads");
        match batch {
            12 => assert_eq!(installed, None, "the old tables were not installed"),
            50 => assert_eq!(installed, Some(manifest.position), "the new tables must have their position"),
            _ => panic!("batch {batch} is neither old nor new"),
        }
        assert_eq!(disk.orphans(), [""; 0], "after point {point}");
        target.install_from(&source, &manifest);
        assert_eq!((target.batch(), target.list()), (50, vec![manifest.clone()]));
        assert_eq!(disk.orphans(), [""; 0], "after point {point} and another installation");
        outcomes.push(batch);
        if !was_interrupted {
            assert_eq!(batch, 50, "a completed installation must be visible");
            assert!(outcomes.is_sorted(), "after some point the tables must always be the new ones: {outcomes:?}");
            assert!(outcomes.contains(&12), "no crash left the old tables");
            return;
        }
    }
    panic!("the installation had more than {POINTS_MAX} points");
}

/// Checks that installed tables and their snapshots survive a power loss without a flush.
pub fn an_installed_snapshot_survives_a_crash<D: SnapshotDisk>(blank: &mut dyn FnMut() -> D) {
    let (source, first, mut disk) = pair(blank, 30);
    let mut target = disk.open();
    assert_eq!(target.store.installed().expect("reads"), None);
    target.install_from(&source, &first);
    for _ in 0..2 {
        assert_eq!((target.batch(), target.store.installed().expect("reads")), (30, Some(first.position)));
        disk.crash(target);
        target = disk.open();
    }
    source.write(31..=60);
    let second = source.take();
    target.install_from(&source, &second);
    disk.crash(target);
    let target = disk.open();
    assert_eq!((target.batch(), target.store.installed().expect("reads")), (60, Some(second.position)));
    assert_eq!(target.list(), [second, first]);
}
