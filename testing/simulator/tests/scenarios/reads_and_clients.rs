//! Linearizable reads, and clients that do not know the outcome of a request.

use std::time::Duration;

use consensus_api::{Limits, ReadMode};
use linearizability::{Action, CheckResult, Model, Outcome};
use simulator::clients::{Clients, SessionWorkload, Workload};
use simulator::world::{Response, Survivors};

use super::sim::{FIVE, FOUR, MessageNames, ONE, Sim, THREE, TWO, no_violation};

scenarios! {
    all {
        a_new_leader_serves_no_read_before_it_has_committed_an_entry,
        a_late_heartbeat_reply_does_not_confirm_a_later_read,
        a_heartbeat_reply_of_an_earlier_epoch_confirms_no_read,
        a_restart_applies_each_entry_once,
        a_timed_out_write_has_an_unknown_outcome,
        a_write_given_up_in_a_session_has_an_unknown_outcome,
    }
}

/// Node 1 has acknowledged x. The new leader, node 2, has x but does not know that it is committed. A read at node 2's
/// commit index would miss it, even after a quorum has confirmed the leader. For leases see [`leases`](crate::leases).
fn a_new_leader_serves_no_read_before_it_has_committed_an_entry<P: MessageNames>() {
    for mode in P::ENGINES.first().reads {
        new_leader_reads::<P>(*mode);
    }
}

fn new_leader_reads<P: MessageNames>(mode: ReadMode) {
    let mut sim = Sim::<P>::led_by_one(3, Limits::default());
    let x = sim.append(ONE, "k", "x");
    sim.deliver(ONE, TWO);
    sim.write(TWO);
    sim.write(ONE);
    sim.deliver_kind(TWO, ONE, P::APPEND_REPLY);
    let index = sim.world.acknowledged_at(x).expect("two of three have it");
    sim.drop_all_packets();
    sim.crash(ONE);
    sim.begin_takeover(TWO, &[THREE]);

    let read = sim.read_by(TWO, "k", mode);
    // Without a leader's heartbeats, an index read is a quorum read.
    let has_heartbeats = P::READ_QUERY == P::HEARTBEAT;
    assert!(sim.deliver_kind(TWO, THREE, P::HEARTBEAT) > 0 || !has_heartbeats);
    sim.deliver_kind(TWO, THREE, "ReadQuery");
    sim.write(THREE);
    assert!(sim.deliver_kind(THREE, TWO, P::HEARTBEAT_REPLY) > 0 || !has_heartbeats, "no quorum has confirmed node 2");
    let is_told = sim.deliver_kind(THREE, TWO, "ReadReport") > 0;
    let is_quorum_read =
        matches!(mode, ReadMode::Quorum | ReadMode::Local) || mode == ReadMode::Index && !has_heartbeats;
    assert!(is_told == is_quorum_read, "no quorum has reported its accepted slots");
    assert!(sim.commit(TWO) < index, "node 2 knows the commit index already");
    assert_eq!(sim.responses(read), [], "node 2 served a read too early");
    sim.exchange(&[TWO, THREE]);
    assert_eq!(sim.read_value(read).as_deref(), Some("x"));
}

/// Node 2 answers a heartbeat of node 1, is elected and acknowledges x. The response reaches node 1 after a new read
/// request: it must not confirm that read.
fn a_late_heartbeat_reply_does_not_confirm_a_later_read<P: MessageNames>() {
    let mut sim = Sim::<P>::led_by_one(3, Limits::default());
    sim.start_read_round(ONE);
    sim.deliver_kind(ONE, TWO, P::READ_QUERY);
    let late = sim.take_packets(TWO, ONE, P::READ_REPLY);
    assert_eq!(late.len(), 1);
    sim.drop_all_packets();
    sim.elect(TWO, &[THREE]);
    let x = sim.append(TWO, "k", "x");
    sim.exchange(&[TWO, THREE]);
    assert!(sim.acknowledged(x) && sim.leads(ONE));

    let read = sim.read(ONE, "k");
    sim.deliver_held(late);
    assert!(sim.leads(ONE), "node 1 has stepped down");
    assert_eq!(sim.responses(read), [], "a deposed leader served a read");
    sim.exchange(&[ONE, TWO, THREE]);
    if P::READ_QUERY == P::HEARTBEAT {
        let responses = sim.responses(read);
        assert!(matches!(responses.as_slice(), [Response::Rejected { .. }]), "{responses:?}");
    } else {
        // A quorum read does not need the leadership.
        sim.run(1);
        assert_eq!(sim.read_value(read).as_deref(), Some("x"));
    }
}

