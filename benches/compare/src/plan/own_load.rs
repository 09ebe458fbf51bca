//! The loads that `compare` generates itself, in place of `kv-service bench`: ranges, requests to a kube-apiserver, and
//! work for the storage.
//!
//! Their preparation takes longer than their window, so consecutive cases share a cluster where they can.

use serde::{Deserialize, Serialize};

use super::case::Scalar;
use super::{Case, ClientApi, Subject};
use crate::figure::Figure;

const VALUE_BYTES_DEFAULT: usize = 256;

/// The ranges that read the keys of a case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Ranges {
    /// All keys, in pages.
    Pages,
    /// The same, at a revision after which some keys were overwritten.
    OlderPages,
    /// The first key, with the count of all keys.
    First,
    /// All keys in one response.
    All,
}

/// The requests that a kube-apiserver gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kubernetes {
    Create,
    Update,
    /// Lists that the apiserver serves from its watch cache.
    List,
    /// Lists that the apiserver reads from the store.
    ListUncached,
}

/// One piece of work for the storage, after the keys of the case were written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Storage {
    /// Watches of single keys catch up with the whole history.
    ResumeWatches,
    /// A backup is taken before all keys are deleted and compacted, and after the window.
    Backup,
    /// Puts continue during a defragmentation.
    Defragment,
    /// A follower restarts, once with and once without the need for a snapshot.
    Install,
}

impl Storage {
    pub(super) fn figure(self) -> Figure {
        match self {
            Storage::ResumeWatches => Figure::CpuPerOperationUs,
            Storage::Backup => Figure::BackupShare,
            Storage::Defragment => Figure::MaxUs,
            Storage::Install => Figure::InstallMemoryRatio,
        }
    }
}

impl Case {
    pub(super) fn has_own_load(&self) -> bool {
        self.ranges.is_some() || self.kubernetes.is_some() || self.storage.is_some()
    }

    /// Returns the size of the values, or zero if `value_bytes` is not a number.
    pub(crate) fn fixed_value_bytes(&self) -> usize {
        match &self.value_bytes {
            None => VALUE_BYTES_DEFAULT,
            Some(Scalar::Number(bytes)) => *bytes as usize,
            Some(Scalar::Text(_)) => 0,
        }
    }

    pub(super) fn own_load_rules(&self, subject: &Subject) -> [(bool, &'static str); 8] {
        let has_other_load = self.rate_per_s.or(self.watchers).or(self.reads_percent).or(self.connections).is_some()
            || [&self.workload, &self.distribution, &self.consistency].iter().any(|field| field.is_some())
            || !self.load_flags.is_empty()
            || self.spread;
        let rules = [
            (self.ranges.is_none() || self.kubernetes.is_none(), "choose one of ranges and kubernetes"),
            (
                self.storage.is_none() || (self.ranges, self.kubernetes) == (None, None),
                "leave out ranges and kubernetes beside storage",
            ),
            (self.storage != Some(Storage::Install) || self.nodes >= 3, "use at least 3 nodes for an install"),
            (self.key_bytes <= 2048, "set key_bytes to at most 2048"),
            (
                subject.protocol_in(self) == ClientApi::Etcd,
                "set protocol to \"etcd\" for ranges, kubernetes or storage",
            ),
            (
                !has_other_load && !self.has_faults() && self.open_tail.is_none(),
                "leave out events and the fields of other loads beside ranges, kubernetes or storage",
            ),
            // A transaction of 128 such values is below etcd's request limit.
            ((16..=8192).contains(&self.fixed_value_bytes()), "set value_bytes to a number from 16 to 8192"),
            (
                (1..=10_000_000).contains(&self.keys) && (1..=1000).contains(&self.clients.unwrap_or(1)),
                "use 1 to 10000000 keys, and 1 to 1000 clients",
            ),
        ];
        rules.map(|(holds, remedy)| (holds || !self.has_own_load(), remedy))
    }
}
