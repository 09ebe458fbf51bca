//! Feature levels let builds with the same protocol run in one cluster, until the cluster uses a feature that the older
//! builds lack.

use bincode::de::{Decode, Decoder};
use bincode::enc::{Encode, Encoder};
use bincode::error::{DecodeError, EncodeError};

use crate::frame::PROTOCOL_VERSION;
use crate::handshake_rejection::HandshakeRejection;

/// The highest feature level that this build supports. The service defines what each level contains.
pub const FEATURE_LEVEL: u8 = 2;
const _: () = assert!(FEATURE_LEVEL <= 4, "the set of required features has four bits");

/// The levels of a node, each below 16. They travel in a byte of the hello's prefix that builds of level 0 set to zero
/// and ignore, and add nothing to the hello's body.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FeatureLevels {
    pub(crate) supported: u8,
    /// The features that the cluster uses, as far as the node knows: bit 0 is the feature of level 1, and so on. No bit
    /// is ever cleared. Builds of level 1 read the set as a level, so they too reject every set with a later feature.
    pub(crate) required: u8,
}

impl FeatureLevels {
    pub(crate) const OF_THIS_BUILD: FeatureLevels = FeatureLevels { supported: FEATURE_LEVEL, required: 0 };

    pub(crate) fn to_byte(self) -> u8 {
        self.required << 4 | self.supported
    }

    pub(crate) fn from_byte(byte: u8) -> FeatureLevels {
        FeatureLevels { supported: byte & 0xf, required: byte >> 4 }
    }

    /// Rejects a peer if either node lacks a level that the other requires. So that every build can report the
    /// rejection, it is encoded as a protocol mismatch: each level counts as 100 protocol versions.
    pub(crate) fn check(self, remote: FeatureLevels) -> Result<(), HandshakeRejection> {
        let (required, supported) = (level_of(self.required | remote.required), self.supported.min(remote.supported));
        if supported >= required {
            return Ok(());
        }
        let version = |level: u8| level.saturating_mul(100).saturating_add(PROTOCOL_VERSION);
        Err(HandshakeRejection::OtherProtocol { expected: version(required), found: version(supported) })
    }
}

/// Returns the lowest level that supports this set of features.
fn level_of(features: u8) -> u8 {
    (1..=8).rfind(|level| features >> (level - 1) != 0).unwrap_or(0)
}

impl Encode for FeatureLevels {
    fn encode<E: Encoder>(&self, _: &mut E) -> Result<(), EncodeError> {
        Ok(())
    }
}

impl<Context> Decode<Context> for FeatureLevels {
    fn decode<D: Decoder<Context = Context>>(_: &mut D) -> Result<FeatureLevels, DecodeError> {
        Ok(FeatureLevels::default())
    }
}

bincode::impl_borrow_decode!(FeatureLevels);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_build_is_accepted_until_a_higher_level_is_required() {
        let (older, ours) = (FeatureLevels::from_byte(0), FeatureLevels::OF_THIS_BUILD);
        let raised = FeatureLevels::from_byte(FeatureLevels { required: 1, ..ours }.to_byte());
        assert_eq!([ours.check(older), raised.check(ours), ours.check(raised)], [Ok(()), Ok(()), Ok(())]);
        let rejected = HandshakeRejection::OtherProtocol { expected: 100 + PROTOCOL_VERSION, found: PROTOCOL_VERSION };
        assert_eq!(raised.check(older), Err(rejected));
    }

    #[test]
    fn the_latest_feature_in_use_decides_which_builds_are_accepted() {
        for (required, level) in [(0b00, 0), (0b01, 1), (0b10, 2), (0b11, 2)] {
            let ours = FeatureLevels { required, ..FeatureLevels::OF_THIS_BUILD };
            for supported in 0..=2 {
                assert_eq!(ours.check(FeatureLevels { supported, required: 0 }).is_ok(), supported >= level);
            }
        }
    }
}
