//! Commands that copy stored values have the same results whether or not the copies fit into memory.

use kv_machine::{ChangePosition, Expect, Operation, ScanLimits};

use super::*;
use crate::test_kv::{append, unconditional};

/// Returns all replies, and everything that a reader sees before and after the tables are written.
fn observe(recent_bytes_max: usize, value: &str) -> Vec<String> {
    let mut kv = TestKv::with_memory((usize::MAX, recent_bytes_max));
    write(&mut kv, txn([put("a", value), put("b", value)]));
    let keep = |key| Op::Put(Put { key: data(key), ..Put::default() });
    let scan = Operation::Scan { start: data("a"), end: None, limit: 9 };
    let commands = [
        append("a", "1", Expect::Any),
        Command::Op(txn([keep("a"), keep("b"), range_at(0)])).into(),
        unconditional(vec![
            Operation::Append { key: data("a"), suffix: data("2") },
            Operation::Get { key: data("a") },
            scan,
        ]),
        Command::Op(txn([keep("b"), keep("missing")])).into(),
    ];
    let mut seen = vec![format!("{:?}", kv.run_batch(commands.map(Into::into).to_vec()))];
    assert_eq!(kv.reader().get_recent(b"a").is_ok(), recent_bytes_max > 0);
    assert_eq!(kv.reader().events_recent(&query(5)).is_some(), recent_bytes_max > 0);
    for _ in 0..2 {
        assert_eq!(kv.value("a"), Some(data(&format!("{value}12"))));
        seen.extend((2..=5).map(|revision| pairs_at(&kv, revision).unwrap()));
        seen.push(format!("{:?}", kv.reader().events(&query(2)).unwrap().unwrap()));
        seen.push(format!(
            "{:?}",
            kv.reader().changes(&all_keys(), ChangePosition::from(2), ScanLimits::default()).unwrap()
        ));
        seen.push(format!("{:?}", kv.digest()));
        kv = kv.restart();
    }
    seen
}

#[test]
fn the_memory_limit_changes_no_reply_read_event_or_digest() {
    for value in ["short".to_owned(), "long".repeat(2000)] {
        assert_eq!(observe(0, &value), observe(1 << 20, &value));
    }
}
