//! The bounds on requests, results and work.

use kv_machine::mvcc::{Compare, SortBy, TXN_PARTS_MAX, Target};
use kv_machine::{Batch, CommandError, KvLimits, Quantity, Relation, Request};

use super::*;

fn request(op: Op) -> Request {
    kv_machine::Command::from(Command::Op(op)).into()
}

fn exceeded<R>(result: Result<R, Rejection>) -> Option<Quantity> {
    result.err().map(|error| if let Rejection::TooLarge { what, .. } = error { what } else { panic!("{error}") })
}

fn with_largest_values(keys: usize) -> TestKv {
    with_values(keys, KvLimits::APPLIED.value_bytes_max)
}

fn with_values(keys: usize, value_bytes: usize) -> TestKv {
    let mut kv = TestKv::new();
    for key in 0..keys {
        write(&mut kv, put(&key.to_string(), &"v".repeat(value_bytes)));
    }
    kv
}

#[test]
fn operations_count_along_each_path_and_in_total() {
    let reads = |count| txn(vec![range_at(0); count]);
    let check = |op: Op| exceeded(op.check(&KvLimits::APPLIED));
    assert_eq!([reads(128), txn([reads(127)]), txn([reads(100), reads(100)])].map(check), [None; 3]);
    let wide = txn(vec![txn(vec![reads(32); 32]); TXN_PARTS_MAX / 1024]);
    assert_eq!([reads(129), txn([reads(128)]), wide].map(check), [Some(Quantity::Operations); 3]);
}

#[test]
fn an_empty_key_is_rejected_everywhere() {
    for op in [put("", "v"), delete(KeyRange::key("")), txn([Op::Range(Range::new(KeyRange::default()))])] {
        assert_eq!(run(&mut TestKv::new(), Command::Op(op)), Err(Rejection::EmptyKey));
    }
}

#[test]
fn the_check_for_clients_rejects_mvcc_commands() {
    assert_eq!(request(put("k", "v")).command.check(&KvLimits::APPLIED), Err(CommandError::Mvcc));
}

#[test]
fn decoding_is_bounded_in_depth_and_memory() {
    let nest = |depth, inner| (0..depth).fold(inner, |op, _| txn([op]));
    let mut kv = TestKv::new();
    let too_large = kv_api::mvcc::Rejection::TooLarge { what: kv_api::Quantity::Operations, found: 129, limit: 128 };
    assert_eq!(kv.run_batch(vec![request(nest(129, txn([])))]), [kv_machine::Reply::Mvcc(Box::new(Err(too_large)))]);
    // Each transaction adds a list and an enum.
    let too_deep = nest(consensus_api::codec::DEPTH_MAX / 2, txn([]));
    assert_eq!(kv.run_batch(vec![request(too_deep)]), [kv_machine::Reply::Malformed]);
    assert_eq!([txn([]), put("k", "v")].map(|inner| write(&mut kv, nest(128, inner)).revision), [1, 2]);
    let wide = request(txn(vec![txn([]); 10_000]));
    let small = consensus_api::codec::encode(&vec![&wide; 60]).unwrap();
    assert!(small.len() < 3 << 20 && Batch::decode(&small).is_err());
}

#[test]
fn estimates_are_tight_for_one_key() {
    let estimate = |op| {
        let command = request(op).command;
        (command.result_bytes_max(), command.written_bytes_max(), command.may_create_key())
    };
    assert_eq!(estimate(put("k", "v")), (0, 2, true));
    let get = Op::Range(Range::new(KeyRange::key("0")));
    let (result_bytes, written_bytes, creates) = estimate(get.clone());
    assert_eq!(write(&mut with_largest_values(1), get).result_bytes(), result_bytes);
    assert!(written_bytes < 2 << 20 && !creates);
}

