//! The features that a case can time, and the interfaces that offer each of them.

use serde::{Deserialize, Serialize};

use super::{Case, ClientApi, Subject};

/// A case times one feature on an input of `size` times `scale`. Values have `value_bytes`, keys are written in random order,
/// and each response must have the expected number of items. The main figure is `mean_us`, the time of one operation.
///
/// Every feature is available through etcd's API. Its description names the further interfaces after "Also".
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) enum Feature {
    /// The input is the number of clients, which each put a key. Also: native, HTTP, command line.
    Put,
    /// The input is the number of clients, which each get a key. Also: native, HTTP, command line.
    Get,
    /// The input is the size of a value that is put, in bytes. Also: native, HTTP.
    LargePut,
    /// The input is the size of a value that is read, in bytes. Also: native, HTTP.
    LargeGet,
    /// The input is the number of puts in a transaction. Also: native, HTTP.
    WriteTransaction,
    /// The input is the number of gets in a transaction. Also: native, HTTP.
    ReadTransaction,
    /// The input is the number of keys that are listed with their values, page by page. Also: native, HTTP, command
    /// line.
    List,
    /// The input is the number of keys that are listed without their values. Also: command line.
    ListKeys,
    /// The input is the number of keys that one range returns.
    Range,
    /// The input is the number of keys that one range returns in descending order.
    DescendingRange,
    /// The input is the number of keys of which a range returns the ten newest.
    NewestKeys,
    /// The input is the number of keys that a range counts.
    Count,
    /// The input is the number of earlier changes that a new watch reads. Also: native, HTTP.
    Replay,
    /// The input is the number of keys in a backup. Also: command line.
    Backup,
    /// The input is the number of keys whose hash a node returns. Also: command line, whose `verify` also reads all data.
    Verify,
    /// The input is the number of keys at a follower that is killed and started again. The operation ends when that node has
    /// counted them. It needs at least 3 nodes.
    Restart,
    /// The input is the number of keys that are deleted by their prefix. Also: HTTP, command line.
    DeletePrefix,
    /// The input is the number of watchers of one key, each with its own connection to the node `client`. The operation is a
    /// put at the leader, and ends when every watcher has its event. Also: native, HTTP.
    Watch,
    /// The input is the number of watches that are created on one stream.
    CreateWatches,
    /// The input is the number of clients, which each grant a lease or open a session. Also: HTTP, command line.
    Grant,
    /// The input is the number of clients, which each renew their lease or session without a pause. Also: HTTP.
    Renew,
    /// The input is the number of clients, which each renew their lease or session five times per second. Also: HTTP.
    RenewPeriodically,
    /// The input is the number of leases that are renewed together on one stream.
    RenewAll,
    /// The input is the number of clients, which each ask for the time to live of a lease.
    TimeToLive,
    /// The input is the number of keys of a lease that is revoked.
    Revoke,
    /// The input is the number of clients, which each take and release the same lock. Also: command line.
    Lock,
    /// The input is the number of clients, which each campaign in the same election, and resign.
    Election,
    /// The input is the number of clients, which each ask for a node's status. Also: HTTP, command line.
    Status,
    /// The input is the number of clients, which each list the members. Also: HTTP, command line.
    Members,
}

/// What the input of a feature counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Input {
    Clients,
    Bytes,
    Operations,
    /// The keys are written once, and stay for the following cases.
    StoredKeys,
    /// The keys are the whole store, so the case needs a cluster of its own.
    AllKeys,
    /// The keys are written before each operation.
    NewKeys,
    Watches,
    Leases,
}

impl Input {
    pub(crate) fn noun(self) -> &'static str {
        match self {
            Input::Clients => "client",
            Input::Bytes => "byte",
            Input::Operations => "operation",
            Input::StoredKeys | Input::AllKeys | Input::NewKeys => "key",
            Input::Watches => "watcher",
            Input::Leases => "lease",
        }
    }

    /// Returns the largest input that both Quorate and etcd accept with their default limits.
    fn size_max(self) -> u64 {
        match self {
            Input::Clients => 1000,
            Input::Bytes => 1 << 20,
            Input::Operations => 128,
            Input::StoredKeys | Input::AllKeys | Input::NewKeys => 1_000_000,
            Input::Watches | Input::Leases => 10_000,
        }
    }
}

impl Feature {
    pub(crate) fn input(self) -> Input {
        use Feature::*;
        match self {
            Put | Get | Grant | Renew | RenewPeriodically | TimeToLive | Lock | Election | Status | Members => {
                Input::Clients
            }
            LargePut | LargeGet => Input::Bytes,
            WriteTransaction | ReadTransaction => Input::Operations,
            List | ListKeys | Range | DescendingRange | NewestKeys | Count | Replay => Input::StoredKeys,
            Backup | Verify | Restart => Input::AllKeys,
            DeletePrefix | Revoke => Input::NewKeys,
            Watch | CreateWatches => Input::Watches,
            RenewAll => Input::Leases,
        }
    }

    pub(super) fn is_offered_by(self, protocol: ClientApi) -> bool {
        use Feature::*;
        let is_native = matches!(
            self,
            Put | Get | LargePut | LargeGet | WriteTransaction | ReadTransaction | List | Replay | Watch
        );
        match protocol {
            ClientApi::Native => is_native,
            ClientApi::Http => {
                is_native || matches!(self, DeletePrefix | Grant | Renew | RenewPeriodically | Status | Members)
            }
            ClientApi::Etcd => true,
        }
    }

    pub(super) fn has_command(self) -> bool {
        use Feature::*;
        matches!(self, Put | Get | List | ListKeys | Backup | Verify | DeletePrefix | Grant | Lock | Status | Members)
    }
}

impl Case {
    /// Returns the size of the feature's input.
    pub(crate) fn input_size(&self) -> u64 {
        self.size.saturating_mul(self.scale)
    }

    pub(super) fn feature_rules(&self, subject: &Subject) -> Vec<(bool, &'static str)> {
        let Some(feature) = self.feature else {
            let is_plain = !self.command_line && (self.size, self.scale) == (1, 1);
            return vec![(is_plain, "set feature, or leave out command_line, size and scale")];
        };
        let is_offered =
            if self.command_line { feature.has_command() } else { feature.is_offered_by(subject.protocol_in(self)) };
        vec![
            (
                is_offered,
                "this interface, by default the native protocol, does not offer the feature; set protocol = \"etcd\" without command_line, or choose another interface from docs/reference/plans.md",
            ),
            (
                (self.ranges, self.kubernetes, self.storage, self.clients) == (None, None, None, None),
                "leave out ranges, kubernetes, storage and clients beside feature",
            ),
            (
                (1..=feature.input().size_max()).contains(&self.input_size()),
                "make size times scale at least 1, and at most 128 operations, 1000 clients, 10000 watchers or leases, \
                 1000000 keys or 1048576 bytes",
            ),
            (feature != Feature::Restart || self.nodes >= 3, "use at least 3 nodes for a restart"),
        ]
    }
}
