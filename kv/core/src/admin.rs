//! Serves administrative requests for members, leadership, engines, backups and disk space.
//!
//! The caller checks the admin role with [`Auth::authorize_audited`] first, because only a front end can describe its
//! request for the audit log. Membership changes and engine switches can wait a long time, so they check the role again
//! before each step.

mod backup;
mod member_request;
mod members;
mod placement;
mod switch;

use std::sync::Arc;
use std::time::Duration;

use consensus_api::{LogIndex, NodeId};

use crate::auth::Auth;
use crate::backend::Backend;
use crate::error::Error;
use crate::space::SpaceMonitor;
use backup::Downloads;

pub use backup::Backups;
pub use members::member_id;

/// Serves the administrative requests of all front ends.
///
/// # Errors
/// In addition to the errors that it names, a method that uses the replicated log fails with the log's error if the log
/// rejects the request or cannot confirm its outcome.
pub struct Admin {
    backend: Arc<Backend>,
    auth: Arc<Auth>,
    space: Arc<SpaceMonitor>,
    /// The store's snapshots, or `None` if they cannot be downloaded.
    backups: Option<Arc<dyn Backups>>,
    downloads: Downloads,
}

impl Admin {
    pub(crate) fn new(
        backend: Arc<Backend>,
        auth: Arc<Auth>,
        space: Arc<SpaceMonitor>,
        backups: Option<Arc<dyn Backups>>,
    ) -> Admin {
        Admin { backend, auth, space, backups, downloads: Downloads::default() }
    }

    /// Transfers leadership to the voter `to`, or to the best successor if `to` is `None`. Returns once
    /// that voter is the leader, with a warning if the leadership may move again by itself.
    ///
    /// # Errors
    /// [`Error::Log`] if `to` is not a voter or the transfer fails; [`Error::Unknown`] if the outcome is not known
    /// within `timeout`.
    pub async fn transfer_leadership(&self, to: Option<NodeId>, timeout: Duration) -> Result<Option<String>, Error> {
        self.backend.log.transfer_leadership(to, timeout).await.map_err(Error::of_write)?;
        Ok(placement::warning(&self.backend.log.status(), &self.backend.settings))
    }

    /// Starts an election at this node.
    ///
    /// # Errors
    /// [`Error::NoQuorum`] if this node is connected to too few voters to win. Its campaign would depose a leader that
    /// may still have a write quorum.
    pub async fn campaign(&self) -> Result<(), Error> {
        self.backend.check_quorum(&self.backend.log.status().engine)?;
        self.backend.log.campaign().await.map_err(Error::of_write)
    }

    /// Returns the applied index, and a hash of the whole replicated state at that index.
    ///
    /// # Errors
    /// [`Error::Stopping`] if the replica has stopped.
    pub async fn digest(&self) -> Result<(LogIndex, [u8; 32]), Error> {
        self.backend.log.digest().await.map_err(Error::of_read)
    }

    /// Stops reporting the quota as reached because of writes that it has rejected so far.
    pub fn forget_rejected_writes(&self) {
        self.space.set_rejected_at(None);
    }

    /// Frees this node's unused disk space, and removes the history before the last compaction from its tables and
    /// snapshots. Returns once the files are compacted.
    ///
    /// # Errors
    /// The code is `Internal` if a snapshot or a compaction fails.
    pub async fn defragment(&self) -> Result<(), Error> {
        // The compaction may have been acknowledged by another node. Without a quorum, the local state applies.
        self.auth.catch_up().await;
        self.space.defragment().await
    }
}
