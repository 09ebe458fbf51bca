//! Tests of snapshot transfers over a faulty network, in virtual time.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::{LogIndex, Member, Membership, MonoTime, NodeId, SendSnapshot, SnapshotStore, StoreId};
use proptest::prelude::*;
use replica::transfer::{
    Rate, RejectReason, SnapshotReceiver, SnapshotSender, TransferActions, TransferManager, TransferMessage,
    TransferOutcome, TransferSettings,
};

use crate::transfer_simulation::{Network, Simulation, UncheckedStore, content, manifest, settings};

const AT_START: MonoTime = MonoTime::from_micros(1_000_000);

fn at(millis: u64) -> MonoTime {
    AT_START + Duration::from_millis(millis)
}

fn network() -> impl Strategy<Value = Network> {
    (0_u64..300, 0_u64..300, 0_u64..50, 0_u64..400).prop_map(|(lost, doubled, damaged, delay_ms)| Network {
        lost_permille: lost,
        doubled_permille: doubled,
        damaged_permille: damaged,
        delay_ms_max: delay_ms,
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// Cuts and crashes happen in the first half minute; messages are lost throughout.
    #[test]
    fn a_snapshot_arrives_complete_over_a_faulty_network(
        network in network(),
        bytes in 0_u64..3000,
        cuts in prop::collection::vec(0_u64..30_000, 0..4),
        crashes in prop::collection::vec((0_u64..30_000, 1_u64..=2, any::<bool>()), 0..4),
        seed in any::<u64>(),
    ) {
        let mut sim = Simulation::new(seed, network, 2);
        sim.keep(NodeId(1), 100, bytes);
        sim.request(NodeId(1), NodeId(2), LogIndex(100));
        for start in cuts {
            sim.cut(at(start), at(start + 3000));
        }
        for (when, node, survives) in crashes {
            sim.crash(NodeId(node), at(when), survives);
        }
        sim.run_until(at(240_000), |sim| sim.applied(NodeId(2)) == LogIndex(100));
        prop_assert_eq!(sim.applied(NodeId(2)), LogIndex(100));
    }

    /// The store checks nothing, so a chunk of another snapshot would stay in.
    #[test]
    fn snapshots_of_two_senders_never_mix(
        network in network(),
        (first, second) in (1_u64..3000, 1_u64..3000),
        newer_at in 0_u64..5_000,
        seed in any::<u64>(),
    ) {
        let mut sim = Simulation::new(seed, network, 3);
        sim.keep(NodeId(1), 100, first);
        sim.keep(NodeId(2), 120, second);
        sim.request(NodeId(1), NodeId(3), LogIndex(100));
        sim.request(NodeId(2), NodeId(3), LogIndex(120));
        // A newer snapshot replaces the one being sent.
        sim.run_until(at(newer_at), |_| false);
        sim.keep(NodeId(1), 140, first);
        sim.run_until(at(240_000), |sim| sim.applied(NodeId(3)) >= LogIndex(120));
        prop_assert!(sim.applied(NodeId(3)) >= LogIndex(120));
    }
}

#[test]
fn a_transfer_resumes_after_cuts_and_crashes() {
    let mut sim = Simulation::new(1, Network::default(), 2);
    sim.keep(NodeId(1), 100, 100_000);
    sim.request(NodeId(1), NodeId(2), LogIndex(100));
    for cut in [200, 2000] {
        sim.cut(at(cut), at(cut + 1500));
    }
    sim.crash(NodeId(2), at(4000), true);
    sim.crash(NodeId(1), at(5500), true);
    sim.run_until(at(60_000), |sim| sim.applied(NodeId(2)) == LogIndex(100));
    assert_eq!(sim.applied(NodeId(2)), LogIndex(100));
    let again = sim.chunk_bytes - 100_000;
    assert!(again <= 6 * settings().window_bytes, "{again} bytes were sent again, for two cuts and two crashes");
}

#[test]
fn a_transfer_reaches_its_rate_limit_and_no_more() {
    let mut sim = Simulation::new(1, Network::default(), 2);
    sim.keep(NodeId(1), 100, 100_000);
    sim.request(NodeId(1), NodeId(2), LogIndex(100));
    sim.run_until(at(60_000), |sim| sim.applied(NodeId(2)) == LogIndex(100));
    let took = sim.now.since(AT_START);
    // 100,000 bytes at 20,000 a second.
    assert!(took >= Duration::from_millis(4900), "{took:?}");
    assert!(took <= Duration::from_millis(6000), "{took:?}");
}

#[test]
fn a_removed_snapshot_is_replaced_by_a_newer_one() {
    let mut sim = Simulation::new(1, Network::default(), 2);
    sim.keep(NodeId(1), 100, 60_000);
    sim.request(NodeId(1), NodeId(2), LogIndex(100));
    sim.run_until(at(500), |_| false);
    sim.node(NodeId(1)).store.forget(100);
    sim.keep(NodeId(1), 150, 500);
    sim.run_until(at(60_000), |sim| sim.applied(NodeId(2)) >= LogIndex(100));
    assert_eq!(sim.applied(NodeId(2)), LogIndex(150));
}

#[test]
fn a_peer_that_returns_gets_the_newest_snapshot() {
    let mut sim = Simulation::new(1, Network::default(), 2);
    sim.cut(at(0), at(10_000));
    sim.keep(NodeId(1), 100, 1000);
    sim.request(NodeId(1), NodeId(2), LogIndex(100));
    sim.run_until(at(5000), |_| false);
    sim.keep(NodeId(1), 150, 1000);
    sim.run_until(at(12_000), |sim| sim.applied(NodeId(2)) >= LogIndex(100));
    assert_eq!(sim.applied(NodeId(2)), LogIndex(150));
    assert_eq!(sim.chunk_bytes, 1000, "a part of the old snapshot was sent");
}

/// Every response is late, and a newer snapshot exists by then.
#[test]
fn a_transfer_changes_its_snapshot_only_once() {
    let store = Arc::new(UncheckedStore::default());
    store.keep(100, 1000);
    let mut manager = TransferManager::new(store.clone(), settings(), LogIndex(100));
    manager.send_snapshot(AT_START, SendSnapshot { to: NodeId(2), at_least: LogIndex(100) });
    let mut sent = manager.poll(AT_START).messages;
    for round in 1..=2 {
        store.keep(100 + round, 1000);
        manager.on_message(at(round * 2000), NodeId(2), TransferMessage::Have { id: sent[0].1.id(), offset: 0 });
        sent = manager.poll(at(round * 2000)).messages;
    }
    assert!(matches!(sent[0].1, TransferMessage::Chunk { id, .. } if id == manifest(101, 1000).id), "{sent:?}");
    assert_eq!(manager.log_needed_from(at(4000)), Some(LogIndex(101)));
}

#[test]
fn after_a_transfer_the_log_from_there_is_kept_for_a_while() {
    let mut sim = Simulation::new(1, Network::default(), 2);
    sim.keep(NodeId(1), 100, 1000);
    sim.request(NodeId(1), NodeId(2), LogIndex(100));
    sim.run_until(at(60_000), |sim| sim.applied(NodeId(2)) == LogIndex(100));
    let arrived = sim.now;
    sim.run_until(arrived + Duration::from_secs(1), |_| false);
    assert_eq!(sim.log_needed_from(NodeId(1)), Some(LogIndex(100)));
    assert_eq!(sim.node(NodeId(1)).manager.in_transfer(), []);
    sim.stop_requesting();
    sim.run_until(arrived + Duration::from_secs(40), |_| false);
    assert_eq!(sim.log_needed_from(NodeId(1)), None, "but not forever");
}

#[test]
fn a_sender_without_responses_sends_one_window_and_fails() {
    let store = UncheckedStore::default();
    let snapshot = store.keep(100, 10_000);
    let mut sender = SnapshotSender::new(NodeId(2), snapshot.clone(), settings(), AT_START);
    let mut rate = Rate::new(u64::MAX);
    let (mut offers, mut bytes) = (0, 0);
    for millis in 0..40_000 {
        while let Some(message) = sender.next(at(millis), &mut rate, &store) {
            match message {
                TransferMessage::Chunk { bytes: sent, .. } => bytes += sent.0.len() as u64,
                _ => offers += 1,
            }
        }
        if millis == 10 {
            sender.on_message(at(millis), &TransferMessage::Have { id: snapshot.id, offset: 0 });
        }
    }
    assert_eq!((sender.outcome(), bytes), (Some(&TransferOutcome::Silent), settings().window_bytes));
    assert!((28..=31).contains(&offers), "{offers} offers in thirty seconds");
}

struct Receiver {
    store: Arc<UncheckedStore>,
    receiver: SnapshotReceiver<UncheckedStore>,
}

impl Receiver {
    fn new(applied: u64) -> Receiver {
        let store = Arc::new(UncheckedStore::default());
        Receiver {
            receiver: SnapshotReceiver::new(store.clone(), &TransferSettings::default(), LogIndex(applied)),
            store,
        }
    }

    /// Returns the responses to a message from node `from`.
    fn on_message(&mut self, now: MonoTime, from: u64, message: TransferMessage) -> Vec<TransferMessage> {
        let mut actions = TransferActions::default();
        self.receiver.on_message(now, NodeId(from), message, &mut actions);
        actions.messages.into_iter().map(|(_, message)| message).collect()
    }

    /// The index of the incoming snapshot.
    fn index(&self) -> Option<u64> {
        self.receiver.incoming().map(|manifest| manifest.position.index.0)
    }
}

fn offer(index: u64) -> TransferMessage {
    TransferMessage::Offer { manifest: manifest(index, 100) }
}

#[test]
fn an_offer_no_newer_than_the_tables_gets_the_applied_index() {
    let mut receiver = Receiver::new(100);
    let installed = TransferMessage::Installed { id: manifest(100, 100).id, index: LogIndex(100) };
    assert_eq!(receiver.on_message(AT_START, 1, offer(100)), [installed]);
    assert_eq!(receiver.index(), None);
}

#[test]
fn only_a_newer_offer_of_the_same_sender_replaces_the_incoming_snapshot() {
    let mut receiver = Receiver::new(0);
    for (index, expected) in [(100, 100), (120, 120), (110, 120)] {
        receiver.on_message(AT_START, 1, offer(index));
        assert_eq!(receiver.index(), Some(expected));
    }
}

#[test]
fn another_sender_must_wait_until_the_first_times_out() {
    let mut receiver = Receiver::new(0);
    receiver.on_message(at(0), 1, offer(100));
    let busy = TransferMessage::Rejected { id: manifest(120, 100).id, why: RejectReason::Busy };
    assert_eq!(receiver.on_message(at(4000), 2, offer(120)), [busy]);
    // A sender that does not hear the receiver only repeats its offer.
    receiver.on_message(at(4500), 1, offer(100));
    receiver.on_message(at(5000), 2, offer(120));
    assert_eq!(receiver.index(), Some(120));
}

#[test]
fn each_node_may_replace_a_slow_sender_once_and_only_a_much_faster_one_returns() {
    let mut receiver = Receiver::new(0);
    let mut now_ms = 0;
    // The sender delivers this many bytes in six seconds. Returns whether the other node's offer is accepted then.
    let mut is_replaced = |(sender, bytes): (u64, usize), other: u64| {
        receiver.on_message(at(now_ms), sender, offer(100 + sender));
        now_ms += 6000;
        let chunk =
            TransferMessage::chunk(manifest(100 + sender, 100).id, 0, content(100 + sender, 100).slice(..bytes));
        receiver.on_message(at(now_ms), sender, chunk);
        receiver.on_message(at(now_ms), other, offer(100 + other));
        receiver.index() == Some(100 + other)
    };
    assert!(is_replaced((1, 48), 2));
    assert!(is_replaced((2, 6), 1), "node 1 was much faster");
    assert!(!is_replaced((1, 48), 2), "node 2 was slower");
    assert!(is_replaced((1, 48), 3));
    assert!(!is_replaced((3, 50), 4), "half has arrived");
}

#[test]
fn a_lost_leader_is_replaced_as_the_sender_at_once_unless_it_keeps_sending() {
    let mut receiver = Receiver::new(0);
    receiver.on_message(at(0), 1, offer(100));
    receiver.receiver.on_leader_lost(NodeId(1));
    receiver.on_message(at(1), 1, TransferMessage::chunk(manifest(100, 100).id, 0, content(100, 100).slice(..10)));
    receiver.receiver.on_leader_lost(NodeId(3));
    receiver.on_message(at(2), 2, offer(120));
    assert_eq!(receiver.index(), Some(100));
    receiver.receiver.on_leader_lost(NodeId(1));
    receiver.on_message(at(3), 2, offer(120));
    assert_eq!(receiver.index(), Some(120));
}

#[test]
fn a_damaged_chunk_is_requested_again_and_never_stored() {
    let mut receiver = Receiver::new(0);
    let id = manifest(100, 100).id;
    receiver.on_message(AT_START, 1, offer(100));
    let chunk = |from: usize, to: usize| TransferMessage::chunk(id, from as u64, content(100, 100).slice(from..to));
    let have = |offset| TransferMessage::Have { id, offset };
    assert_eq!(receiver.on_message(AT_START, 1, chunk(0, 40)), [have(40)]);
    let TransferMessage::Chunk { bytes, crc, .. } = chunk(40, 60) else { unreachable!() };
    let damaged = TransferMessage::Chunk { id, offset: 40, bytes, crc: crc ^ 1 };
    // The store would panic on a repeated chunk.
    assert_eq!(receiver.on_message(AT_START, 1, damaged), [have(40)]);
    assert_eq!(receiver.on_message(AT_START, 1, chunk(40, 60)), [have(60)]);
}

#[test]
fn a_store_error_ends_the_transfer_and_the_next_offer_starts_anew() {
    let mut receiver = Receiver::new(0);
    let id = manifest(100, 100).id;
    receiver.store.set_full(true);
    let refused = TransferMessage::Rejected { id, why: RejectReason::StoreFailed("no free space".into()) };
    assert_eq!(receiver.on_message(AT_START, 1, offer(100)), [refused]);
    receiver.store.set_full(false);
    assert_eq!(receiver.on_message(AT_START, 1, offer(100)), [TransferMessage::Have { id, offset: 0 }]);
}

#[test]
fn a_snapshot_that_a_peer_cannot_install_is_not_sent_again() {
    let mut sim = Simulation::new(1, Network::default(), 2);
    sim.keep(NodeId(1), 100, 1000);
    sim.node(NodeId(2)).store.reject_installation(100);
    sim.request(NodeId(1), NodeId(2), LogIndex(100));
    sim.run_until(at(20_000), |sim| sim.takes > 0);
    assert!(sim.takes > 0, "another snapshot is requested");
    sim.keep(NodeId(1), 130, 1000);
    sim.run_until(at(60_000), |sim| sim.applied(NodeId(2)) >= LogIndex(100));
    assert_eq!(sim.applied(NodeId(2)), LogIndex(130));
    assert_eq!(sim.node(NodeId(1)).store.list().unwrap().len(), 2);
}

#[test]
fn the_store_of_the_sender_learns_of_a_failed_installation_before_its_next_snapshot() {
    let mut sim = Simulation::new(1, Network::default(), 2);
    sim.keep(NodeId(1), 100, 1000);
    sim.node(NodeId(2)).store.reject_installation(100);
    sim.request(NodeId(1), NodeId(2), LogIndex(100));
    sim.run_until(at(20_000), |sim| sim.takes > 0);
    assert_eq!([1, 2].map(|id| sim.node(NodeId(id)).store.failed_installs()), [1, 0]);
}

#[test]
fn a_snapshot_leaves_with_its_portable_manifest_however_long_that_takes_to_prepare() {
    let store = Arc::new(UncheckedStore::default());
    store.use_local_ids(0);
    let stored = store.keep(100, 3000);
    let portable = store.portable(&stored).unwrap().unwrap();
    store.use_local_ids(4);
    let mut manager = TransferManager::new(store, settings(), LogIndex(100));
    manager.send_snapshot(AT_START, SendSnapshot { to: NodeId(2), at_least: LogIndex(100) });
    let mut later = AT_START;
    for _ in 0..3 {
        assert_eq!((manager.in_transfer(), manager.log_needed_from(later)), (vec![stored.id], Some(LogIndex(100))));
        assert_eq!(manager.poll(later).messages, []);
        later = later + settings().peer_timeout;
        assert_eq!(manager.poll(later).messages, []);
        assert!(manager.deadline() > later, "the thread has no time for other tasks");
        later = manager.deadline();
    }
    assert_eq!(manager.poll(later).messages, [(NodeId(2), TransferMessage::Offer { manifest: (*portable).clone() })]);
    assert_eq!(manager.in_transfer(), [stored.id]);
    manager.on_message(later, NodeId(2), TransferMessage::Have { id: portable.id, offset: 0 });
    let chunks = manager.poll(later).messages;
    assert!(!chunks.is_empty() && chunks.iter().all(|(_, chunk)| chunk.id() == portable.id));
}

#[test]
fn a_peer_that_has_left_gets_no_snapshot_and_holds_no_log() {
    let mut sim = Simulation::new(1, Network::default(), 2);
    sim.keep(NodeId(1), 100, 3000);
    let store = sim.node(NodeId(1)).store.clone();
    let mut manager = TransferManager::new(store, settings(), LogIndex(100));
    for peer in [2, 3] {
        manager.send_snapshot(AT_START, SendSnapshot { to: NodeId(peer), at_least: LogIndex(100) });
    }
    assert_eq!(manager.in_transfer().len(), 2);
    let stays = (NodeId(2), Member { address: "127.0.0.1:2".into(), store: StoreId(2), priority: 0 });
    manager.retain_peers(&Membership::of_voters([stays]));
    let actions = manager.poll(AT_START);
    assert!(!actions.messages.is_empty() && actions.messages.iter().all(|(to, _)| *to == NodeId(2)));
    manager.retain_peers(&Membership::default());
    assert_eq!((manager.in_transfer().len(), manager.log_needed_from(AT_START)), (0, None));
}
