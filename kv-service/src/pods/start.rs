//! Decides how a pod starts, from its data directory and from what the other pods say.
//!
//! | the directory | the other pods | the pod |
//! | --- | --- | --- |
//! | is blank | confirm the members | removes its former self, and joins with a new id |
//! | is blank | are silent, and the set has never had a cluster | bootstraps, which needs every pod to be blank |
//! | is blank | have no quorum, or are silent | waits, and says what to do |
//! | has an unfinished bootstrap | count it as a member | joins them |
//! | has a node | confirm that the node is not a member | discards the directory |
//! | has a node | say anything else | continues as that node |
//! | was restored or recovered | belong to no cluster | starts the set's new cluster, and the others join |
//! | is from before a restore or a recovery | say anything | waits, and says what to do |

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use consensus_api::{ClusterId, NodeId, StoreIdent};
use tokio::sync::watch;

use super::names::{PodNames, founder_id, joiner_id};
use super::survey::Survey;
use super::{POLL_INTERVAL, Pod, Warning};
use crate::config::{Join, NodeConfig};
use crate::error::ServiceError;
use crate::store;

const NO_QUORUM: &str = "this pod has no data, and no quorum of its cluster responds; start the other pods or scale the \
                         set back up, or, if a majority has lost its volumes, recover a pod that has data or restore a \
                         backup, as docs/operations.md describes";
const OTHER_CLUSTER: &str = "this pod was restored or recovered, but other pods belong to another cluster; delete their \
                             volumes to use this pod's data, or this pod's volume to keep that cluster";
const FORMER_CLUSTER: &str = "this pod's data belongs to another cluster than the set's ConfigMap names, as after a \
                              restore or a recovery; delete this pod's volume, and the pod will join as a new node";
const OUTSIDE_OF_SET: &str = "this pod's number is beyond the size of its set; stop it, or scale the set up";

/// What a pod does next.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Wait(&'static str),
    Discard,
    /// Remove the member that had this pod's address.
    Remove {
        endpoint: String,
        id: u64,
    },
    /// Replace the record of the set's cluster.
    Record(ClusterId),
    /// Bootstrap a cluster of all pods.
    Bootstrap,
    BootstrapAlone(NodeId),
    /// Join the cluster, or resume in it.
    Join(NodeId),
}

/// What a pod knows when it decides.
struct Facts<'a> {
    stored: Option<&'a StoreIdent>,
    /// The node of the directory that this process has discarded.
    discarded: Option<NodeId>,
    size: usize,
    survey: Survey,
    /// The recorded id of the set's cluster.
    recorded: Option<String>,
}

fn next_step(names: &PodNames, facts: Facts<'_>) -> Step {
    let is_in_set = names.ordinal < facts.size;
    let is_silent = matches!(facts.survey, Survey::Silent);
    let is_new_set = is_silent && facts.recorded.is_none();
    let Some(stored) = facts.stored else {
        return match facts.survey {
            _ if !is_in_set => Step::Wait(OUTSIDE_OF_SET),
            _ if is_new_set => Step::Bootstrap,
            Survey::Silent | Survey::Unconfirmed { .. } => Step::Wait(NO_QUORUM),
            Survey::Confirmed { endpoint, members } => {
                match members.members.iter().find(|member| names.ordinal_of(&member.address) == Some(names.ordinal)) {
                    Some(former) => Step::Remove { endpoint, id: former.id },
                    None => Step::Join(joiner_id(names.ordinal, members.version, facts.discarded)),
                }
            }
        };
    };
    let node = stored.owner.node;
    let unless_other_cluster = |step| if is_silent { step } else { Step::Wait(OTHER_CLUSTER) };
    match stored.cluster {
        None if stored.initial.restored_from.is_some() => unless_other_cluster(Step::BootstrapAlone(node)),
        Some(cluster) if facts.recorded.is_some_and(|recorded| recorded != cluster.to_string()) => {
            // A restore and a recovery leave a cluster with one founder.
            match stored.initial.founders[..] {
                [(founder, _)] if founder == node => unless_other_cluster(Step::Record(cluster)),
                _ => Step::Wait(FORMER_CLUSTER),
            }
        }
        _ if is_in_set && facts.survey.excludes(stored.cluster, node, stored.store) => Step::Discard,
        None if !is_in_set => Step::Wait(OUTSIDE_OF_SET),
        // The other founders may have completed the bootstrap with this store, and may need its vote.
        None if node == founder_id(names.ordinal) && !facts.survey.lists(node, stored.store) => {
            if is_new_set {
                Step::Bootstrap
            } else {
                Step::Wait(NO_QUORUM)
            }
        }
        _ => Step::Join(node),
    }
}

