#![allow(clippy::unwrap_used, clippy::expect_used)]

use super::*;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const LINK: (NodeId, NodeId, Lane) = (A, B, Lane::Replication);

fn network(faults: LinkFaults) -> (Network, SeededRandom) {
    (Network::new(3, faults), SeededRandom::new(7))
}

#[test]
fn a_full_link_drops_packets_until_one_is_delivered() {
    let (mut network, mut random) = network(LinkFaults { in_flight_max: 3, ..LinkFaults::default() });
    let mut send = |network: &mut Network, link| network.send(link, 0, MonoTime::default(), &mut random);
    for _ in 0..3 {
        assert!(matches!(send(&mut network, LINK), SendOutcome::Arrives(_, None)));
    }
    assert_eq!(send(&mut network, LINK), SendOutcome::LinkFull);
    assert!(
        matches!(send(&mut network, (A, B, Lane::Control)), SendOutcome::Arrives(..)),
        "each lane has its own capacity"
    );
    assert!(matches!(send(&mut network, (B, A, Lane::Replication)), SendOutcome::Arrives(..)), "and each direction");
    network.remove_packet(A, B, Lane::Replication);
    assert!(matches!(send(&mut network, LINK), SendOutcome::Arrives(..)));
}

#[test]
fn duplicates_count_toward_the_capacity() {
    let faults = LinkFaults { in_flight_max: 3, duplicate_permille: 1000, ..LinkFaults::default() };
    let (mut network, mut random) = network(faults);
    let outcomes: Vec<SendOutcome> = (0..3).map(|_| network.send(LINK, 0, MonoTime::default(), &mut random)).collect();
    let now = MonoTime::default();
    assert_eq!(
        outcomes,
        [SendOutcome::Arrives(now, Some(now)), SendOutcome::Arrives(now, None), SendOutcome::LinkFull]
    );
}

#[test]
fn a_link_cut_twice_works_again_when_both_cuts_end() {
    let (mut network, _) = network(LinkFaults::default());
    assert!(network.cut(A, B));
    assert!(!network.cut(A, B));
    assert!(!network.restore_link(A, B) && network.is_cut(A, B));
    assert!(network.restore_link(A, B) && !network.is_cut(A, B));
    assert!(!network.restore_link(A, B), "it was not cut");
}

#[test]
fn a_link_clogged_twice_is_free_when_both_clogs_end() {
    let (mut network, _) = network(LinkFaults::default());
    network.clog(A, B);
    network.clog(A, B);
    assert!(!network.unclog(A, B) && network.is_clogged(A, B));
    assert!(network.unclog(A, B) && !network.is_clogged(A, B));
}

#[test]
fn the_latest_temporary_link_faults_apply() {
    let (mut network, _) = network(LinkFaults::default());
    let loss = |loss_permille| LinkFaults { loss_permille, ..LinkFaults::default() };
    network.begin_link_faults(1, loss(10));
    network.begin_link_faults(2, loss(20));
    assert_eq!(network.faults().loss_permille, 20);
    network.end_link_faults(1);
    assert_eq!(network.faults().loss_permille, 20);
    network.end_link_faults(2);
    assert_eq!(network.faults().loss_permille, 0);
}

#[test]
fn an_ordered_lane_stays_in_order_despite_delay_spikes() {
    let faults = LinkFaults {
        delay: SpanUs::new(10, 2000),
        tail_mean_us: 1000,
        spikes_permille: 100,
        in_order: true,
        ..LinkFaults::default()
    };
    let (mut network, mut random) = network(faults);
    let arrivals: Vec<MonoTime> = (0..500)
        .map(|micros| match network.send(LINK, 0, MonoTime { micros }, &mut random) {
            SendOutcome::Arrives(due, _) => due,
            outcome => panic!("{outcome:?}"),
        })
        .collect();
    assert!(arrivals.is_sorted());
    assert!(arrivals.last().is_some_and(|last| last.micros > 20_000), "there was no spike in {arrivals:?}");
}

#[test]
fn on_a_link_with_a_rate_packets_wait_for_their_turn() {
    let (mut network, mut random) =
        network(LinkFaults { bytes_per_second: Some(1000), in_order: true, ..LinkFaults::default() });
    let mut send = |lane, bytes| match network.send((A, B, lane), bytes, MonoTime::default(), &mut random) {
        SendOutcome::Arrives(due, _) => due.micros / 1000,
        outcome => panic!("{outcome:?}"),
    };
    assert_eq!(send(Lane::Replication, 500), 500);
    assert_eq!(send(Lane::Replication, 500), 1000, "the second packet waits for the first");
    assert_eq!(send(Lane::Control, 10), 10, "an urgent lane does not wait");
    assert_eq!(send(Lane::Bulk, 100), 1100);
}

#[test]
fn a_slow_link_delays_no_other_link() {
    let (mut network, mut random) = network(LinkFaults::default());
    let mut arrival_ms = |network: &mut Network, from, to| match network.send(
        (from, to, Lane::Replication),
        500,
        MonoTime::default(),
        &mut random,
    ) {
        SendOutcome::Arrives(due, _) => due.micros / 1000,
        outcome => panic!("{outcome:?}"),
    };
    network.limit_rate(A, B, 1000);
    assert_eq!((arrival_ms(&mut network, A, B), arrival_ms(&mut network, B, A)), (500, 0));
    network.lift_rate(A, B, 1000);
    assert_eq!(arrival_ms(&mut network, A, B), 0);
}
