//! The features that older builds lack. A cluster begins to use a feature only if every member supports it.

use std::time::Duration;

use consensus_api::NodeId;

/// Nodes that start together connect within this time, so a member that is absent for a shorter time is not reported.
pub(crate) const START_GRACE: Duration = Duration::from_secs(2);

/// What a feature level adds. The value is that level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    Users = 1,
    /// The commands behind etcd's API.
    Mvcc = 2,
}

const _: () = assert!(Feature::Mvcc as u8 == transport_quic::FEATURE_LEVEL);

impl Feature {
    /// Returns the feature's bit in a set of features.
    pub fn bit(self) -> u8 {
        1 << (self as u8 - 1)
    }

    /// Returns the name that messages use.
    pub fn name(self) -> &'static str {
        match self {
            Feature::Users => "users",
            Feature::Mvcc => "etcd API",
        }
    }
}

/// Why the cluster cannot begin to use a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    #[error("node {node} runs an older build, which has no {}; upgrade every node first", .feature.name())]
    OlderMember { node: NodeId, feature: Feature },
    #[error("node {node} is not connected, and may run a build without {}; start it or remove it first", .feature.name())]
    AbsentMember { node: NodeId, feature: Feature },
}