#[test]
fn a_value_of_one_and_a_half_mebibytes_passes_through_a_conditional_update_and_its_event() {
    let (mut kv, [old, new]) = (TestKv::new(), ["a", "b"].map(|letter| letter.repeat(1536 << 10)));
    write(&mut kv, put("k", &old));
    let compare = Compare { keys: KeyRange::key("k"), target: Target::Value(data(&old)), relation: Relation::Equal };
    let get = Op::Range(Range::new(KeyRange::key("k")));
    let update = Op::Txn(Txn { compare: vec![compare], then: vec![put("k", &new)], otherwise: vec![get] });
    let revision = write(&mut kv, update.clone()).revision;
    let Outcome::Txn { replies, .. } = write(&mut kv, update).outcome else { panic!("not a transaction") };
    assert!(pairs(&replies[0]) == format!("k={new}"), "the conflict must return the current value");
    let event = kv.reader().events(&query(revision)).unwrap().unwrap().events.remove(0);
    assert!(event.change.item.unwrap().value == data(&new) && event.previous.unwrap().value == data(&old));
    assert_eq!(exceeded(put("k", &(new + "b")).check(&KvLimits::APPLIED)), Some(Quantity::ValueBytes));
}

#[test]
fn results_are_bounded_for_a_command_a_batch_and_a_read() {
    let mut kv = with_values(9, 1 << 20);
    let delete = Op::DeleteRange(DeleteRange { keys: all_keys(), returns_previous: true });
    for op in [delete, range_at(0)] {
        assert_eq!(exceeded(run(&mut kv, Command::Op(op))), Some(Quantity::ResultBytes));
    }
    let read = |count| exceeded(kv.reader().read(&txn(vec![range_at(0); count])).unwrap());
    assert_eq!([7, 8].map(read), [None, Some(Quantity::ResultBytes)]);
    let replies = kv.run_batch(vec![request(Op::Range(Range { limit: Some(3), ..Range::new(all_keys()) })); 11]);
    assert_eq!(replies.iter().position(kv_machine::Reply::is_retryable), Some(10));
}

#[test]
fn too_much_work_is_retryable_only_if_the_command_would_fit_alone() {
    let mut kv = with_largest_values(2);
    let compare =
        Compare { keys: KeyRange::between("0", "9"), target: Target::Value(data("")), relation: Relation::Greater };
    let heavy =
        |count| Op::Txn(Txn { compare: vec![compare.clone(); count], then: vec![put("k", "v")], otherwise: vec![] });
    assert_eq!(exceeded(run(&mut kv, Command::Op(heavy(65)))), Some(Quantity::WorkBytes));
    let replies = kv.run_batch([40, 40, 0].map(heavy).map(request).into());
    assert!(replies.iter().map(kv_machine::Reply::is_retryable).eq([false, true, true]));
    assert_eq!(kv.item("k").unwrap().version, 1);
}

#[test]
fn a_historical_read_is_charged_for_the_changes_that_it_scans() {
    let mut kv = TestKv::with_memory((1 << 20, 1 << 20));
    write(&mut kv, put("unchanged", "v"));
    kv.run_batch(vec![request(put("k", "v")); 4000]);
    let read = |key, sort_by| {
        let get = Op::Range(Range { revision: 2, sort_by, ..Range::new(KeyRange::key(key)) });
        exceeded(kv.reader().read(&txn(vec![txn(vec![get; 40]); 40])).unwrap())
    };
    assert_eq!(["unchanged", "missing"].map(|key| read(key, SortBy::Version)), [None, Some(Quantity::WorkBytes)]);
    // A read in key order scans no changes.
    assert_eq!(read("missing", SortBy::Key), None);
}

#[test]
fn a_large_range_is_deleted_at_one_revision() {
    const KEYS: usize = 20_000;
    let mut kv = TestKv::with_memory((1 << 20, 1 << 20));
    for first in (0..KEYS).step_by(4000) {
        kv.run_batch((first..first + 4000).map(|key| request(put(&key.to_string(), "v"))).collect());
    }
    let Reply { revision, outcome } = write(&mut kv, txn([delete(all_keys()), range_at(0)]));
    let Outcome::Txn { replies, .. } = outcome else { panic!("{outcome:?}") };
    assert_eq!(replies[0].outcome, Outcome::DeleteRange { deleted: KEYS as u64, previous: vec![] });
    assert_eq!((pairs(&replies[1]).len(), revision, kv.reader().key_count()), (0, KEYS as u64 + 2, 0));
    let events = super::pages_of(&kv, query(revision)).concat();
    assert!(events.len() == KEYS && events.is_sorted_by_key(|event| &event.change.key.0));
}
