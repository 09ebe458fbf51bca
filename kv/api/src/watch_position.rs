//! The position of a watch, from which it resumes at any node without losing or repeating a change.
//!
//! ```text
//!   node 1 ── 5, 6, 7a │ lost          7 changed the keys a and b
//!   node 2 ──────────── 7b, 8 ──▶      resumes after the first change of 7
//! ```
//!
//! Every node sends the changes of a revision in the same order, so a revision and a count identify a position within
//! one cluster. But a cluster that was restored from a backup reaches the same revisions with different changes, so a
//! position also names the cluster.

use std::fmt;
use std::str::FromStr;

use consensus_api::ClusterId;
use serde::{Deserialize, Serialize};

/// A position in the changes that a watch delivers.
///
/// | as text | what was delivered |
/// | --- | --- |
/// | `7@3f2a9c01` | everything up to revision 7, in the cluster whose id begins with `3f2a9c01` |
/// | `7.0@3f2a9c01` | the first change of revision 7, but not the others |
/// | `7` | everything up to revision 7, in whichever cluster receives the request |
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WatchPosition {
    /// The first 32 bits of the cluster's id, or `None` if the position was made from a plain revision.
    pub cluster: Option<u32>,
    /// The first revision that is not completely delivered.
    pub revision: u64,
    /// The number of changes of `revision`, within the watched range, that were delivered.
    pub delivered: u64,
}

impl WatchPosition {
    /// Creates the position just before the changes of `revision`, valid in any cluster. Revision 0 is treated as 1.
    pub fn before(revision: u64) -> WatchPosition {
        WatchPosition { cluster: None, revision: revision.max(1), delivered: 0 }
    }

    /// Returns the same position, bound to `cluster`.
    #[must_use]
    pub fn in_cluster(self, cluster: ClusterId) -> WatchPosition {
        WatchPosition { cluster: Some(short(cluster)), ..self }
    }

    /// Returns whether the position is bound to a cluster other than `cluster`.
    pub fn is_of_other_cluster(&self, cluster: ClusterId) -> bool {
        self.cluster.is_some_and(|named| named != short(cluster))
    }

    /// Records the delivery of the next change, which belongs to `revision`.
    pub fn advance(&mut self, revision: u64) {
        if revision != self.revision {
            (self.revision, self.delivered) = (revision, 0);
        }
        self.delivered += 1;
    }

    /// Records that everything before this revision was delivered.
    pub fn complete_before(&mut self, revision: u64) {
        if revision > self.revision {
            (self.revision, self.delivered) = (revision, 0);
        }
    }
}

fn short(cluster: ClusterId) -> u32 {
    // The cast is exact: 32 bits are left.
    (cluster.0 >> 96) as u32
}

impl fmt::Display for WatchPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.delivered.checked_sub(1) {
            None => write!(f, "{}", self.revision.saturating_sub(1))?,
            Some(last) => write!(f, "{}.{last}", self.revision)?,
        }
        self.cluster.map_or(Ok(()), |cluster| write!(f, "@{cluster:08x}"))
    }
}

/// The error for text that is not a [`WatchPosition`]. It quotes at most 64 characters of the text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"{}\" is not a watch position; use the id of a watch event, such as 7@3f2a9c01", .0.escape_debug())]
pub struct WatchPositionError(String);

impl FromStr for WatchPosition {
    type Err = WatchPositionError;

    fn from_str(text: &str) -> Result<WatchPosition, WatchPositionError> {
        parse(text).ok_or_else(|| WatchPositionError(text.chars().take(64).collect()))
    }
}

fn parse(text: &str) -> Option<WatchPosition> {
    let (position, cluster) = match text.split_once('@') {
        Some((position, cluster)) => (position, Some(cluster)),
        None => (text, None),
    };
    let cluster = match cluster {
        Some(digits) if digits.len() == 8 && digits.bytes().all(|digit| digit.is_ascii_hexdigit()) => {
            Some(u32::from_str_radix(digits, 16).ok()?)
        }
        Some(_) => return None,
        None => None,
    };
    Some(match position.split_once('.') {
        None => WatchPosition { cluster, revision: number(position)?.checked_add(1)?, delivered: 0 },
        Some((revision, last)) => {
            WatchPosition { cluster, revision: number(revision)?, delivered: number(last)?.checked_add(1)? }
        }
    })
}

/// Parses a decimal number, and rejects a leading sign.
fn number(digits: &str) -> Option<u64> {
    digits.bytes().all(|digit| digit.is_ascii_digit()).then(|| digits.parse().ok())?
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId(0x3f2a_9c01 << 96 | 5);

    #[test]
    fn a_position_has_a_text_that_names_its_cluster() {
        let mut position = WatchPosition::before(7).in_cluster(CLUSTER);
        let mut texts = vec![position.to_string()];
        for revision in [7, 7, 9] {
            position.advance(revision);
            texts.push(position.to_string());
        }
        position.complete_before(10);
        texts.push(position.to_string());
        assert_eq!(texts, ["6@3f2a9c01", "7.0@3f2a9c01", "7.1@3f2a9c01", "9.0@3f2a9c01", "9@3f2a9c01"]);
        for text in texts.iter().map(String::as_str).chain(["0", "12", "12.3"]) {
            assert_eq!(text.parse::<WatchPosition>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn only_a_position_with_another_clusters_id_belongs_to_it() {
        let other = ClusterId(0x3f2a_9c02 << 96 | 5);
        let position = WatchPosition::before(7);
        assert!(!position.is_of_other_cluster(other));
        assert!(position.in_cluster(CLUSTER).is_of_other_cluster(other));
        assert!(!position.in_cluster(CLUSTER).is_of_other_cluster(CLUSTER));
    }

    #[test]
    fn a_completed_revision_is_not_requested_again() {
        let mut position = WatchPosition::before(1);
        for (complete_before, next) in [(1, 1), (10, 10), (5, 10)] {
            position.complete_before(complete_before);
            assert_eq!(position, WatchPosition::before(next));
        }
    }

    #[test]
    fn invalid_positions_are_rejected() {
        for text in ["", "x", "1.", ".1", "1.2.3", "-1", "+1", "7@", "7@3f", "7@+f2a9c01", "@3f2a9c01"] {
            assert!(text.parse::<WatchPosition>().is_err(), "{text}");
        }
        for text in ["18446744073709551615", "1.18446744073709551615"] {
            assert!(text.parse::<WatchPosition>().is_err(), "{text} has no successor");
        }
    }
}