/// Node 1 leads again after a restart, and its heartbeat rounds start from 1. A reply to a high round of its earlier
/// epoch must not count.
fn a_heartbeat_reply_of_an_earlier_epoch_confirms_no_read<P: MessageNames>() {
    let mut sim = Sim::<P>::led_by_one(5, Limits::default());
    for _ in 0..4 {
        sim.start_read_round(ONE);
        sim.exchange(&[ONE, THREE, FOUR, FIVE]);
    }
    sim.deliver(ONE, TWO);
    let late = sim.take_packets(TWO, ONE, P::READ_REPLY);
    assert!(!late.is_empty());
    sim.drop_all_packets();
    sim.crash(ONE);
    sim.restart(ONE);
    sim.elect(ONE, &[FOUR, FIVE]);
    let x = sim.append(ONE, "k", "x");
    sim.exchange(&[ONE, FOUR, FIVE]);
    assert!(sim.acknowledged(x));
    let read = sim.read(ONE, "k");
    assert!(sim.deliver_kind(ONE, FOUR, P::READ_QUERY) > 0);
    assert!(sim.deliver_kind(FOUR, ONE, P::READ_REPLY) > 0);
    sim.deliver_held(late);
    assert_eq!(sim.responses(read), [], "only two of five have confirmed node 1");
    sim.deliver_kind(ONE, FIVE, P::READ_QUERY);
    sim.deliver_kind(FIVE, ONE, P::READ_REPLY);
    assert_eq!(sim.read_value(read).as_deref(), Some("x"));
}

/// A crash loses some of the applied batches. The data and the applied index are written together, so the rest is
/// applied again exactly once.
/// Until then followers know that an entry is committed.
const COMMIT_NOTICE: Duration = Duration::from_millis(15);

fn a_restart_applies_each_entry_once<P: MessageNames>() {
    const LETTERS: [&str; 5] = ["a", "b", "c", "d", "e"];
    for (node, kept) in [ONE, TWO].into_iter().flat_map(|node| (0..=LETTERS.len()).map(move |kept| (node, kept))) {
        let mut sim = Sim::<P>::led_by_one(3, Limits::default());
        no_violation(sim.world.flush_tables(node));
        let mut indexes = vec![sim.world.persisted(node)];
        for letter in LETTERS {
            let id = sim.append(ONE, "k", letter);
            sim.run_for(COMMIT_NOTICE);
            indexes.push(sim.world.acknowledged_at(id).expect("it is committed"));
        }
        let applied = sim.world.applied(node).expect("it runs");
        assert_eq!(sim.world.unsynced_data(node).batches, LETTERS.len());
        no_violation(sim.world.crash(node, Survivors { writes: 0, batches: kept, incoming: true }));
        assert_eq!(sim.world.persisted(node), indexes[kept]);
        assert_eq!(sim.value(node, "k").unwrap_or_default(), LETTERS[..kept].concat(), "data and index disagree");
        assert!(kept == LETTERS.len() || sim.world.persisted(node) < applied, "no entry is applied again");

        sim.restart(node);
        sim.run(6);
        sim.converges(&[ONE, TWO, THREE]);
        assert_eq!(sim.value(node, "k"), Some(LETTERS.concat()), "after a crash that left {kept} batches");
    }
}

const TIMEOUT: Duration = Duration::from_millis(100);

fn one_writer(sessions: Option<SessionWorkload>) -> Workload {
    Workload {
        clients: 1,
        keys: 1,
        think: Duration::from_millis(1),
        timeout: TIMEOUT,
        reads_percent: 0,
        deletes: false,
        value_bytes_max: 0,
        reads: vec![ReadMode::Index],
        stale_permille: 0,
        mvcc_percent: 0,
        sessions,
    }
}

