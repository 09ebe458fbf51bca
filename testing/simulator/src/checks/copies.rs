//! A leader resends an entry only if the first copy may be lost. A slow link or a slow disk is no reason to resend:
//! copies make both slower, until the peer never catches up.
//!
//! Copies are counted on ordered, lossless links, starting from the last loss, crash or leader change.

use std::collections::BTreeMap;

use consensus_api::{Ballot, LogIndex, MonoTime, NodeId};

use super::{Violation, violated};
use crate::protocol::CarriedEntries;

/// The maximum number of copies. A leader may treat a long-silent peer as a new peer a few times.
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

    /// Records that the link has lost a packet, which may be the response to an earlier packet.
    pub(crate) fn lost(&mut self, (from, to): Link) {
        self.links.remove(&(from, to));
        self.links.remove(&(to, from));
    }

    pub(crate) fn crashed(&mut self, node: NodeId) {
        self.links.retain(|(from, to), _| *from != node && *to != node);
    }

    /// Checks the number of copies. Call this at the end of a run.
    pub(super) fn check(&self) -> Result<(), Violation> {
        match self.worst {
            Some((count, index, (from, to), at)) if count > COPIES_MAX => violated!(
                "copies",
                "node {from} has sent entry {index} to node {to} {count} times by {at}, although their link lost nothing"
            ),
            _ => Ok(()),
        }
    }
}
