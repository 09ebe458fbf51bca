//! The cluster version, which lets consecutive releases run in one cluster during a rolling upgrade.
//!
//! Each hello names the version at which the cluster runs, and the highest version that the sender's build supports. A
//! new cluster has the version of its founders' build from its first entry. A later release must write only what the
//! cluster's version allows, and may raise that version once every member supports a higher one. From then on, this
//! build is refused.

use serde::{Deserialize, Serialize};

use crate::handshake_rejection::HandshakeRejection;

/// The only cluster version that this build supports.
pub const CLUSTER_VERSION: u8 = 2;

/// The versions that a node names in its hello.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterVersions {
    /// The version at which the cluster runs, as far as the node knows.
    current: u8,
    /// The highest version that the node's build supports.
    supported: u8,
}

impl ClusterVersions {
    pub(crate) const OF_THIS_BUILD: ClusterVersions =
        ClusterVersions { current: CLUSTER_VERSION, supported: CLUSTER_VERSION };

    /// Rejects a peer if either node knows a version that the other does not support.
    pub(crate) fn check(self, remote: ClusterVersions) -> Result<(), HandshakeRejection> {
        let (current, supported) = (self.current.max(remote.current), self.supported.min(remote.supported));
        if current <= supported { Ok(()) } else { Err(HandshakeRejection::OlderBuild { current, supported }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_build_is_accepted_until_it_raises_the_version() {
        let (ours, next) = (ClusterVersions::OF_THIS_BUILD, CLUSTER_VERSION + 1);
        let upgraded = ClusterVersions { supported: next, ..ours };
        assert_eq!([ours.check(upgraded), upgraded.check(ours)], [Ok(()), Ok(())]);
        let raised = ClusterVersions { current: next, supported: next };
        let rejected = Err(HandshakeRejection::OlderBuild { current: next, supported: CLUSTER_VERSION });
        assert_eq!([ours.check(raised), raised.check(ours)], [rejected.clone(), rejected]);
        assert_eq!(raised.check(upgraded), Ok(()));
    }
}
