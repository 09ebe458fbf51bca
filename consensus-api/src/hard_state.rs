//! The hard state: what a node must store durably before it responds.

use std::time::Duration;

use bytes::Bytes;

use crate::error::EngineError;
use crate::ids::{Ballot, NodeId};

/// The size of the three numbers.
const FIXED_BYTES: usize = 24;

/// The state that a node must store durably before it responds.
///
/// ```text
///   ┌───────┬──────┬─────────────────┐
///   │ round │ node │ lease grant, µs │   u64 LE each; the third is omitted if zero
///   └───────┴──────┴─────────────────┘
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HardState {
    /// The promised ballot in Paxos; the term and the vote in Raft.
    pub ballot: Ballot,
    /// The longest lease grant that the node has given to a leader. After a restart it votes for no node until this
    /// time has passed (`engine_core::lease`).
    pub lease_grant: Duration,
}

impl HardState {
    /// Encodes the hard state in 16 bytes, or in 24 bytes if it has a lease grant.
    pub fn encode(&self) -> Bytes {
        let grant_micros = u64::try_from(self.lease_grant.as_micros()).unwrap_or(u64::MAX);
        let words = [self.ballot.round, self.ballot.node.0, grant_micros];
        let count = if grant_micros == 0 { 2 } else { 3 };
        words.iter().take(count).flat_map(|word| word.to_le_bytes()).collect::<Vec<u8>>().into()
    }

    /// Encodes all three numbers, the length of `extension` as a fourth, and then `extension`: state that only the protocol
    /// interprets, such as promises for empty slots.
    ///
    /// # Panics
    /// If `extension` is empty.
    pub fn encode_with(&self, extension: &[u8]) -> Bytes {
        assert!(!extension.is_empty(), "use `encode` for a hard state without an extension");
        let mut bytes = self.encode().to_vec();
        bytes.resize(FIXED_BYTES, 0);
        bytes.extend((extension.len() as u64).to_le_bytes());
        bytes.extend(extension);
        bytes.into()
    }

    /// Returns the [extension](Self::encode_with) of a stored hard state, if it has a complete extension.
    pub fn extension(stored: &[u8]) -> Option<&[u8]> {
        let (length, extension) = stored.get(FIXED_BYTES..)?.split_first_chunk()?;
        (!extension.is_empty() && u64::from_le_bytes(*length) == extension.len() as u64).then_some(extension)
    }

    /// Decodes a stored hard state. Returns the initial hard state for `None`.
    ///
    /// # Errors
    /// [`EngineError::HardState`] if the length is wrong.
    pub fn decode(stored: Option<&[u8]>) -> Result<HardState, EngineError> {
        let Some(bytes) = stored else { return Ok(HardState::default()) };
        let bytes = if HardState::extension(bytes).is_some() { &bytes[..FIXED_BYTES] } else { bytes };
        let (words, rest) = bytes.as_chunks::<8>();
        let words: Vec<u64> = words.iter().map(|word| u64::from_le_bytes(*word)).collect();
        let (round, node, grant_micros) = match (words.as_slice(), rest) {
            ([round, node], []) => (*round, *node, 0),
            ([round, node, grant_micros], []) => (*round, *node, *grant_micros),
            _ => {
                let reason = format!("{} bytes instead of 16 or 24", bytes.len());
                return Err(EngineError::HardState { reason });
            }
        };
        Ok(HardState { ballot: Ballot::new(round, NodeId(node)), lease_grant: Duration::from_micros(grant_micros) })
    }
}

/// Encodes a hard state without a lease grant.
pub fn encode_ballot(ballot: Ballot) -> Bytes {
    HardState { ballot, lease_grant: Duration::ZERO }.encode()
}

/// Returns the ballot of a stored hard state, or [`Ballot::ZERO`] if nothing is stored.
///
/// # Errors
/// As for [`HardState::decode`].
pub fn decode_ballot(stored: Option<&[u8]>) -> Result<Ballot, EngineError> {
    HardState::decode(stored).map(|state| state.ballot)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::expect_used, clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_hard_state_survives_the_round_trip() {
        for lease_grant in [Duration::ZERO, Duration::from_millis(500)] {
            let state = HardState { ballot: Ballot::new(7, NodeId(3)), lease_grant };
            assert_eq!(HardState::decode(Some(&state.encode())), Ok(state));
        }
        assert_eq!(HardState::decode(None), Ok(HardState::default()));
    }

    #[test]
    fn a_hard_state_without_a_lease_grant_has_16_bytes() {
        let mut old = 7_u64.to_le_bytes().to_vec();
        old.extend(3_u64.to_le_bytes());
        let ballot = Ballot::new(7, NodeId(3));
        assert_eq!(HardState::decode(Some(&old)), Ok(HardState { ballot, lease_grant: Duration::ZERO }));
        assert_eq!(encode_ballot(ballot), old);
        assert_eq!(
            decode_ballot(Some(&HardState { ballot, lease_grant: Duration::from_secs(1) }.encode())),
            Ok(ballot)
        );
    }

    #[test]
    fn an_extension_is_returned_only_if_it_is_complete() {
        let state = HardState { ballot: Ballot::new(7, NodeId(3)), lease_grant: Duration::ZERO };
        let stored = state.encode_with(b"promises");
        assert_eq!(HardState::decode(Some(&stored)), Ok(state));
        assert_eq!(HardState::extension(&stored), Some(&b"promises"[..]));
        assert_eq!(HardState::extension(&state.encode()), None);
        assert!(HardState::decode(Some(&stored[..stored.len() - 1])).is_err());
    }

    #[test]
    fn any_other_length_is_rejected() {
        for length in [0, 8, 15, 17, 23, 25, 32] {
            assert!(matches!(HardState::decode(Some(&vec![0; length])), Err(EngineError::HardState { .. })));
        }
    }
}
