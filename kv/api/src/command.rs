//! The commands of the key-value store.
//!
//! [`Txn`] is the general form: it compares, then runs one of two lists of operations. The most frequent commands (put,
//! append and delete, with or without a condition) have short forms, which add only a few bytes to the key and the
//! value.
//!
//! A transaction in JSON, as `POST /v1/txn` takes it, with keys and values in base64:
//!
//! ```json
//! { "compare": [ { "key": "aw==", "version": 3, "relation": "=" } ],
//!   "then":    [ { "op": "put", "key": "aw==", "value": "dg==" } ],
//!   "else":    [ { "op": "get", "key": "aw==" } ] }
//! ```
//!
//! Unknown fields are rejected where a typo would change the meaning: without that, a misspelt `"els"` would silently
//! drop the alternative.

use std::net::{IpAddr, Ipv4Addr};

use consensus_api::Data;
use serde::{Deserialize, Serialize};

use crate::{Relation, SessionId, mvcc};

/// A command that the state machine executes atomically.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Sets the value of a key, creating the key if necessary.
    Put {
        /// The key to write. It must not be empty.
        key: Data,
        /// The new value.
        value: Data,
        /// The condition that must hold for the write to happen.
        expect: Expect,
    },
    /// Appends to a key's value, or creates the key.
    Append {
        /// The key to write. It must not be empty.
        key: Data,
        /// The bytes to append.
        suffix: Data,
        /// The condition that must hold for the write to happen.
        expect: Expect,
    },
    /// Deletes a key. Deleting a missing key changes nothing.
    Delete {
        /// The key to delete. It must not be empty.
        key: Data,
        /// The condition that must hold for the delete to happen.
        expect: Expect,
    },
    /// Runs a transaction.
    Txn(Txn),
    /// Sets the value of an ephemeral key: the key is deleted when the request's session ends, unless an ordinary write
    /// has made it permanent.
    PutEphemeral {
        /// The key to write. It must not be empty.
        key: Data,
        /// The new value.
        value: Data,
        /// The condition that must hold for the write to happen.
        expect: Expect,
    },
    /// Opens a session, which expires after `ttl_ms` without a request. Each copy of the command opens
    /// another session; if its reply is lost, that session expires unused.
    OpenSession {
        /// The requested time to live, in milliseconds.
        ttl_ms: u64,
        /// The address of the client, without its port. The node that receives the command sets it.
        client: IpAddr,
        /// The random half of the [`SessionId`]. The node that receives the command sets it.
        nonce: u64,
    },
    /// Renews an open session. It never opens a session, so a late copy does no harm.
    KeepAlive {
        /// The session to renew.
        session: SessionId,
        /// The new time to live in milliseconds, or `None` to keep the current value.
        ttl_ms: Option<u64>,
        /// Acknowledges replies as in [`SessionTag`](crate::SessionTag), so that an idle client can do so too.
        acked_below: u64,
    },
    /// Closes a session and deletes its ephemeral keys. Closing a session that is not open changes nothing.
    CloseSession {
        /// The session to close.
        session: SessionId,
    },
    /// Runs a multi-version command. Only nodes propose it, for clients of etcd's API and to delete a prefix.
    Mvcc(Box<mvcc::Command>),
}

impl From<mvcc::Command> for Command {
    fn from(command: mvcc::Command) -> Command {
        Command::Mvcc(Box::new(command))
    }
}

impl Command {
    /// Creates a [`Command::OpenSession`] as a client sends it, with placeholders for the address and the nonce.
    pub fn open_session(ttl_ms: u64) -> Command {
        Command::OpenSession { ttl_ms, client: IpAddr::V4(Ipv4Addr::UNSPECIFIED), nonce: 0 }
    }

    /// Returns whether the command may create a key.
    pub fn may_create_key(&self) -> bool {
        match self {
            Command::Put { .. } | Command::PutEphemeral { .. } | Command::Append { .. } => true,
            Command::Txn(txn) => txn.then.iter().chain(&txn.otherwise).any(|operation| {
                matches!(operation, Operation::Put { .. } | Operation::PutEphemeral { .. } | Operation::Append { .. })
            }),
            Command::Mvcc(command) => command.may_create_key(),
            _ => false,
        }
    }

