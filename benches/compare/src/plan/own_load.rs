//! The loads that `compare` generates itself, in place of `kv-service bench`: ranges, requests to a kube-apiserver,
//! work for the storage, and [features](super::Feature).
//!
//! Their preparation takes longer than their window, so consecutive cases share a cluster where they can.

use serde::{Deserialize, Serialize};

use super::case::Scalar;
use super::{Case, ClientApi, Input, Subject};
use crate::figure::Figure;

const VALUE_BYTES_DEFAULT: usize = 256;

/// Ranges read the keys of a case. Each range must have exactly the expected items.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) enum Ranges {
    /// An operation reads the next 500 keys of a prefix, as a kube-apiserver does. The window ends with a complete
    /// pass.
    Pages,
    /// An operation reads the next 500 keys at a revision after which every hundredth key was overwritten.
    OlderPages,
    /// An operation reads the prefix with `limit=1`, which also counts its keys.
    First,
    /// An operation reads the whole prefix in one response.
    All,
}

/// The requests go to `target/kubernetes/bin/kube-apiserver`, which `scripts/get-kubernetes` fetches. It is given the
/// endpoints of all nodes, and its CPU time and memory are not counted. Each list must have exactly the expected items,
/// and the watch must report exactly the acknowledged writes, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) enum Kubernetes {
    /// An operation creates a ConfigMap, while one watch follows the writes.
    Create,
    /// An operation replaces one of `keys` ConfigMaps, while one watch follows the writes.
    Update,
    /// An operation lists `keys` ConfigMaps in pages of 500. The apiserver serves them from its watch cache, and asks
    /// the store only for its revision.
    List,
    /// An operation lists `keys` Secrets. Their watch cache is off, so each page is a range in the store.
    ListUncached,
}

/// The case writes its keys, and then measures one piece of work. Each case gets a cluster of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) enum Storage {
    /// 200 watches of single keys catch up with the whole history, on a new connection. Set `window_ms = 1` and
    /// `warmup_ms = 0` to do that once. The figure is `cpu_per_operation_us`.
    ResumeWatches,
    /// All keys are deleted and compacted, and `window_ms` pass. The figure is `backup_share`.
    Backup,
    /// Every second key is replaced and compacted. Then `clients` put values during a defragmentation. The figure is
    /// `max_us`, and `change_us` is the duration.
    Defragment,
    /// A follower is killed and restarted twice, and needs a snapshot the second time. It needs at least 3 nodes. The
    /// figure is `install_memory_ratio`.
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
        self.ranges.is_some() || self.kubernetes.is_some() || self.storage.is_some() || self.feature.is_some()
    }

    /// Returns the number of clients of such a load.
    pub(crate) fn own_clients(&self) -> u64 {
        let counts_clients = self.feature.is_some_and(|feature| feature.input() == Input::Clients);
        if counts_clients { self.input_size() } else { self.clients.unwrap_or(1) }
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
                self.feature.is_some() || subject.protocol_in(self) == ClientApi::Etcd,
                "set protocol to \"etcd\" for ranges, kubernetes or storage",
            ),
            (
                !has_other_load && !self.has_faults() && self.open_tail.is_none(),
                "leave out events and the fields of other loads, such as rate_per_s, beside ranges, kubernetes, storage or feature",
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
