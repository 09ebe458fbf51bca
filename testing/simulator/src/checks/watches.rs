//! A watch delivers every change of its range once and in order, or refuses, at any node and after any crash or snapshot
//! ([`KvReader::changes`](kv_machine::KvReader::changes)).
//!
//! Each page is compared with the changes recorded by the first node that applied them. The recorded changes must
//! continue the versions of their keys, which proves that no change is missing.

use std::collections::BTreeMap;

use bytes::Bytes;
use consensus_api::NodeId;
use kv_machine::{Change, ChangePosition, KeyRange};

use super::{Violation, violated};

#[derive(Debug, Default)]
pub(crate) struct Watches {
    history: BTreeMap<u64, Vec<Change>>,
    /// The version of each existing key.
    versions: BTreeMap<Bytes, u64>,
    latest: u64,
}

impl Watches {
    /// The last revision of the history.
    pub(crate) fn latest(&self) -> u64 {
        self.latest
    }

    /// Records the changes up to `revision`, which this node is the first to apply.
    pub(crate) fn applied(&mut self, node: NodeId, changes: Vec<Change>, revision: u64) -> Result<(), Violation> {
        for change in changes {
            let before = self.versions.get(&change.key.0).copied().unwrap_or_default();
            let follows = match &change.item {
                Some(item) => item.version == before + 1 && item.mod_revision == change.revision,
                None => before > 0,
            };
            if !follows {
                return violated!("watches", "node {node} records {change:?}, but the key's version was {before}");
            }
            match &change.item {
                Some(item) => self.versions.insert(change.key.0.clone(), item.version),
                None => self.versions.remove(&change.key.0),
            };
            self.history.entry(change.revision).or_default().push(change);
        }
        self.latest = revision;
        Ok(())
    }

    /// Checks a page that a watch at `from` has received. The watch continues at `next`.
    pub(crate) fn delivered(
        &self,
        node: NodeId,
        range: &KeyRange,
        (from, next): (ChangePosition, ChangePosition),
        changes: &[Change],
    ) -> Result<(), Violation> {
        if next < from || (next > from && next.revision > self.latest + 1) {
            return violated!(
                "watches",
                "a watch from {from:?} at node {node} continues at {next:?}, but the latest revision is {}",
                self.latest
            );
        }
        let mut expected = Vec::new();
        for (revision, changes) in self.history.range(from.revision..=next.revision) {
            for (change, changes_read) in changes.iter().filter(|change| range.contains(&change.key)).zip(0..) {
                if (from..next).contains(&ChangePosition { revision: *revision, changes_read }) {
                    expected.push(change);
                }
            }
        }
        if expected.iter().copied().eq(changes) {
            return Ok(());
        }
        violated!(
            "watches",
            "a watch from {from:?} to {next:?} at node {node} gets the revisions {:?} instead of {:?}",
            changes.iter().map(|change| change.revision).collect::<Vec<_>>(),
            expected.iter().map(|change| change.revision).collect::<Vec<_>>()
        )
    }
}