    /// Returns whether the command is a transaction that compares or reads keys, and writes in neither branch.
    pub fn is_read_only(&self) -> bool {
        let Command::Txn(txn) = self else { return false };
        let mut operations = txn.then.iter().chain(&txn.otherwise);
        let is_empty = txn.compare.is_empty() && txn.then.is_empty() && txn.otherwise.is_empty();
        !is_empty && operations.all(|operation| matches!(operation, Operation::Get { .. } | Operation::Scan { .. }))
    }

    /// Returns whether the command may write an ephemeral key.
    pub fn is_ephemeral(&self) -> bool {
        match self {
            Command::PutEphemeral { .. } => true,
            Command::Txn(txn) => txn.is_ephemeral(),
            _ => false,
        }
    }
}

/// The condition on a put, an append or a delete outside a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expect {
    /// The command is unconditional.
    #[default]
    Any,
    /// The key must have this version, or not exist if it is zero. Versions repeat after a delete and a new put.
    Version(u64),
    /// The key must have last changed at this revision, or not exist if it is zero. Revisions never repeat.
    ModRevision(u64),
}

/// A transaction, which runs one list of operations if all comparisons hold, and another list if not. The operations
/// run in order, atomically and at one revision.
///
/// ```
/// use kv_api::{Compare, Operation, Txn};
///
/// // Take the name if it is free.
/// let txn = Txn::new().when(Compare::absent("name")).then(Operation::put("name", "mine")).otherwise(Operation::get("name"));
/// assert_eq!(txn.compare.len(), 1);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "TxnRequest"))]
pub struct Txn {
    /// The comparisons that must all hold. An empty list always holds.
    #[serde(default)]
    pub compare: Vec<Compare>,
    /// The operations to run if all comparisons hold. They must not write a key twice.
    #[serde(default)]
    pub then: Vec<Operation>,
    /// The operations to run if a comparison fails. They must not write a key twice.
    #[serde(default, rename = "else")]
    pub otherwise: Vec<Operation>,
}

/// Compares one property of a key with a constant: *property* `relation` *constant*. A missing key has the version 0,
/// the revisions 0, and no value.
///
/// In JSON the target is one field beside the key: `"version": 3`, `"create_revision": 3`, `"mod_revision": 3` or
/// `"value": "dg=="` (`null`: the key does not exist).
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(deny_unknown_fields))]
pub struct Compare {
    /// The key to examine. It must not be empty.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Key"))]
    pub key: Data,
    /// The property to compare, and the constant.
    #[cfg_attr(feature = "schema", schemars(flatten))]
    pub target: Target,
    /// The relation to test. It has no default, so that a misspelt field is an error.
    #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Relation"))]
    pub relation: Relation,
}

/// A property of a key, and the constant to compare with. A missing key has version and revisions zero.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum Target {
    /// Compares the number of writes since the key was created.
    Version(u64),
    /// Compares the revision at which the key was created.
    CreateRevision(u64),
    /// Compares the revision at which the key last changed.
    ModRevision(u64),
    /// Compares the value bytewise. A missing key has the value `None`, which sorts below all other values.
    #[cfg_attr(feature = "schema", schemars(with = "Option<crate::schema::Bytes>"))]
    Value(Option<Data>),
}

