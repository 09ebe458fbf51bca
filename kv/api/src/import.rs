//! The steps of an import, which fills an empty cluster with keys that keep their versions and revisions.
//!
//! ```text
//!   Begin ─▶ Add ─▶ Add ─▶ … ─▶ Finish      all keys and leases become visible at once
//!              └─ Cancel, another Begin, or a client's write: the added keys are discarded
//! ```
//!
//! Until the import is finished, the cluster is empty for all clients. A repeated step changes nothing.

use serde::{Deserialize, Serialize};

use crate::mvcc::{LeaseId, Rejection};
use crate::{Item, KvLimits, Quantity, ScanItem};

/// The maximum number of items in one [`ImportStep::Add`].
pub const IMPORT_ITEMS_MAX: usize = 4096;
/// The maximum imported version or revision. Later writes then cannot overflow the signed numbers of etcd's API.
const NUMBER_MAX: u64 = 1 << 62;
/// The maximum number of key bytes that an error quotes.
const QUOTED_BYTES_MAX: usize = 128;

/// A step of an import, and the body of `POST /v1/import`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ImportRequest {
    /// A random number that all steps of one import share.
    pub id: u64,
    /// The step to execute.
    pub step: ImportStep,
}

/// What a request of an import does.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(tag = "action", rename_all = "snake_case", deny_unknown_fields)
)]
pub enum ImportStep {
    /// Begins the import, and discards any other unfinished import. The cluster must have no keys and no leases.
    // serde ignores unknown fields beside a variant without fields.
    #[cfg_attr(feature = "schema", schemars(extend("additionalProperties" = true)))]
    Begin,
    /// Adds keys, which stay invisible.
    Add {
        /// The number of keys that the earlier steps have added.
        offset: u64,
        /// The items, whose keys ascend across all steps. A `session` must stand for a lease.
        ///
        /// See [`LeaseId::as_owner`].
        #[cfg_attr(feature = "schema", schemars(length(min = 1, max = IMPORT_ITEMS_MAX)))]
        items: Vec<ScanItem>,
    },
    /// Makes all added keys visible, and grants the leases.
    Finish {
        /// The number of keys that the earlier steps have added.
        keys: u64,
        /// The minimum revision of the store afterwards. All revisions before the store's revision count as compacted.
        revision: u64,
        /// The leases, including every lease that an item names.
        leases: Vec<ImportedLease>,
    },
    /// Discards the added keys, unless the import is finished.
    #[cfg_attr(feature = "schema", schemars(extend("additionalProperties" = true)))]
    Cancel,
}

/// A lease as the source of an import has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ImportedLease {
    /// The id of the lease, which is not zero.
    pub id: i64,
    /// The granted time to live, in seconds. It applies from the first renewal on.
    pub ttl_s: u64,
    /// The time until the lease expires, in seconds. It is clamped to between 1 and the time to live.
    pub remaining_s: u64,
}

/// The state of an import after a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ImportReply {
    /// The number of keys that were added.
    pub keys: u64,
    /// The revision at which the keys became visible, or `None` if the import is not finished.
    pub revision: Option<u64>,
}

/// The reason why a step of an import was rejected. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ImportError {
    /// The cluster has keys or leases.
    #[error("the cluster has keys or leases; import into an empty cluster, and start its clients afterwards")]
    NotEmpty,
    /// The import was discarded, or has never begun.
    #[error(
        "the import was discarded, because a client has written a key or another import has begun; stop that program, \
         and import again"
    )]
    Discarded,
    /// A key or a value exceeds its limit.
    #[error(
        "cannot import the key \"{key}\": the {what} is {found}, over the limit of {limit}; shorten or delete it in \
         the source"
    )]
    TooLarge {
        /// The beginning of the key, with ASCII escapes.
        key: String,
        /// The quantity that is too large.
        what: Quantity,
        /// The actual size, in bytes.
        found: u64,
        /// The maximum size, in bytes.
        limit: u64,
    },
    /// A lease is missing, is listed twice, or exceeds a limit.
    #[error("cannot import the lease {id:016x}: {rejection}")]
    Lease {
        /// The id of the lease.
        id: i64,
        /// What a client would get for such a lease.
        rejection: Rejection,
    },
    /// The step breaks a rule of [`ImportStep`]. The text says which.
    #[error("cannot import this step: {0}; correct the step")]
    Invalid(String),
}

impl ImportStep {
    /// Checks the rules that do not depend on the store's state.
    ///
    /// # Errors
    /// [`ImportError::TooLarge`] for a size over these limits or [`KvLimits::APPLIED`], and otherwise
    /// [`ImportError::Invalid`].
    pub fn check(&self, limits: &KvLimits) -> Result<(), ImportError> {
        match self {
            ImportStep::Add { items, .. } if !(1..=IMPORT_ITEMS_MAX).contains(&items.len()) => {
                Err(ImportError::Invalid(format!("it has {} items instead of 1 to {IMPORT_ITEMS_MAX}", items.len())))
            }
            ImportStep::Add { items, .. } => items.iter().try_for_each(|item| check_item(item, limits)),
            ImportStep::Finish { revision, .. } if *revision > NUMBER_MAX => {
                Err(ImportError::Invalid(format!("the revision {revision} is over the limit of {NUMBER_MAX}")))
            }
            ImportStep::Begin | ImportStep::Finish { .. } | ImportStep::Cancel => Ok(()),
        }
    }
}

fn check_item(ScanItem { key, item }: &ScanItem, limits: &KvLimits) -> Result<(), ImportError> {
    let quoted = || key[..key.len().min(QUOTED_BYTES_MAX)].escape_ascii().to_string();
    let KvLimits { key_bytes_max, value_bytes_max, .. } = limits.within_applied();
    for (what, found, limit) in
        [(Quantity::KeyBytes, key.len(), key_bytes_max), (Quantity::ValueBytes, item.value.len(), value_bytes_max)]
    {
        if found > limit {
            return Err(ImportError::TooLarge { key: quoted(), what, found: found as u64, limit: limit as u64 });
        }
    }
    let Item { version, create_revision, mod_revision, session, .. } = *item;
    let fault = if key.is_empty() {
        "is empty"
    } else if ![version, create_revision, mod_revision].iter().all(|number| (1..=NUMBER_MAX).contains(number)) {
        "has a version or a revision outside of 1 to 2^62"
    } else if create_revision > mod_revision {
        "was created after its last change"
    } else if session.is_some_and(|owner| LeaseId::of_owner(owner).is_none()) {
        "belongs to a session instead of a lease"
    } else {
        return Ok(());
    };
    Err(ImportError::Invalid(format!("the key \"{}\" {fault}", quoted())))
}
