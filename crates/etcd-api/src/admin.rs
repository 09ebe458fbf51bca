//! What the Cluster and Maintenance services need from a node.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use tonic::{Code, Status};

use crate::Error;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    pub id: u64,
    /// The `host:port` at which peers reach the member.
    pub address: String,
    pub client_url: Option<String>,
    pub is_learner: bool,
    /// False from [`MemberChange::Add`] until the node joins.
    pub is_started: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Reserves a new id for the node that will join with this address, as a learner.
    Add {
        address: String,
    },
    Promote {
        id: u64,
    },
    Update {
        id: u64,
        address: String,
    },
    Remove {
        id: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    pub commit_index: u64,
    pub applied_index: u64,
    /// The bytes that count towards the quota.
    pub used_bytes: u64,
    pub is_learner: bool,
    /// Whether the node rejects puts for lack of space.
    pub is_full: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeysHash {
    pub hash: u32,
    pub compacted: Option<u64>,
}

/// A backup file on its way to a client.
pub struct Backup {
    /// The approximate size of the file.
    pub bytes: u64,
    /// Ends with an error if the file is incomplete.
    pub chunks: BoxStream<'static, std::io::Result<Bytes>>,
}

/// The administrative calls of one client to the node. All methods but the first two need the admin role and write an
/// audit line.
#[async_trait]
pub trait Admin: Send + Sync {
    /// Returns the members that this node knows, in order of id. Needs no user: Patroni asks before it logs in.
    fn members(&self) -> Vec<MemberInfo>;

    /// Returns the node's status. Every user may call it.
    async fn status(&self) -> Result<NodeStatus, Error>;

    /// Changes the membership. Returns the members once the change is in force at this node.
    async fn change_member(&self, change: MemberChange) -> Result<Vec<MemberInfo>, AdminError>;

    /// Transfers leadership to the voter `to`, and returns once that voter leads.
    async fn move_leader(&self, to: u64) -> Result<(), AdminError>;

    /// Fails if the node still lacks space. There is nothing else to do, because an alarm clears with its cause.
    async fn disarm(&self) -> Result<(), AdminError>;

    /// Returns a hash of the whole replicated state. It is equal on nodes that have applied the same entries.
    async fn hash(&self) -> Result<u32, AdminError>;

    /// Returns a hash of the keys as they were at this revision.
    async fn hash_keys(&self, revision: u64) -> Result<KeysHash, AdminError>;

    /// Frees unused disk space of this node, and keeps the history.
    async fn defragment(&self) -> Result<(), AdminError>;

    /// Creates a backup that includes every acknowledged write.
    async fn backup(&self) -> Result<Backup, AdminError>;
}

/// The error of an administrative call. Nothing changed, except after [`Error::Unknown`]. Clients recognize etcd's
/// texts.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    #[error(transparent)]
    Common(#[from] Error),
    #[error("etcdserver: member not found")]
    MemberNotFound,
    #[error("etcdserver: given member URLs are invalid")]
    InvalidUrls,
    #[error("etcdserver: Peer URLs already exists")]
    UrlExists,
    #[error("etcdserver: can only promote a learner member")]
    NotALearner,
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerLags,
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NoLiveMajority,
    #[error("etcdserver: bad leader transferee")]
    BadTransferee,
    /// The state of the node or cluster prevents the call. The text names the remedy.
    #[error("{0}")]
    Failed(String),
}

impl AdminError {
    pub fn code(&self) -> Code {
        match self {
            AdminError::Common(error) => error.code(),
            AdminError::MemberNotFound => Code::NotFound,
            AdminError::InvalidUrls => Code::InvalidArgument,
            _ => Code::FailedPrecondition,
        }
    }
}

impl From<AdminError> for Status {
    fn from(error: AdminError) -> Status {
        Status::new(error.code(), error.to_string())
    }
}