/// One step of a transaction. Later steps see the effects of earlier ones.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(tag = "op", rename_all = "snake_case", deny_unknown_fields)
)]
pub enum Operation {
    /// Reads a key.
    Get {
        /// The key to read. It must not be empty.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Key"))]
        key: Data,
    },
    /// Sets the value of a key, creating the key if necessary.
    Put {
        /// The key to write. It must not be empty.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Key"))]
        key: Data,
        /// The new value.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Bytes"))]
        value: Data,
    },
    /// Appends to a key's value, or creates the key.
    Append {
        /// The key to write. It must not be empty.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Key"))]
        key: Data,
        /// The bytes to append.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Bytes"))]
        suffix: Data,
    },
    /// Sets the value of an ephemeral key, which needs a session.
    ///
    /// See [`Command::PutEphemeral`].
    PutEphemeral {
        /// The key to write. It must not be empty.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Key"))]
        key: Data,
        /// The new value.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Bytes"))]
        value: Data,
    },
    /// Deletes a key, if it exists.
    Delete {
        /// The key to delete. It must not be empty.
        #[cfg_attr(feature = "schema", schemars(with = "crate::schema::Key"))]
        key: Data,
    },
    /// Reads a range of keys in order.
    Scan {
        /// The inclusive lower bound. If it is empty, the scan starts at the first key.
        #[cfg_attr(feature = "schema", schemars(default, with = "crate::schema::Bytes"))]
        start: Data,
        /// The exclusive upper bound, or `None` for no bound.
        #[cfg_attr(feature = "schema", schemars(with = "Option<crate::schema::Bytes>"))]
        end: Option<Data>,
        /// The maximum number of keys to return.
        limit: u32,
    },
}

impl Txn {
    /// Creates a transaction without comparisons or operations.
    pub fn new() -> Txn {
        Txn::default()
    }

    /// Adds a comparison.
    #[must_use]
    pub fn when(mut self, compare: Compare) -> Txn {
        self.compare.push(compare);
        self
    }

    /// Adds an operation to `then`.
    #[must_use]
    pub fn then(mut self, operation: Operation) -> Txn {
        self.then.push(operation);
        self
    }

    /// Adds an operation to `otherwise`.
    #[must_use]
    pub fn otherwise(mut self, operation: Operation) -> Txn {
        self.otherwise.push(operation);
        self
    }

    /// Returns whether the transaction may write an ephemeral key.
    pub fn is_ephemeral(&self) -> bool {
        let mut operations = self.then.iter().chain(&self.otherwise);
        operations.any(|operation| matches!(operation, Operation::PutEphemeral { .. }))
    }
}

impl Compare {
    /// Creates a comparison that holds if `key` does not exist.
    pub fn absent(key: impl Into<Data>) -> Compare {
        Compare::version(key, 0)
    }

    /// Creates a comparison that holds if `key` has this version. A missing key has version zero.
    pub fn version(key: impl Into<Data>, version: u64) -> Compare {
        Compare { key: key.into(), target: Target::Version(version), relation: Relation::Equal }
    }

    /// Creates a comparison that holds if `key` last changed at `revision`, which is zero for a missing key.
    pub fn mod_revision(key: impl Into<Data>, revision: u64) -> Compare {
        Compare { key: key.into(), target: Target::ModRevision(revision), relation: Relation::Equal }
    }

    /// Creates a comparison that holds if `key` exists and has this value.
    pub fn value(key: impl Into<Data>, value: impl Into<Data>) -> Compare {
        Compare { key: key.into(), target: Target::Value(Some(value.into())), relation: Relation::Equal }
    }
}

impl Operation {
    /// Creates an [`Operation::Get`].
    pub fn get(key: impl Into<Data>) -> Operation {
        Operation::Get { key: key.into() }
    }

    /// Creates an [`Operation::Put`].
    pub fn put(key: impl Into<Data>, value: impl Into<Data>) -> Operation {
        Operation::Put { key: key.into(), value: value.into() }
    }

    /// Creates an [`Operation::PutEphemeral`].
    pub fn put_ephemeral(key: impl Into<Data>, value: impl Into<Data>) -> Operation {
        Operation::PutEphemeral { key: key.into(), value: value.into() }
    }

    /// Creates an [`Operation::Append`].
    pub fn append(key: impl Into<Data>, suffix: impl Into<Data>) -> Operation {
        Operation::Append { key: key.into(), suffix: suffix.into() }
    }

