//! The types whose JSON has another shape than their binary encoding.
//!
//! JSON names an operation in a field, merges objects and omits absent values. The binary codec can read none of these
//! forms. So each type here has two forms, and the serializer's `is_human_readable` selects the form. The compiler
//! checks that the lists of fields match the types. The `schemars` attributes of each type repeat its JSON attributes.

use consensus_api::Data;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{ImportedLease, Item, Relation, ScanItem, SessionId, Target};

/// Implements `Serialize` and `Deserialize`. The attributes in the definition apply only to JSON.
macro_rules! two_forms {
    ($(#[$json:meta])* struct $name:ident as $path:literal { $($(#[$field_json:meta])* $field:ident: $type:ty,)* }) => {
        two_forms!($name, $path, [$(#[$json])* struct $name { $($(#[$field_json])* $field: $type,)* }], [
            struct Binary { $($field: $type,)* }
        ]);
    };
    ($(#[$json:meta])* enum $name:ident as $path:literal {
        $($(#[$variant_json:meta])* $variant:ident $({ $($(#[$field_json:meta])* $field:ident: $type:ty),* $(,)? })?,)*
    }) => {
        two_forms!($name, $path, [
            $(#[$json])* enum $name { $($(#[$variant_json])* $variant $({ $($(#[$field_json])* $field: $type,)* })?,)* }
        ], [enum Binary { $($variant $({ $($field: $type,)* })?,)* }]);
    };
    ($name:ident, $path:literal, [$($json:tt)*], [$($binary:tt)*]) => {
        const _: () = {
            #[derive(Serialize, Deserialize)]
            #[serde(remote = $path)]
            $($json)*

            #[derive(Serialize, Deserialize)]
            #[serde(remote = $path)]
            $($binary)*

            impl Serialize for crate::$name {
                fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                    if to.is_human_readable() { $name::serialize(self, to) } else { Binary::serialize(self, to) }
                }
            }

            impl<'de> Deserialize<'de> for crate::$name {
                fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                    if from.is_human_readable() { $name::deserialize(from) } else { Binary::deserialize(from) }
                }
            }
        };
    };
}

two_forms! {
    struct Item as "crate::Item" {
        value: Data,
        version: u64,
        create_revision: u64,
        mod_revision: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        session: Option<SessionId>,
    }
}

two_forms! {
    struct ScanItem as "crate::ScanItem" {
        key: Data,
        #[serde(flatten)]
        item: Item,
    }
}

two_forms! {
    #[serde(deny_unknown_fields)]
    struct Compare as "crate::Compare" {
        key: Data,
        #[serde(flatten)]
        target: Target,
        relation: Relation,
    }
}

two_forms! {
    #[serde(tag = "op", rename_all = "snake_case", deny_unknown_fields)]
    enum Operation as "crate::Operation" {
        Get { key: Data },
        Put { key: Data, value: Data },
        Append { key: Data, suffix: Data },
        PutEphemeral { key: Data, value: Data },
        Delete { key: Data },
        Scan {
            #[serde(default)]
            start: Data,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            end: Option<Data>,
            limit: u32,
        },
    }
}

two_forms! {
    #[serde(tag = "op", rename_all = "snake_case")]
    enum OperationResult as "crate::OperationResult" {
        #[serde(rename = "get")]
        Got { item: Option<ScanItem> },
        Written { version: u64 },
        Deleted { deleted: bool },
        #[serde(rename = "scan")]
        Scanned { items: Vec<ScanItem>, more: bool },
    }
}

two_forms! {
    #[serde(tag = "action", rename_all = "snake_case", deny_unknown_fields)]
    enum ImportStep as "crate::ImportStep" {
        Begin,
        Add { offset: u64, items: Vec<ScanItem> },
        Finish { keys: u64, revision: u64, leases: Vec<ImportedLease> },
        Cancel,
    }
}

impl Serialize for SessionId {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() { to.collect_str(self) } else { self.0.serialize(to) }
    }
}

impl<'de> Deserialize<'de> for SessionId {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<SessionId, D::Error> {
        if from.is_human_readable() {
            return String::deserialize(from)?.parse().map_err(Error::custom);
        }
        u128::deserialize(from).map(SessionId)
    }
}
