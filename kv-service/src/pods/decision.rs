//! Decides how a pod starts, from its volume, the record of the set's cluster, and what the other pods say.
//!
//! | the volume | the pod |
//! | --- | --- |
//! | is blank, and a quorum confirms the members | removes its former self, and joins with a new id |
//! | is blank, and nothing shows an earlier cluster | bootstraps, which needs every pod to be blank |
//! | belongs to the recorded cluster | resumes, or discards the volume if a quorum has removed its node |
//! | belongs to another cluster | marks the volume as replaced, and never starts from it again |
//! | was restored or recovered, and has never served | replaces the record once no other pod has a cluster |
//! | belongs to a cluster, and the record is missing or unreadable | resumes if a pod runs that cluster, or if all pods agree |
//!
//! In every other case the pod waits, and says why. Silence is never evidence: a pod that does not respond may have
//! any volume. `docs/kubernetes.md` states the assumptions, and `model.rs` checks the rules under them.

use consensus_api::{ClusterId, NodeId};

use super::names::{founder_id, joiner_id};
use super::survey::{Members, PodState, Survey};
use super::volume::Volume;

/// What Kubernetes says about the set's cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Record {
    /// A set of a fixed size has no record.
    NotKept,
    /// The API server has not responded.
    Unknown,
    Absent,
    Names(ClusterId),
}

impl Record {
    pub(super) fn names_other_than(self, cluster: ClusterId) -> bool {
        matches!(self, Record::Names(recorded) if recorded != cluster)
    }
}

/// What a pod knows when it decides.
#[derive(Clone)]
pub(super) struct Facts {
    pub(super) ordinal: usize,
    /// `None` if the volume is blank.
    pub(super) volume: Option<Volume>,
    /// The volume that this process has discarded.
    pub(super) discarded: Option<Volume>,
    /// The size of the set. While the record is unknown, it is the size that the volume remembers.
    pub(super) size: usize,
    pub(super) record: Record,
    pub(super) survey: Survey,
    /// Whether a running node responds under this pod's own name.
    pub(super) is_name_taken: bool,
}

/// What a pod does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Step {
    Wait(Obstacle),
    Discard,
    MarkReplaced,
    /// Ask the pod `through` to remove the member that had this pod's address.
    Remove {
        through: usize,
        node: NodeId,
    },
    /// Record the cluster, unless the record is no longer `expected`.
    Record {
        cluster: ClusterId,
        expected: Record,
    },
    /// Bootstrap a cluster of all pods.
    Bootstrap,
    BootstrapAlone(NodeId),
    /// Join the cluster, or resume in it.
    Join(NodeId),
}

/// Why a pod waits. A number is the ordinal of another pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub(super) enum Obstacle {
    #[error(
        "this pod has no data, and no quorum of its cluster responds; start the other pods or scale the set back up, \
         or, if a majority has lost its volumes, recover a pod that has data or restore a backup, as \
         docs/kubernetes.md describes"
    )]
    NoQuorum,
    #[error(
        "this pod and pod {0} have the data of different clusters, as after a restore or a recovery; decide which \
         cluster to keep, and copy and then delete the volumes of the other cluster"
    )]
    OtherCluster(usize),
    #[error(
        "another cluster has replaced the cluster of this pod's data, as after a restore or a recovery; copy this \
         pod's volume if you need writes that the new cluster lacks, then delete it, and the pod will join"
    )]
    Replaced,
    #[error(
        "pod {0} does not respond, and may have the data of another cluster; start it, or check DNS and the network"
    )]
    Silent(usize),
    #[error(
        "another node has taken this pod's place in the cluster; if two pods have this name, stop the older pod, and \
         otherwise delete this pod and its volume"
    )]
    Displaced,
    #[error("another pod with this name is running; stop the older pod")]
    NameTaken,
    #[error("this pod's number is beyond the size of its set; stop it, or scale the set up")]
    OutsideOfSet,
    #[error("this pod needs the record of its set's cluster")]
    UnknownRecord,
}

pub(super) fn next_step(facts: &Facts) -> Step {
    match facts.volume {
        Some(volume @ Volume { cluster: Some(cluster), .. }) => with_cluster(facts, volume, cluster),
        _ if facts.record == Record::Unknown => Step::Wait(Obstacle::UnknownRecord),
        _ if !facts.is_in_set() => Step::Wait(Obstacle::OutsideOfSet),
        Some(volume) if volume.is_successor => facts.unless_contested(None, Step::BootstrapAlone(volume.node)),
        Some(volume) => after_interruption(facts, volume),
        None => with_blank_volume(facts),
    }
}

