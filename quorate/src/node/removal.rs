//! Tells the callers of a removed node that it was removed, since their requests would only time out.

use std::sync::atomic::Ordering;
use std::time::Duration;

use consensus_api::{Rejection, ReplicatedLog, RequestError};

use super::handle::Shared;

/// How often a request in flight checks for a removal. A request that has removed this node finishes well within that time.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

impl Shared {
    /// Returns whether this node is known to be removed. A node that has just joined is no member either, until it has
    /// received the change that added it.
    fn is_removed(&self) -> bool {
        let (node, engine) = (self.settings.node, self.replica.status().engine);
        if engine.membership.contains(node) {
            self.was_member.store(true, Ordering::Relaxed);
            // A node that was removed while it was down never receives that change.
            return self.link.is_removed();
        }
        // The change that removes this node may still be lost.
        let Some(applied) = self.replica.applied_membership().filter(|it| !it.latest.contains(node)) else {
            return false;
        };
        let was_listed = applied.voted.contains_key(&node) || applied.previous.is_some_and(|it| it.contains(node));
        was_listed || self.was_member.load(Ordering::Relaxed) || self.link.is_removed()
    }

    pub(super) fn check_not_removed(&self) -> Result<(), Rejection> {
        if self.is_removed() { Err(Rejection::Removed { node: self.settings.node }) } else { Ok(()) }
    }

    /// Runs a request, unless this node is removed before or during it. Explains the error of a stopped node.
    pub(super) async fn as_member<R>(
        &self,
        request: impl Future<Output = Result<R, RequestError>>,
    ) -> Result<R, RequestError> {
        let node = self.settings.node;
        self.check_not_removed()?;
        let removal = async {
            // Two checks give the request at least one interval after the removal.
            let mut was_removed = false;
            loop {
                runtime::time::sleep(CHECK_INTERVAL).await;
                let is_removed = self.is_removed();
                if std::mem::replace(&mut was_removed, is_removed) && is_removed {
                    return Err(RequestError::Removed { node });
                }
            }
        };
        let result = tokio::select! { biased; result = request => result, removed = removal => removed };
        self.explain(result).await
    }
}