    /// Creates an [`Operation::Delete`].
    pub fn delete(key: impl Into<Data>) -> Operation {
        Operation::Delete { key: key.into() }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use consensus_api::codec;
    use serde_json::{from_value, json, to_value};

    use super::*;
    use crate::{OperationResult, TxnReply};

    #[test]
    fn a_transaction_round_trips_through_json_and_the_codec() {
        let body = json!({
            "compare": [
                {"key": "aw==", "version": 3, "relation": "="},
                {"key": "aw==", "create_revision": 1, "relation": ">"},
                {"key": "aw==", "mod_revision": 9, "relation": "<"},
                {"key": "aw==", "value": "dg==", "relation": "!="},
                {"key": "aw==", "value": null, "relation": "="},
            ],
            "then": [
                {"op": "put", "key": "aw==", "value": "dg=="},
                {"op": "append", "key": "bA==", "suffix": "dg=="},
                {"op": "delete", "key": "bQ=="},
            ],
            "else": [{"op": "get", "key": "aw=="}, {"op": "scan", "start": "aw==", "limit": 5}],
        });
        let compare = |target, relation| Compare { key: "k".into(), target, relation };
        let txn = Txn {
            compare: vec![
                compare(Target::Version(3), Relation::Equal),
                compare(Target::CreateRevision(1), Relation::Greater),
                compare(Target::ModRevision(9), Relation::Less),
                compare(Target::Value(Some("v".into())), Relation::NotEqual),
                compare(Target::Value(None), Relation::Equal),
            ],
            then: vec![Operation::put("k", "v"), Operation::append("l", "v"), Operation::delete("m")],
            otherwise: vec![Operation::get("k"), Operation::Scan { start: "k".into(), end: None, limit: 5 }],
        };
        assert_eq!(from_value::<Txn>(body.clone()).unwrap(), txn);
        assert_eq!(to_value(&txn).unwrap(), body);
        assert_eq!(codec::decode::<Txn>(&codec::encode(&txn).unwrap()).unwrap(), txn);
    }

    #[test]
    fn relations_may_be_spelled_out() {
        let words = ["equal", "not_equal", "less", "greater"].map(|word| from_value::<Relation>(json!(word)).unwrap());
        assert_eq!(words, [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater]);
    }

    #[test]
    fn typos_that_would_change_the_meaning_are_rejected() {
        for typo in [
            json!({"els": []}),
            json!({"compare": [{"key": "aw==", "version": 3, "relaton": "<"}]}),
            json!({"compare": [{"key": "aw==", "relation": "<"}]}),
            json!({"then": [{"op": "put", "key": "aw==", "val": "dg=="}]}),
            json!({"then": [{"op": "get", "key": "aw==", "version": 3}]}),
            json!({"then": [{"op": "get", "key": "not base64!"}]}),
        ] {
            assert!(from_value::<Txn>(typo.clone()).is_err(), "{typo} was accepted");
        }
    }

    #[test]
    fn results_name_their_operation_and_encode_bytes_in_base64() {
        let item = json!({"key": "aw==", "value": "/wA=", "version": 1, "create_revision": 2, "mod_revision": 3});
        let body = json!({
            "succeeded": true,
            "revision": 4,
            "results": [
                {"op": "get", "item": null},
                {"op": "get", "item": item},
                {"op": "written", "version": 2},
                {"op": "scan", "items": [item], "more": false},
            ],
        });
        let reply: TxnReply = from_value(body.clone()).unwrap();
        let OperationResult::Got { item: Some(found) } = &reply.results[1] else { panic!("{reply:?}") };
        assert_eq!((&found.key[..], &found.item.value[..]), (&b"k"[..], &[0xff, 0][..]));
        assert_eq!(to_value(&reply).unwrap(), body);
    }

    #[test]
    fn decoding_a_small_message_uses_bounded_memory() {
        let txn = |operations| Txn { then: vec![Operation::get(""); operations], ..Txn::new() };
        let read = |txns: Vec<Txn>| codec::decode::<Vec<Txn>>(&codec::encode(&txns).unwrap());
        assert!(read(vec![txn(1000); 10]).is_ok());
        // Each transaction takes 128 KiB encoded, and 6 MiB in memory.
        assert!(read(vec![txn(65_536); 20]).is_err());
    }
}
