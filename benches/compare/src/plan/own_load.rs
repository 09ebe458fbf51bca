//! The loads that `compare` generates itself, in place of `kv-service bench`: ranges, and requests to a kube-apiserver.
//!
//! Their preparation takes longer than their window, so consecutive cases share a cluster where they can.

use serde::{Deserialize, Serialize};

use super::case::Scalar;
use super::{Case, Protocol, Subject};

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

impl Case {
    pub(super) fn has_own_load(&self) -> bool {
        self.ranges.is_some() || self.kubernetes.is_some()
    }

    /// Returns the size of the values, or zero if `value_bytes` is not a number.
    pub(crate) fn fixed_value_bytes(&self) -> usize {
        match &self.value_bytes {
            None => VALUE_BYTES_DEFAULT,
            Some(Scalar::Number(bytes)) => *bytes as usize,
            Some(Scalar::Text(_)) => 0,
        }
    }

    pub(super) fn own_load_rules(&self, subject: &Subject) -> [(bool, &'static str); 5] {
        let has_other_load = self.rate_per_s.or(self.watchers).or(self.reads_percent).or(self.connections).is_some()
            || [&self.workload, &self.distribution, &self.consistency].iter().any(|field| field.is_some())
            || !self.load_flags.is_empty()
            || self.spread;
        let rules = [
            (self.ranges.is_none() || self.kubernetes.is_none(), "choose one of ranges and kubernetes"),
            (subject.protocol_in(self) == Protocol::Etcd, "set protocol to \"etcd\" for ranges or kubernetes"),
            (
                !has_other_load && !self.has_faults() && self.open_tail.is_none(),
                "leave out events and the fields of other loads beside ranges or kubernetes",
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
