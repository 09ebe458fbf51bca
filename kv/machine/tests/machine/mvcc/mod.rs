//! The commands and reads with etcd's rules.

mod compacted;
mod copied_values;
mod history;
mod lagging_watches;
mod large_deletes;
mod limits;
mod lists;
mod model;
mod ops;
mod replicas;
mod retention;

use consensus_api::{SnapshotStore, StateMachine};
use kv_machine::mvcc::{Command, DeleteRange, Event, EventQuery, Op, Outcome, Put, Range, Rejection, Reply, Txn};
use kv_machine::{KeyRange, ScanItem};

use crate::snapshots::transfer_snapshot;
use crate::test_kv::{TestKv, data};

fn run(kv: &mut TestKv, command: Command) -> Result<Reply, Rejection> {
    match kv.run(command.into()) {
        kv_machine::Reply::Mvcc(reply) => *reply,
        other => panic!("{other:?}"),
    }
}

fn write(kv: &mut TestKv, op: Op) -> Reply {
    run(kv, Command::Op(op)).unwrap()
}

fn put(key: &str, value: &str) -> Op {
    Op::Put(Put { key: data(key), value: Some(data(value)), ..Put::default() })
}

fn delete(keys: KeyRange) -> Op {
    Op::DeleteRange(DeleteRange { keys, returns_previous: false })
}

fn txn(then: impl IntoIterator<Item = Op>) -> Op {
    Op::Txn(Txn { then: then.into_iter().collect(), ..Txn::default() })
}

fn all_keys() -> KeyRange {
    KeyRange { start: "\0".into(), end: None }
}

fn range_at(revision: u64) -> Op {
    Op::Range(Range { revision: revision as i64, ..Range::new(all_keys()) })
}

/// The items of a range as `key=value`.
fn pairs(reply: &Reply) -> String {
    let Outcome::Range { items, .. } = &reply.outcome else { panic!("{reply:?}") };
    let pair = |ScanItem { key, item }: &ScanItem| format!("{}={}", key.escape_ascii(), item.value.escape_ascii());
    items.iter().map(pair).collect::<Vec<_>>().join(" ")
}

fn pairs_at(kv: &TestKv, revision: u64) -> Result<String, Rejection> {
    kv.reader().read(&range_at(revision)).unwrap().map(|reply| pairs(&reply))
}

fn query(from_revision: u64) -> EventQuery {
    EventQuery {
        keys: all_keys(),
        from_revision,
        changes_passed: 0,
        with_previous: true,
        events_max: 1000,
        bytes_max: 1 << 20,
    }
}

/// Reads the pages of the query's first revision.
fn pages_of(kv: &TestKv, mut query: EventQuery) -> Vec<Vec<Event>> {
    let (revision, mut pages) = (query.from_revision, Vec::new());
    while query.from_revision == revision {
        let page = kv.reader().events(&query).unwrap().unwrap();
        (query.from_revision, query.changes_passed) = (page.next_revision, page.changes_passed);
        pages.push(page.events);
    }
    pages
}

fn install_snapshot(from: &mut TestKv, to: &mut TestKv) {
    from.machine.write_tables().unwrap();
    let snapshots = to.snapshots();
    snapshots.install(transfer_snapshot(&from.snapshots(), &snapshots).id).unwrap();
    to.machine.reload().unwrap();
}
