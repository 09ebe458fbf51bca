//! Single rules, most of them recorded from etcd.

use consensus_api::NodeId;
use kv_machine::mvcc::{Compare, SortBy, Target};
use kv_machine::{Changes, KvLimits, Relation, ScanLimits, strip_cluster_state};

use super::*;
use crate::test_kv::{entry, membership, payload, tag, voters};

#[test]
fn the_first_put_has_revision_two_and_no_watch_sees_a_gap() {
    let mut kv = TestKv::new();
    assert_eq!(kv.reader().read(&range_at(1)).unwrap().unwrap().revision, 1);
    assert_eq!(write(&mut kv, put("k", "v")).revision, 2);
    let kv = kv.restart();
    let native = kv.reader().changes(&all_keys(), 1, ScanLimits::default()).unwrap();
    assert!(matches!(native, Changes::Page { changes, .. } if changes.len() == 1));
    assert_eq!(kv.reader().events(&query(1)).unwrap().unwrap().events.len(), 1);
    assert_eq!(pairs_at(&kv, 1).unwrap(), "");
}

#[test]
fn a_key_may_change_twice_only_by_a_nested_put_and_a_later_nested_delete() {
    let (put, delete) = (|| put("k", "new"), || delete(KeyRange::prefix("k")));
    let either = |then, otherwise| Op::Txn(Txn { compare: vec![], then: vec![then], otherwise: vec![otherwise] });
    for twice in [
        [put(), put()],
        [put(), delete()],
        [delete(), put()],
        [put(), txn([delete()])],
        [txn([put()]), delete()],
        [txn([delete()]), txn([put()])],
        [txn([put()]), either(txn([]), put())],
    ] {
        assert_eq!(txn(twice.clone()).check(&KvLimits::APPLIED), Err(Rejection::DuplicateKey), "{twice:?}");
    }
    let mut kv = TestKv::new();
    for once in [txn([delete(), delete()]), txn([either(put(), put())]), txn([either(put(), delete())])] {
        write(&mut kv, once);
    }
    let before = kv.item("k");
    let revision = write(&mut kv, txn([txn([put()]), txn([delete()])])).revision;
    let kv = kv.restart();
    let events = kv.reader().events(&query(revision)).unwrap().unwrap().events;
    let events: Vec<_> = events.into_iter().map(|event| (event.change.item.is_some(), event.previous)).collect();
    assert_eq!((events, kv.item("k")), (vec![(true, before.clone()), (false, before)], None));
}

#[test]
fn a_nested_transaction_compares_the_old_state_and_reads_the_new_one() {
    let absent = Compare { keys: KeyRange::key("k"), target: Target::Version(0), relation: Relation::Equal };
    let nested = Op::Txn(Txn { compare: vec![absent], then: vec![range_at(0)], otherwise: vec![] });
    let reply = write(&mut TestKv::new(), txn([range_at(0), put("k", "v"), nested]));
    let Outcome::Txn { replies, .. } = &reply.outcome else { panic!("{reply:?}") };
    assert!(replies.iter().map(|reply| reply.revision).eq([1, 2, 2]));
    assert!(matches!(&replies[2].outcome, Outcome::Txn { succeeded: true, replies } if pairs(&replies[0]) == "k=v"));
}

#[test]
fn a_range_is_counted_then_filtered_then_sorted_then_limited() {
    let mut kv = TestKv::new();
    for key in 100..400 {
        write(&mut kv, put(&key.to_string(), &(key % 7).to_string()));
    }
    let filtered = Range { limit: Some(2), mod_revisions: 102..=999, ..Range::new(all_keys()) };
    let reply = write(&mut kv, Op::Range(Range { sort_by: SortBy::Value, is_descending: true, ..filtered }));
    assert_eq!(pairs(&reply), "202=6 209=6");
    assert!(matches!(reply.outcome, Outcome::Range { more: true, count: 300, .. }));
}

#[test]
fn each_compaction_must_be_later_than_the_last() {
    let mut kv = TestKv::new();
    let results = [-1, 0, 0, 2, 1, 1].map(|revision| run(&mut kv, Command::Compact { revision }).err());
    let compacted = |first_revision| Some(Rejection::Compacted { first_revision });
    assert_eq!(results, [compacted(0), None, compacted(1), Some(Rejection::FutureRevision), None, compacted(2)]);
    assert_eq!(kv.restart().reader().compacted(), Some(1));
}