/// A client gives up after its node has crashed, and its write is executed later. The outcome must be unknown: `failed`
/// would contradict later reads.
fn a_timed_out_write_has_an_unknown_outcome<P: MessageNames>() {
    let mut sim = Sim::<P>::led_by_one(3, Limits::default());
    let mut clients = Clients::new(one_writer(None), 1, 1);
    sim.elapse(1);
    clients.allow_operations(1, sim.world.now());
    clients.wake(&mut sim.world).expect("no violation");
    let [asked] = clients.history() else { panic!("{:?}", clients.history()) };
    let (Action::Put { value: written, .. } | Action::Append { value: written, .. }) = asked.action.clone() else {
        panic!("{} is not a write", asked.action)
    };

    sim.deliver(ONE, TWO);
    sim.write(TWO);
    sim.drop_all_packets();
    sim.crash(ONE);
    no_violation(sim.world.elapse(TIMEOUT));
    clients.wake(&mut sim.world).expect("no violation");
    clients.receive_responses(&mut sim.world).expect("no violation");
    assert_eq!((clients.history()[0].outcome, clients.history()[0].returned), (Outcome::Unknown, None));

    sim.elect(TWO, &[THREE]);
    sim.exchange(&[TWO, THREE]);
    clients.read_all_keys(&[TWO], sim.world.now());
    clients.wake(&mut sim.world).expect("no violation");
    sim.exchange(&[TWO, THREE]);
    clients.receive_responses(&mut sim.world).expect("no violation");
    assert!(clients.are_done());
    let Action::Get { value: found, .. } = &clients.history()[1].action else { panic!("no read at node 2") };
    assert_eq!(*found, Some(written), "the write was not applied");

    let verdict = |history: &[_]| linearizability::check(history, Model::Kv, &linearizability::Limits::default());
    let mut history = clients.history().to_vec();
    assert_eq!(verdict(&history), CheckResult::Linearizable);
    // A lost write is linearizable too.
    let mut never = history.clone();
    let Action::Get { value, .. } = &mut never[1].action else { panic!("no read at node 2") };
    *value = None;
    assert_eq!(verdict(&never), CheckResult::Linearizable);
    history[0].outcome = Outcome::Fail;
    history[0].returned = Some(history[0].call + 1);
    assert!(matches!(verdict(&history), CheckResult::NotLinearizable(_)), "a failed write may not take effect");
}

/// As above, in a session: the client retries under the same number before it gives up.
fn a_write_given_up_in_a_session_has_an_unknown_outcome<P: MessageNames>() {
    let sessions = SessionWorkload {
        window: 1,
        ttl: Duration::from_secs(60),
        retries_max: 2,
        duplicates_permille: 0,
        sleeps_permille: 0,
    };
    let mut sim = Sim::<P>::led_by_one(3, Limits::default());
    let mut clients = Clients::new(one_writer(Some(sessions)), 1, 2);
    sim.elapse(1);
    clients.allow_operations(1, sim.world.now());
    clients.wake(&mut sim.world).expect("no violation");
    sim.stabilize();
    clients.receive_responses(&mut sim.world).expect("no violation");
    assert_eq!(sim.counts().sessions_opened, 1);
    sim.elapse(1);
    clients.wake(&mut sim.world).expect("no violation");
    sim.deliver(ONE, TWO);
    sim.write(TWO);
    sim.drop_all_packets();

    // First no response comes, then the node is down.
    no_violation(sim.world.elapse(TIMEOUT));
    clients.wake(&mut sim.world).expect("no violation");
    sim.crash(ONE);
    for _ in 0..40 {
        no_violation(sim.world.elapse(TIMEOUT));
        clients.wake(&mut sim.world).expect("no violation");
        clients.receive_responses(&mut sim.world).expect("no violation");
    }
    assert!(clients.are_done());
    let [written] = clients.history() else { panic!("a retry is not a new operation: {:?}", clients.history()) };
    assert_eq!((written.outcome, written.returned), (Outcome::Unknown, None));
    assert!(written.call < 200_000_000, "it begins with the first attempt");
}
