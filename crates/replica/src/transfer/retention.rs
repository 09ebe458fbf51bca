//! Decides how much log this node keeps for peers that catch up.
//!
//! Every node regularly reports its [`CatchUpPosition`] to all members, because it may fetch entries from any of them.
//! **The log is kept from a peer's position while the peer lags and advances**, and for
//! [`keep_log_for`](super::TransferSettings::keep_log_for) afterwards. A fixed time would not do: if writes use three
//! quarters of a link, the entries that arrive during a snapshot transfer take three times as long as the transfer.
//!
//! A peer lags if it has not reached the index that this node had applied at the peer's previous report. So a peer that
//! keeps up, or that is down, delays no trim. The lag need not shrink: a node with independent slots stores new entries
//! above its gap, so its applied index may fall further behind while the gap closes.
//!
//! **The bound.** Nothing is kept for a peer that is further behind than [`BOUND_FACTOR`] times the size of the newest
//! snapshot, or of the entries between two snapshots if that is larger. Such a peer needs a new snapshot.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use consensus_api::{LogIndex, Membership, MonoTime, NodeId};
use serde::{Deserialize, Serialize};

/// If writes use three quarters of a link and go first, the log grows by three times the size of a snapshot during its
/// transfer.
const BOUND_FACTOR: u64 = 4;
/// The size of the entries between two snapshots counts as at least and at most this many bytes.
const INTERVAL_BYTES: (u64, u64) = (32 << 20, 256 << 20);
/// The number of parts in which the size of the kept log is measured.
const PARTS: u64 = 64;

/// A node's report of where its state machine continues in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatchUpPosition {
    /// The node needs the entries after this index: its applied index, or the index of the snapshot that it receives.
    pub index: LogIndex,
    /// Whether the node is receiving or installing a snapshot. The index stands still meanwhile.
    pub is_receiving: bool,
}

/// How much a node has committed, as its [`SnapshotPolicy`](crate::SnapshotPolicy) counts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogGrowth {
    /// The last index that was counted.
    pub through: LogIndex,
    /// The size of all entries that were counted since the node started, in bytes.
    pub total_bytes: u64,
    /// The size of the entries after which a snapshot is due, in bytes.
    pub interval_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    index: LogIndex,
    /// This node's applied index when the peer reported `index`.
    own_index: LogIndex,
    keep_until: MonoTime,
}

/// The positions of the peers, and the bound on the log that is kept for them.
#[derive(Debug)]
pub(super) struct Retention {
    keep_for: Duration,
    peers: BTreeMap<NodeId, Peer>,
    /// About [`PARTS`] indexes above `floor`, each with the total size of the entries up to it.
    sizes: VecDeque<(LogIndex, u64)>,
    /// The entries from any lower index on exceed the bound.
    floor: LogIndex,
}

impl Retention {
    pub(super) fn new(keep_for: Duration) -> Retention {
        Retention { keep_for, peers: BTreeMap::new(), sizes: VecDeque::new(), floor: LogIndex::ZERO }
    }

    /// Records a peer's report. This node has applied `own_index`.
    pub(super) fn on_position(&mut self, now: MonoTime, from: NodeId, position: CatchUpPosition, own_index: LogIndex) {
        let peer = self.peers.entry(from).or_default();
        let is_catching_up = peer.index < position.index && position.index < peer.own_index;
        if is_catching_up || position.is_receiving {
            peer.keep_until = now + self.keep_for;
        }
        (peer.index, peer.own_index) = (position.index, own_index);
    }

    /// Records that a peer has installed this node's snapshot. A node that repairs its tables sends no reports.
    pub(super) fn on_installed(&mut self, now: MonoTime, from: NodeId, index: LogIndex) {
        let peer = self.peers.entry(from).or_default();
        (peer.index, peer.keep_until) = (peer.index.max(index), now + self.keep_for);
    }

    /// Applies the bound. The newest snapshot has `snapshot_bytes` bytes.
    pub(super) fn on_growth(&mut self, growth: LogGrowth, snapshot_bytes: u64) {
        let interval_bytes = growth.interval_bytes.clamp(INTERVAL_BYTES.0, INTERVAL_BYTES.1);
        let bytes_max = interval_bytes.max(snapshot_bytes).saturating_mul(BOUND_FACTOR);
        let bytes_after = |(_, total_bytes): &(LogIndex, u64)| growth.total_bytes - total_bytes;
        if self.sizes.back().is_none_or(|last| bytes_after(last) >= bytes_max / PARTS) {
            self.sizes.push_back((growth.through, growth.total_bytes));
        }
        while let Some(first) = self.sizes.front().filter(|first| bytes_after(first) > bytes_max) {
            self.floor = first.0.next();
            self.sizes.pop_front();
        }
    }

    pub(super) fn retain_peers(&mut self, connected_peers: &Membership) {
        self.peers.retain(|peer, _| connected_peers.contains(*peer));
    }

    /// Returns the lowest index within the bound from which a peer continues. `sent` are the indexes of the snapshots
    /// that this node is sending.
    pub(super) fn needed_from(&self, now: MonoTime, sent: impl Iterator<Item = LogIndex>) -> Option<LogIndex> {
        let reported = self.peers.values().filter(|peer| now < peer.keep_until).map(|peer| peer.index);
        reported.chain(sent).filter(|index| *index >= self.floor).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> MonoTime {
        MonoTime::from_micros(seconds * 1_000_000)
    }

    /// Runs for 100 s, in which this node applies ten entries of `entry_bytes` per second. Returns what is kept then.
    fn kept(peer_index: impl Fn(u64) -> u64, entry_bytes: u64, snapshot_bytes: u64) -> Option<u64> {
        let mut retention = Retention::new(Duration::from_secs(30));
        for second in 1..=100 {
            let through = LogIndex(10 * second);
            let position = CatchUpPosition { index: LogIndex(peer_index(second)), is_receiving: false };
            retention.on_position(at(second), NodeId(2), position, through);
            let growth = LogGrowth { through, total_bytes: through.0 * entry_bytes, interval_bytes: 1 };
            retention.on_growth(growth, snapshot_bytes);
            assert!(retention.sizes.len() as u64 <= PARTS + 1);
        }
        retention.needed_from(at(100), std::iter::empty()).map(|index| index.0)
    }

    #[test]
    fn the_log_is_kept_only_for_a_peer_that_lags_and_advances() {
        assert_eq!(kept(|second| 5 * second, 1, 0), Some(500));
        assert_eq!(kept(|second| 10 * second - 3, 1, 0), None, "the peer keeps up");
        assert_eq!(kept(|second| 5 * second.min(80), 1, 0), Some(400), "the peer has paused for 20 s");
        assert_eq!(kept(|second| 5 * second.min(60), 1, 0), None, "the peer has stood still for 40 s");
    }

    #[test]
    fn the_kept_log_has_a_bound_that_grows_with_the_snapshot() {
        assert_eq!(kept(|second| 9 * second, 1 << 20, 0), Some(900), "100 MiB");
        assert_eq!(kept(|second| 8 * second, 1 << 20, 0), None, "200 MiB");
        assert_eq!(kept(|second| 8 * second, 1 << 20, 80 << 20), Some(800));
    }
}
