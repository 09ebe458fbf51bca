//! Ages the store of a cluster, and keeps an aged cluster from one round to the next.
//!
//! ```text
//!   first round    start  │ all of `aged_puts` │ loads │ pause
//!   later rounds   resume │ a few puts         │ loads │ pause
//! ```
//!
//! Aging takes far longer than a window, so it is done once. Between its rounds the cluster is stopped with `SIGSTOP`.
//! It then takes no CPU time from other subjects, and gets no idle time in which to collect its garbage. A restart would
//! empty its caches and write buffers.

use compare::BoxError;

use super::cluster::Cluster;
use super::generator;
use crate::hosts::Signal;
use crate::plan::{Case, Subject};

/// The puts of a resumed cluster. Its timers have expired, so its nodes may agree on a leader that is about to step
/// down. Acknowledged puts show that this is over.
const RESUMED_PUTS: u64 = 4096;

/// The aged clusters of one plan that wait for their next round.
#[derive(Default)]
pub(crate) struct PausedClusters<'a>(Vec<Cluster<'a>>);

impl<'a> PausedClusters<'a> {
    /// Pauses a cluster, which was prepared for this case.
    pub(super) async fn add(&mut self, mut cluster: Cluster<'a>, case: &'a Case) -> Result<(), BoxError> {
        cluster.signal_all(Signal::Pause).await?;
        cluster.setup.case = case;
        self.0.push(cluster);
        Ok(())
    }

    /// Removes the cluster of a subject in a case. Its nodes are still paused.
    pub(super) fn take(&mut self, subject: &Subject, case: &Case) -> Option<Cluster<'a>> {
        let at = self.0.iter().position(|it| it.setup.subject == subject && it.setup.case == case)?;
        Some(self.0.swap_remove(at))
    }
}

/// Sends the puts that the case asks for, and waits until all nodes have applied them.
pub(super) async fn age(cluster: &mut Cluster<'_>) -> Result<(), BoxError> {
    let (case, subject) = (cluster.setup.case, cluster.setup.subject);
    if case.aged_puts == 0 {
        return Ok(());
    }
    let mut left = if cluster.is_aged { RESUMED_PUTS.min(case.aged_puts) } else { case.aged_puts };
    if !cluster.is_aged {
        eprintln!("  {}, {}: aging the store", case.name, subject.name);
    }
    // A generator fails unless at least one put succeeds, so this loop ends.
    while left > 0 {
        left = left.saturating_sub(generator::put_quickly(cluster, left).await?);
    }
    cluster.is_aged = true;
    cluster.find_leader().await
}