impl Pod {
    /// Sets the node's id, and its peers or the members at which it joins. Waits without a time limit if the pod cannot
    /// start yet; `waiting_for` receives the reason.
    pub(crate) async fn identify(
        &self,
        config: &mut NodeConfig,
        waiting_for: &watch::Sender<String>,
    ) -> Result<(), ServiceError> {
        remove_discarded(&config.data_dir)?;
        let (mut stored, mut discarded, mut warning) = (store::read_ident(config)?, None, Warning::default());
        // Opening the store reports an interrupted `recover`.
        if stored.as_ref().is_some_and(|stored| stored.owner.node == NodeId::NONE) {
            return Ok(());
        }
        let (size, step) = loop {
            let reason = match self.decide(stored.as_ref(), discarded).await {
                Err(reason) => reason,
                Ok((_, Step::Wait(reason))) => reason.to_owned(),
                Ok((_, Step::Discard)) => {
                    discarded = stored.take().map(|stored| stored.owner.node);
                    tracing::warn!(node = discarded.map(|id| id.0), "discarding the data of a node that is no member");
                    discard(&config.data_dir)?;
                    continue;
                }
                Ok((_, Step::Remove { endpoint, id })) => {
                    tracing::warn!(node = id, "this pod has no data, so it removes its former self");
                    let Err(error) = self.remove(&endpoint, id).await else { continue };
                    format!("this pod has not removed its former self, node {id}: {error}")
                }
                Ok((_, Step::Record(cluster))) => {
                    self.record(cluster).await;
                    continue;
                }
                Ok(decided) => break decided,
            };
            warning.log(&reason);
            waiting_for.send_replace(reason);
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        self.configure(config, stored.as_ref(), size, &step);
        Ok(())
    }

    /// Returns the size of the set and the next step, or the reason why the pod cannot decide yet.
    async fn decide(&self, stored: Option<&StoreIdent>, discarded: Option<NodeId>) -> Result<(usize, Step), String> {
        let (size, recorded) = match tokio::try_join!(self.size(), self.recorded_cluster()) {
            Ok(set) => set,
            // A member must start while the API server is down.
            Err(_) if stored.is_some_and(|stored| stored.cluster.is_some()) => (0, None),
            Err(error) => return Err(error.to_string()),
        };
        let survey = self.survey(size).await;
        Ok((size, next_step(&self.names, Facts { stored, discarded, size, survey, recorded })))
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
            Step::Wait(_) | Step::Discard | Step::Remove { .. } | Step::Record(_) => {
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
            if size != config.peers.len() + 1 || !matches!(self.survey(size).await, Survey::Silent) {
                return;
            }
        }
    }
}

/// Deletes a data directory. It is renamed first, because a half-deleted directory would look damaged.
fn discard(data_dir: &Path) -> Result<(), ServiceError> {
    let what = format!("cannot rename {}, which must be a subdirectory of a writable volume", data_dir.display());
    std::fs::rename(data_dir, discarded_path(data_dir)).map_err(ServiceError::io(what))?;
    remove_discarded(data_dir)
}

fn remove_discarded(data_dir: &Path) -> Result<(), ServiceError> {
    let path = discarded_path(data_dir);
    match std::fs::remove_dir_all(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        outcome => outcome.map_err(ServiceError::io(format!("cannot delete {}", path.display()))),
    }
}

fn discarded_path(data_dir: &Path) -> PathBuf {
    let mut name = data_dir.file_name().unwrap_or_default().to_owned();
    name.push(".discarded");
    data_dir.with_file_name(name)
}

#[cfg(test)]
mod tests;