fn with_blank_volume(facts: &Facts) -> Step {
    let Some((through, members)) = facts.confirmed() else { return facts.bootstrap_if_new() };
    match members.at(facts.ordinal) {
        // The place was free when this pod discarded a member's data. Two pods would remove each other for ever.
        Some(_) if facts.was_member() => Step::Wait(Obstacle::Displaced),
        Some(_) if facts.is_name_taken => Step::Wait(Obstacle::NameTaken),
        Some(node) => Step::Remove { through, node },
        None => Step::Join(joiner_id(facts.ordinal, members.version, facts.discarded.map(|volume| volume.node))),
    }
}

/// Continues a bootstrap or a join. The volume has no data yet.
fn after_interruption(facts: &Facts, Volume { node, store, .. }: Volume) -> Step {
    if facts.confirmed().is_some_and(|(_, members)| !members.lists(node, store)) {
        return Step::Discard;
    }
    // The other founders may have completed the bootstrap with this store, and may need its vote.
    let is_listed = facts.survey.running().any(|(_, members)| members.lists(node, store));
    if is_listed || node != founder_id(facts.ordinal) { Step::Join(node) } else { facts.bootstrap_if_new() }
}

fn with_cluster(facts: &Facts, volume: Volume, cluster: ClusterId) -> Step {
    let record = || match facts.is_in_set() {
        true => facts.unless_contested(Some(cluster), Step::Record { cluster, expected: facts.record }),
        false => Step::Wait(Obstacle::OutsideOfSet),
    };
    let is_running = facts.survey.running().any(|(_, members)| members.cluster == cluster);
    match facts.record {
        _ if volume.is_replaced => Step::Wait(Obstacle::Replaced),
        other if other.names_other_than(cluster) && volume.is_successor => record(),
        other if other.names_other_than(cluster) => Step::MarkReplaced,
        // A restore and a recovery stop all pods, so a cluster that runs has not been replaced.
        _ if is_running => resume(facts, volume, cluster),
        Record::Absent => record(),
        Record::Unknown if volume.size == 0 => Step::Wait(Obstacle::UnknownRecord),
        Record::Unknown => match facts.survey.find(|state| *state != PodState::Holds(cluster)) {
            Some(_) => Step::Wait(Obstacle::UnknownRecord),
            None => Step::Join(volume.node),
        },
        // The cluster would acknowledge writes that the successor lacks.
        Record::Names(_) | Record::NotKept => match facts.survey.find(|state| *state == PodState::Successor) {
            Some(pod) if !volume.is_successor => Step::Wait(Obstacle::OtherCluster(pod)),
            _ => Step::Join(volume.node),
        },
    }
}

fn resume(facts: &Facts, volume: Volume, cluster: ClusterId) -> Step {
    // Members of an earlier version come from a volume that was rolled back.
    let is_current = |members: &Members| members.cluster == cluster && members.version >= volume.version;
    let removed_from =
        facts.confirmed().filter(|(_, members)| is_current(members) && !members.lists(volume.node, volume.store));
    match removed_from.filter(|_| facts.is_in_set() && facts.record != Record::Unknown) {
        Some((_, members)) if members.at(facts.ordinal).is_some() => Step::Wait(Obstacle::Displaced),
        Some(_) => Step::Discard,
        None => Step::Join(volume.node),
    }
}

impl Facts {
    fn is_in_set(&self) -> bool {
        self.ordinal < self.size
    }

    /// Returns whether this process has discarded the data of a member.
    fn was_member(&self) -> bool {
        self.discarded.is_some_and(|volume| volume.cluster.is_some())
    }

    /// Returns members that a quorum has confirmed, with the pod that has sent them.
    fn confirmed(&self) -> Option<(usize, &Members)> {
        self.survey
            .running()
            .find(|(_, members)| members.is_confirmed && !self.record.names_other_than(members.cluster))
    }

    fn bootstrap_if_new(&self) -> Step {
        let is_new = matches!(self.record, Record::Absent | Record::NotKept) && !self.survey.shows_cluster();
        if is_new && !self.was_member() { Step::Bootstrap } else { Step::Wait(Obstacle::NoQuorum) }
    }

    /// Returns `step` if all other pods respond, and none could start another cluster than `own`.
    fn unless_contested(&self, own: Option<ClusterId>, step: Step) -> Step {
        let other = self.survey.find(|state| match state {
            PodState::Silent | PodState::Blank => false,
            PodState::Successor => true,
            PodState::Holds(cluster) | PodState::Runs(Members { cluster, .. }) => Some(*cluster) != own,
        });
        let silent = self.survey.find(|state| *state == PodState::Silent);
        other.map(Obstacle::OtherCluster).or(silent.map(Obstacle::Silent)).map_or(step, Step::Wait)
    }
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
