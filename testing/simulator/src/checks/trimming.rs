//! A log is trimmed only up to entries that are chosen, covered by a snapshot, durable in the tables and not needed by
//! a peer. The hard state and the entries above the base do not change (Raft paper §7; Paxos Made Simple §2.2).

use consensus_api::{LogIndex, LogStore};

use super::chosen::Chosen;
use super::{LogTrim, NodeDisk, Retention, Violation, same_value, violated};

pub(super) fn trimmed((node, disk): NodeDisk<'_>, trim: &LogTrim, chosen: &Chosen) -> Result<(), Violation> {
    let (base, disk_base) = (trim.base.index, disk.base().index);
    // An installed snapshot may replace entries that were never chosen.
    let trimmed_entries = trim.old_entries.iter().filter(|entry| entry.index <= base && !trim.is_installation());
    let mut unchosen =
        trimmed_entries.filter(|entry| chosen.at(entry.index).is_none_or(|value| !same_value(value, entry)));
    let why = if base > chosen.through() {
        format!("entries are chosen only up to {}", chosen.through())
    } else if let Some(why) = trim.retention.and_then(|retention| still_needed(base, &retention)) {
        why
    } else if base > trim.persisted {
        format!("the tables are durable only up to {}", trim.persisted)
    } else if disk_base < base {
        format!("the log still begins after {disk_base}")
    } else if disk.durable_hard_state() != trim.hard_state {
        "the hard state changes".to_owned()
    } else if !trim.old_entries.iter().filter(|entry| entry.index > base).eq(disk.durable_entries().iter()) {
        "entries above the base change".to_owned()
    } else if let Some(entry) = unchosen.next() {
        format!("{entry:?} was not chosen")
    } else {
        return Ok(());
    };
    violated!("trimming", "node {node} trims its log through {base}, but {why}")
}

/// Returns the reason, if any, why lagging peers needed entries up to `base` when the trim was requested.
fn still_needed(base: LogIndex, retention: &Retention) -> Option<String> {
    let tail = LogIndex(retention.newest.0.saturating_sub(retention.tail_entries));
    let behind = tail.max(retention.older.unwrap_or_default()).min(retention.newest);
    if base > behind {
        return Some(format!("the log must keep entries after {behind}"));
    }
    let from = retention.log_from.filter(|from| base > *from)?;
    Some(format!("a peer needs entries after {from}"))
}
