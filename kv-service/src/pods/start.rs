//! Gathers the facts for a pod's [decision](super::decision), and takes the steps until the pod can start its node.

use std::path::Path;

use consensus_api::{NodeId, StoreIdent};
use tokio::sync::watch;

use super::decision::{Facts, Obstacle, Record, Step, next_step};
use super::kubernetes::ApiError;
use super::names::founder_id;
use super::survey::PodState;
use super::volume::{self, Volume};
use super::{POLL_INTERVAL, Pod, Warning};
use crate::config::{Join, NodeConfig};
use crate::error::ServiceError;
use crate::store;

impl Pod {
    /// Sets the node's id, and its peers or the members at which it joins. Waits without a time limit if the pod cannot
    /// start yet; `waiting_for` receives the reason.
    pub(crate) async fn identify(
        &self,
        config: &mut NodeConfig,
        waiting_for: &watch::Sender<String>,
    ) -> Result<(), ServiceError> {
        volume::remove_discarded(&config.data_dir)?;
        let stored = store::read_ident(config)?;
        // Opening the store reports an interrupted `recover`.
        if stored.as_ref().is_some_and(|stored| stored.owner.node == NodeId::NONE) {
            return Ok(());
        }
        let volume = stored.as_ref().map(|ident| Volume::read(config, ident, &self.names)).transpose()?;
        let (facts, step) = self.take_steps(&config.data_dir, volume, waiting_for).await?;
        self.configure(config, facts.volume.and(stored.as_ref()), facts.size, &step);
        Ok(())
    }

    /// Waits until the cluster that this pod has just bootstrapped is the recorded cluster of the set. Returns false if
    /// the pod must start again instead.
    pub(crate) async fn record_bootstrap(
        &self,
        ident: &StoreIdent,
        data_dir: &Path,
        waiting_for: &watch::Sender<String>,
    ) -> Result<bool, ServiceError> {
        let (facts, _) = self.take_steps(data_dir, Some(Volume::unused(ident)), waiting_for).await?;
        Ok(facts.volume.is_some())
    }

    /// Returns the first step that starts a node, with its facts.
    async fn take_steps(
        &self,
        data_dir: &Path,
        mut volume: Option<Volume>,
        waiting_for: &watch::Sender<String>,
    ) -> Result<(Facts, Step), ServiceError> {
        let (mut discarded, mut warning) = (None, Warning::default());
        loop {
            self.announce(&volume.map_or(PodState::Blank, Volume::state));
            let (facts, api_error) = self.gather(volume, discarded).await;
            let reason = match (next_step(&facts), api_error) {
                (Step::Wait(Obstacle::UnknownRecord), Some(error)) => Some(error.to_string()),
                (Step::Wait(obstacle), _) => Some(obstacle.to_string()),
                (Step::MarkReplaced, _) => {
                    volume.iter_mut().try_for_each(|volume| volume.mark_replaced(data_dir))?;
                    None
                }
                (Step::Discard, _) => {
                    discarded = volume.take();
                    tracing::warn!(
                        node = discarded.map(|it| it.node.0),
                        "discarding the data of a node that is no member"
                    );
                    volume::discard(data_dir)?;
                    None
                }
                (Step::Remove { through, node }, _) => {
                    tracing::warn!(node = node.0, "this pod has no data, so it removes its former self");
                    let error = self.remove(&self.endpoint(through), node.0).await.err();
                    error.map(|error| format!("this pod has not removed its former self, node {node}: {error}"))
                }
                (Step::Record { cluster, expected }, _) => {
                    self.replace_record(expected, cluster).await.err().map(|error| error.to_string())
                }
                (step @ (Step::Bootstrap | Step::BootstrapAlone(_) | Step::Join(_)), _) => return Ok((facts, step)),
            };
            if let Some(reason) = reason {
                warning.log(&reason);
                waiting_for.send_replace(reason);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Asks Kubernetes, and then the other pods.
    async fn gather(&self, volume: Option<Volume>, discarded: Option<Volume>) -> (Facts, Option<ApiError>) {
        let ((size, record), error) = match tokio::try_join!(self.size(), self.record()) {
            Ok(set) => (set, None),
            Err(error) => ((volume.map_or(0, |volume| volume.size), Record::Unknown), Some(error)),
        };
        let ordinal = self.names.ordinal;
        let is_name_taken = async { volume.is_none() && matches!(self.ask(ordinal).await, PodState::Runs(_)) };
        let (survey, is_name_taken) = tokio::join!(self.survey(size), is_name_taken);
        (Facts { ordinal, volume, discarded, size, record, survey, is_name_taken }, error)
    }

    fn configure(&self, config: &mut NodeConfig, stored: Option<&StoreIdent>, size: usize, step: &Step) {
        // All pods have the same flags for ever, so `--engine` only chooses the engine of a new cluster.
        config.engine = stored.map(|stored| stored.owner.engine).or(config.engine);
        match *step {
            Step::Bootstrap => {
                config.node = founder_id(self.names.ordinal);
                config.peers = self.others(size).map(|other| (founder_id(other), self.names.address(other))).collect();
            }
            Step::BootstrapAlone(node) => config.node = node,
            Step::Join(node) => {
                let endpoints = self.others(size).map(|other| self.endpoint(other)).collect();
                (config.node, config.engine, config.join) = (node, None, Some(Join { endpoints, learner: false }));
            }
            Step::Wait(_) | Step::Discard | Step::Remove { .. } | Step::Record { .. } | Step::MarkReplaced => {
                unreachable!("{step:?} does not start a node")
            }
        }
    }

    /// Completes once a founder that still waits for its peers should decide again: the size of the set has changed, or
    /// the other pods have a cluster.
    pub(crate) async fn until_bootstrap_is_obsolete(&self, config: &NodeConfig) {
        if config.peers.is_empty() {
            return std::future::pending().await;
        }
        loop {
            tokio::time::sleep(2 * POLL_INTERVAL).await;
            let Ok(size) = self.size().await else { continue };
            if size != config.peers.len() + 1 || self.survey(size).await.shows_cluster() {
                return;
            }
        }
    }
}
