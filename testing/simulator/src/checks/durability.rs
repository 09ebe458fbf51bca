//! A committed entry is on a quorum of disks, and stays there (leader completeness, Raft paper §5.4; P2c, Paxos Made
//! Simple §2.2). The quorum belongs to the configuration in force at the entry or to a later configuration. Disks of
//! stopped nodes count.
//!
//! A single disk may lose a committed entry: a deposed Raft leader may overwrite it at a lagging follower that was not
//! part of the quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use consensus_api::{Entry, LogIndex, LogStore, Membership, NodeId, SharedEntry, Write, WriteQuorum};

use super::configurations::Configurations;
use super::{IdentifiedDisk, Identity, NodeDisk, Violation, same_value, violated};
use crate::disk::Disk;

fn holds(disk: &Disk, entry: &Entry) -> bool {
    // Trimmed entries are in the tables: `trimming` checks that they are durable, and `digests` that they are right.
    disk.base().index >= entry.index || disk.durable_entry(entry.index).is_some_and(|held| same_value(&held, entry))
}

pub(super) fn on_a_quorum(
    entry: &Entry,
    (configurations, disks): (&Configurations, &[IdentifiedDisk<'_>]),
) -> Result<(), Violation> {
    if !configurations.needs_quorum(entry) {
        return Ok(());
    }
    let candidates = configurations.held_by(entry.index).chain(configurations.appended_after(entry));
    on_a_quorum_of(entry, candidates, configurations.write_quorum, disks)
}

/// Checks that a write quorum of one of these configurations holds the entry.
pub(super) fn on_a_quorum_of<'a>(
    entry: &Entry,
    mut configurations: impl Iterator<Item = &'a Arc<Membership>>,
    write_quorum: WriteQuorum,
    disks: &[IdentifiedDisk<'_>],
) -> Result<(), Violation> {
    let holders = disks.iter().filter(|(_, disk)| holds(disk, entry)).map(|(owner, _)| *owner);
    let holders: BTreeSet<Identity> = holders.collect();
    let has = |members: &Membership, node: NodeId| {
        members.members.get(&node).is_some_and(|member| holders.contains(&(node, member.store)))
    };
    if configurations.any(|members| members.quorums().for_writes(write_quorum).reached(|node| has(members, node))) {
        return Ok(());
    }
    let holders: Vec<NodeId> = holders.into_iter().map(|(node, _)| node).collect();
    violated!("durability", "{} is committed, but only nodes {holders:?} hold it on disk", entry.index)
}

/// Checks that a node applies only entries that its own log holds durably.
pub(super) fn applied((node, disk): NodeDisk<'_>, entry: &Entry) -> Result<(), Violation> {
    if holds(disk, entry) {
        return Ok(());
    }
    violated!("durability", "node {node} applies {} before its log holds it durably", entry.index)
}

pub(super) fn written(
    write: &Write,
    committed: &BTreeMap<LogIndex, SharedEntry>,
    configurations: (&Configurations, &[IdentifiedDisk<'_>]),
) -> Result<(), Violation> {
    if let Some(index) = write.remove_from {
        for entry in committed.range(index..).map(|(_, entry)| entry) {
            on_a_quorum(entry, configurations)?;
        }
    }
    for entry in write.entries.iter().filter_map(|entry| committed.get(&entry.index)) {
        on_a_quorum(entry, configurations)?;
    }
    Ok(())
}
