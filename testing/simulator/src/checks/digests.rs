//! Tables with the same applied index are equal: their digests match.

use std::collections::BTreeMap;

use consensus_api::{LogIndex, NodeId};

use super::{Violation, violated};

#[derive(Debug, Default)]
pub(super) struct Digests {
    seen: BTreeMap<LogIndex, (NodeId, [u8; 32])>,
}

impl Digests {
    pub(super) fn seen(&mut self, node: NodeId, index: LogIndex, digest: [u8; 32]) -> Result<(), Violation> {
        let (other, expected) = *self.seen.entry(index).or_insert((node, digest));
        if expected == digest {
            return Ok(());
        }
        violated!("digests", "the tables of node {node} at {index} differ from those of node {other}")
    }
}
