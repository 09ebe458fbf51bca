//! Fetching chosen values: pipelining, lost pages, and sources that do not reply.

use consensus_api::{Lane, LogId, LogIndex, SharedEntry};
use engine_multipaxos::message::{LearnQuery, LearnReport, LearnRequest, Message, Wanted};
use engine_multipaxos::options::PIPELINED_CATCH_UP;

use crate::common::*;

fn page(first: u64, last: u64) -> Message {
    learned_of((first..=last).map(|slot| entry(slot, 1, 2)).collect::<Vec<SharedEntry>>(), 100)
}

fn report(round: u64, follows_pages: bool) -> Message {
    Message::LearnReport(LearnReport { round, follows_pages })
}

/// The requests that the node has sent: the source, and the first and last slot.
fn requests(node: &mut PaxosNode) -> Vec<(u64, u64, u64)> {
    let of_request = |(to, message)| match message {
        Message::LearnRequest(request) => Some((to, request.from.0, request.through.0)),
        _ => None,
    };
    node.sent().into_iter().filter_map(of_request).collect()
}

/// Node 1 lacks 100 slots, has requested them from its leader 2, and may have three pages in flight.
fn lagging(is_pipelined: bool) -> PaxosNode {
    let mut settings = config(1);
    (settings.limits.message_bytes_max, settings.limits.inflight_bytes_max) = (700, 2_100);
    settings.options.set(&PIPELINED_CATCH_UP, OptionValue::Bool(is_pipelined));
    let mut node = PaxosNode::on(settings, voters(&[1, 2, 3]), Disk::default());
    hear_leader(&mut node, 1);
    assert_eq!(requests(&mut node), [(2, 1, 100)]);
    node
}

fn hear_leader(node: &mut PaxosNode, intervals: u64) {
    for _ in 0..intervals {
        node.advance_clock(10);
        node.receive(2, heartbeat_without_accepts(ballot(1, 2), 100, 100, 1));
        node.sync();
    }
}

#[test]
fn pages_are_requested_several_at_a_time_and_learnt_in_order() {
    let mut node = lagging(true);
    node.receive(2, page(1, 10));
    assert_eq!(requests(&mut node), [(2, 11, 20), (2, 21, 30), (2, 31, 40)]);
    node.receive(2, page(31, 40));
    node.receive(2, page(21, 30));
    assert_eq!((node.commit(), requests(&mut node)), (10, vec![]), "early pages count towards the limit");
    node.receive(2, page(11, 20));
    assert_eq!((node.commit(), requests(&mut node)), (40, vec![(2, 41, 50), (2, 51, 60), (2, 61, 70)]));
}

#[test]
fn with_the_option_off_pages_are_requested_one_at_a_time() {
    let mut node = lagging(false);
    node.receive(2, page(1, 10));
    assert_eq!(requests(&mut node), [(2, 11, 20)]);
}

#[test]
fn the_rest_of_a_short_page_is_requested() {
    let mut node = lagging(true);
    node.receive(2, page(1, 10));
    node.sent();
    node.receive(2, page(11, 18));
    assert_eq!(requests(&mut node), [(2, 19, 20)]);
}

#[test]
fn a_page_is_requested_again_only_if_it_is_lost() {
    let mut node = lagging(true);
    node.receive(2, page(1, 10));
    node.sent();
    hear_leader(&mut node, 4);
    let to_source: Vec<_> = node.sent().into_iter().filter(|(to, _)| *to == 2).collect();
    assert_eq!(to_source, [(2, Message::LearnQuery(LearnQuery { round: 1 }))], "it only asks");
    node.receive(2, page(11, 20));
    node.receive(2, page(31, 40));
    assert_eq!(requests(&mut node), [(2, 41, 50)]);
    node.receive(2, report(1, true));
    assert_eq!(requests(&mut node), [(2, 21, 30)], "41 to 50 were requested after the query");
}

