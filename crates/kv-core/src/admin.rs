//! Administration: members, leadership, engines, backups and disk space.
//!
//! The caller checks the admin role with [`Auth::authorize_audited`] first, because only a front end can describe its request
//! for the audit log. A call that may wait for long checks the role again before it acts.

mod backup;
mod member_request;
mod members;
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
pub use members::{NO_STORE, drop_member, member_id};

/// Serves the administrative requests of all front ends.
///
/// # Errors
/// Each call fails with the error of the log if the log rejects it, or does not know its outcome.
pub struct Admin {
    backend: Arc<Backend>,
    auth: Arc<Auth>,
    space: Arc<SpaceMonitor>,
    /// `None` if the store has no snapshots that can be downloaded.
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

    /// Transfers leadership to a voter, or with `None` to the most advanced voter. Returns once that voter leads.
    pub async fn transfer_leadership(&self, to: Option<NodeId>, timeout: Duration) -> Result<(), Error> {
        self.backend.log.transfer_leadership(to, timeout).await.map_err(Error::of_write)
    }

    /// Starts an election at this node.
    ///
    /// # Errors
    /// [`Error::NoQuorum`] if the node cannot win. Its election would depose a leader that may still have a write quorum.
    pub async fn campaign(&self) -> Result<(), Error> {
        self.backend.check_quorum(&self.backend.log.status().engine)?;
        self.backend.log.campaign().await.map_err(Error::of_write)
    }

    /// Returns the applied index, and a hash of the whole replicated state at that index.
    pub async fn digest(&self) -> Result<(LogIndex, [u8; 32]), Error> {
        self.backend.log.digest().await.map_err(Error::of_read)
    }

    /// Frees unused disk space of this node, and keeps the history. Returns once the files are compacted.
    pub async fn defragment(&self) -> Result<(), Error> {
        self.space.defragment().await
    }
}