#[test]
fn a_session_repeats_the_reply_after_a_restart() {
    let mut kv = TestKv::new();
    kv.open(1, 60_000);
    let command = || Command::Op(txn([put("k", "v"), range_at(0)])).into();
    let first = kv.request(tag(1, 1, 0), command());
    let mut kv = kv.restart();
    assert_eq!((kv.request(tag(1, 1, 0), command()), kv.machine.revision()), (first, 2));
}

#[test]
fn only_members_have_client_urls() {
    let mut kv = TestKv::new();
    kv.machine.bootstrap(voters([1, 2, 3])).unwrap();
    for (node, url) in [(1, Some("a")), (2, Some("b")), (3, Some("c")), (4, Some("d")), (2, None)] {
        let publish = Command::Publish { node: NodeId(node), client_url: url.map(Into::into) };
        assert_eq!(run(&mut kv, publish).unwrap().revision, 0);
    }
    assert!(kv.reader().client_urls().into_values().eq(["a", "c"]));
    assert_eq!(kv.change_members(membership(voters([1]).version + 1, &[1, 2])), "");
    let kv = kv.restart();
    assert!(kv.reader().client_urls().into_values().eq(["a"]));
    strip_cluster_state(kv.tables.clone()).unwrap();
    assert!(kv.restart().reader().client_urls().is_empty());
}

#[test]
fn only_members_have_a_peer_scheme() {
    let mut kv = TestKv::new();
    kv.machine.bootstrap(voters([1, 2, 3])).unwrap();
    for (node, is_http) in [(1, true), (2, true), (3, true), (4, true), (2, false)] {
        assert_eq!(run(&mut kv, Command::SetPeerScheme { node: NodeId(node), is_http }).unwrap().revision, 0);
    }
    assert_eq!(kv.reader().http_peers(), [NodeId(1), NodeId(3)].into());
    assert_eq!(kv.change_members(membership(voters([1]).version + 1, &[1, 2])), "");
    assert_eq!(kv.restart().reader().http_peers(), [NodeId(1)].into());
}

#[test]
fn alarms_are_bounded_and_survive_a_restart() {
    use kv_api::mvcc::{ALARMS_MAX, AlarmKind, MemberAlarm};

    let mut kv = TestKv::new();
    let mut set = |kind, member, is_raised| {
        run(&mut kv, Command::SetAlarm { alarm: MemberAlarm { kind, member }, is_raised }).map(|reply| reply.revision)
    };
    assert!((0..ALARMS_MAX as u64).chain([0]).all(|member| set(AlarmKind::NoSpace, member, true) == Ok(0)));
    assert_eq!(set(AlarmKind::Corrupt, 0, true), Err(Rejection::TooManyAlarms));
    assert_eq!([set(AlarmKind::NoSpace, 7, false), set(AlarmKind::Corrupt, 0, true)], [Ok(0), Ok(0)]);
    let reader = kv.restart().reader();
    assert_eq!((reader.alarms().len(), reader.strictest_alarm()), (ALARMS_MAX, Some(AlarmKind::Corrupt)));
}

#[test]
fn the_first_command_durably_marks_the_tables_and_enables_the_fast_path() {
    let mut kv = TestKv::with_memory((1 << 20, 1 << 20));
    let at = |index, op| [entry(index, payload(kv_machine::Command::from(Command::Op(op)).encode().unwrap()))];
    let first = at(1, put("k", "v"));
    assert!(!kv.machine.is_quick(&first) && !kv.reader().uses_mvcc());
    kv.machine.apply(&first).unwrap();
    kv.tables.crash(0);
    let kv = kv.restart();
    let keeps_value = Op::Put(Put { key: data("k"), ..Put::default() });
    let is_quick = [put("k", "v"), keeps_value, delete(all_keys())].map(|op| kv.machine.is_quick(&at(2, op)));
    assert_eq!((is_quick, kv.reader().uses_mvcc()), ([true, false, false], true));
}