#[test]
fn a_slow_source_that_hears_the_node_is_kept_unless_another_peer_delivers_first() {
    let mut node = lagging(true);
    for round in 1..=20 {
        hear_leader(&mut node, 4);
        node.receive(2, report(round, false));
        assert_eq!(requests(&mut node), Vec::from_iter((round == 1).then_some((3, 1, 100))));
    }
    node.receive(3, page(1, 10));
    node.receive(2, page(1, 10));
    assert_eq!(requests(&mut node), [(3, 11, 20), (3, 21, 30), (3, 31, 40)]);
}

#[test]
fn a_node_whose_own_link_is_slow_rarely_requests_a_page_from_all_peers() {
    let mut node = lagging(false);
    let mut to_others = 0;
    for first in (1..100).step_by(10) {
        hear_leader(&mut node, 4);
        node.receive(2, page(first, first + 9));
        node.receive(3, page(first, first + 9));
        to_others += requests(&mut node).iter().filter(|(to, ..)| *to == 3).count();
    }
    assert_eq!((node.commit(), to_others), (100, 1));
}

#[test]
fn a_node_whose_leader_does_not_hear_it_asks_another_node() {
    let mut node = lagging(true);
    hear_leader(&mut node, 4);
    assert_eq!(requests(&mut node), [(3, 1, 100)], "the page is late; this request is lost");
    hear_leader(&mut node, 8);
    assert_eq!(requests(&mut node), [(3, 1, 100)]);
    hear_leader(&mut node, 1);
    node.receive(3, page(1, 100));
    assert_eq!((node.commit(), requests(&mut node)), (100, vec![]));
}

#[test]
fn a_source_that_lacks_the_values_is_replaced_at_once() {
    let mut node = lagging(true);
    node.receive(2, learned_of(Vec::new(), 0));
    assert_eq!(requests(&mut node), [(3, 1, 100)]);
}

#[test]
fn a_source_reports_behind_its_pages_only_once_it_has_read_them() {
    let slots: Vec<(u64, u64)> = (1..=9).map(|slot| (slot, 2)).collect();
    let mut source = PaxosNode::with_disk(2, disk(&slots, ballot(2, 9), 9));
    source.receive(1, learn_request(1, 2));
    source.receive(1, learn_request(3, 4));
    source.receive(1, Message::LearnQuery(LearnQuery { round: 1 }));
    assert_eq!(source.sent_to(1), [report(1, false)]);
    source.serve_log_reads();
    assert_eq!(source.sent_to(1).len(), 2, "both pages");
    source.receive(1, Message::LearnQuery(LearnQuery { round: 2 }));
    assert_eq!(source.sent_to(1), [report(2, false), report(2, true)]);
}

#[test]
fn a_source_that_cannot_send_a_snapshot_is_replaced_at_once() {
    let slots: Vec<(u64, u64)> = (1..=9).map(|slot| (slot, 2)).collect();
    let disk = Disk { applied: LogIndex(9), ..disk(&slots, ballot(2, 9), 9) };
    // The source does not know that node 1 is a member.
    let mut source = PaxosNode::on(config(2), voters(&[2, 3, 4]), disk);
    source.trim(LogId { index: LogIndex(5), ballot: ballot(2, 9) });
    source.receive(1, learn_request(1, 100));
    assert_eq!(source.snapshots, []);
    let mut node = lagging(true);
    source.sent_to(1).into_iter().for_each(|reply| node.receive(2, reply));
    assert_eq!(requests(&mut node), [(3, 1, 100)]);
}

/// Two candidates may fetch large values from each other. A query must not overtake its request either.
#[test]
fn requests_and_queries_for_values_do_not_wait_behind_pages() {
    let slot = LogIndex(1);
    let request = LearnRequest { from: slot, through: slot, wanted: Wanted::Accepted, chosen_through: LogIndex::ZERO };
    assert_eq!(Message::LearnRequest(request).lane(), Lane::Control);
    assert_eq!(Message::LearnQuery(LearnQuery { round: 1 }).lane(), Lane::Control);
}
