//! The conformance test for a [`Store`]'s identity. The log and the snapshots have separate tests.

use consensus_api::{HistoryUpdate, InitialCluster, LogStore, Member, NodeId, SnapshotId, Store, StoreId};

/// Checks that a store keeps its id, its cluster and its log's history, and counts how often it was opened. `reopen` opens a blank store
/// if its argument is `None`; otherwise it closes the store and opens it again.
pub fn keeps_its_identity<S: Store>(mut reopen: impl FnMut(Option<S>) -> S) {
    let store = reopen(None);
    let first = store.ident();
    assert_ne!(first.store, StoreId(0));
    assert_eq!((first.cluster, &first.initial, first.boots), (None, &InitialCluster::default(), 1));

    let store = reopen(Some(store));
    assert_eq!((store.ident().store, store.ident().boots), (first.store, 2));
    let founder = |node, store| (NodeId(node), Member { address: format!("127.0.0.1:{node}"), store, priority: 0 });
    let initial = InitialCluster::new([founder(2, StoreId(7)), founder(1, first.store)], Some(SnapshotId(5)));
    for _ in 0..2 {
        assert_eq!(store.bind_cluster(initial.clone()).expect("binds"), initial.cluster_id());
    }
    assert!(store.bind_cluster(InitialCluster::default()).is_err(), "a store never changes its cluster");
    let history = HistoryUpdate { runs: Some("runs".into()), stamp: "stamp".into() };
    store.log().write_with_history(&[], &history).expect("writes");

    let store = reopen(Some(store));
    let ident = store.ident();
    assert_eq!((ident.cluster, ident.initial, ident.boots), (Some(initial.cluster_id()), initial, 3));
    let stored = store.log().history().expect("reads").expect("peers need the history to recognise an old copy");
    assert_eq!((stored.runs, stored.stamps), (history.runs, vec![history.stamp]));
}
