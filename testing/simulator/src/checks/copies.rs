//! A leader sends an entry again only if the first copy may be lost. A slow link or a slow disk is no reason: copies make
//! both slower, until the peer never catches up.
//!
//! Counted on links that keep the order and lose nothing, from the last loss, crash or change of the leader on.

use std::collections::BTreeMap;

use consensus_api::{Ballot, LogIndex, MonoTime, NodeId};

use super::{Violation, violated};
use crate::protocol::CarriedEntries;

/// A leader may take a peer that was silent for long for a new one, a few times.
const COPIES_MAX: u32 = 6;

type Link = (NodeId, NodeId);

#[derive(Debug, Default)]
pub(crate) struct Copies {
    links: BTreeMap<Link, (Ballot, BTreeMap<LogIndex, u32>)>,
    worst: Option<(u32, LogIndex, Link, MonoTime)>,
}

impl Copies {
    pub(crate) fn sent(&mut self, link: Link, carried: &CarriedEntries<'_>, now: MonoTime) {
        let Some(ballot) = carried.ballot else { return };
        let (of, copies) = self.links.entry(link).or_default();
        if *of != ballot {
            (*of, *copies) = (ballot, BTreeMap::new());
        }
        for entry in carried.entries {
            let count = copies.entry(entry.index).or_default();
            *count += 1;
            if self.worst.is_none_or(|(most, ..)| *count > most) {
                self.worst = Some((*count, entry.index, link, now));
            }
        }
    }

    /// The link has lost a packet, perhaps the answer to an earlier one.
    pub(crate) fn lost(&mut self, (from, to): Link) {
        self.links.remove(&(from, to));
        self.links.remove(&(to, from));
    }

    pub(crate) fn crashed(&mut self, node: NodeId) {
        self.links.retain(|(from, to), _| *from != node && *to != node);
    }

    /// Call this at the end of a run.
    pub(super) fn check(&self) -> Result<(), Violation> {
        match self.worst {
            Some((count, index, (from, to), at)) if count > COPIES_MAX => violated!(
                "copies",
                "node {from} has sent entry {index} to node {to} {count} times until {at}, and their link lost nothing"
            ),
            _ => Ok(()),
        }
    }
}
