//! The JSON schemas of the HTTP API, from which `make reference` writes the OpenAPI document.
//!
//! The bodies derive their schemas, and the first paragraph of each doc comment becomes the description. The types in
//! this module only describe strings whose Rust types do not state their format.

use schemars::{JsonSchema, SchemaGenerator};

use crate::protocol::*;
use crate::{
    Deleted, DeletedPage, ImportReply, ImportRequest, NAME_BYTES_MAX, ScanPage, SessionPage, Txn, TxnReply, Written,
};

macro_rules! define {
    ($generator:ident: $($body:ty),+ $(,)?) => { $($generator.subschema_for::<$body>();)+ };
}

/// Adds the bodies of all requests to the generator's definitions.
pub fn define_requests(generator: &mut SchemaGenerator) {
    define!(generator: Txn, SessionRequest, AuthRequest, MemberRequest, SwitchRequest, ImportRequest);
}

/// Adds the bodies of all responses, and the events of a watch, to the generator's definitions.
pub fn define_responses(generator: &mut SchemaGenerator) {
    define!(generator: ErrorReply, Written, Deleted, ScanPage, TxnReply, SessionReply, SessionPage, SessionEndReply);
    define!(generator: DeletedPage, PutData, DeleteData, ProgressData, CompactedData, EndedData);
    define!(generator: AuthChangeReply, AuthReply, UsersReply, MembersReply, MemberAddedReply, EngineReply, SwitchReply);
    define!(generator: StatusReply, Overview, ReadyReply, CampaignReply, TransferReply, ImportReply, SnapshotReply);
    define!(generator: CompactReply, DefragmentReply, VerifyReply, DigestReply);
}

/// Marks a field of a response that the nodes of other builds may omit.
pub(crate) fn is_optional<T>(_: &T) -> bool {
    true
}

/// Bytes in base64, as a node sends them.
#[derive(JsonSchema)]
#[schemars(inline, extend("contentEncoding" = "base64"))]
pub struct Base64(pub String);

/// Bytes in canonical base64 with padding (RFC 4648).
#[derive(JsonSchema)]
pub struct Bytes(
    #[schemars(pattern(
        "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{4}|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=|[A-Za-z0-9+/][AQgw]==)?$"
    ))]
    pub String,
);

/// A key: 1 to 4,096 bytes in canonical base64 with padding.
#[derive(JsonSchema)]
pub struct Key(
    #[schemars(pattern(
        "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{4}|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=|[A-Za-z0-9+/][AQgw]==)$"
    ))]
    pub String,
);

/// A prefix, a key, or a bound of a range: up to 255 bytes in base64. The empty prefix covers all keys.
#[derive(JsonSchema)]
pub struct RoleKey(
    #[schemars(length(max = 340))]
    #[schemars(pattern("^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$"))]
    pub String,
);

/// A range of keys on which a role is granted.
#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct RoleRange {
    /// The inclusive lower bound.
    pub start: RoleKey,
    /// The exclusive upper bound. Without it, the range has all keys from `start` on.
    pub end: Option<RoleKey>,
}

/// The relation that a comparison tests.
#[derive(JsonSchema)]
#[schemars(inline, extend("enum" = ["=", "!=", "<", ">", "equal", "not_equal", "less", "greater"]))]
pub struct Relation(pub String);

/// The id of a session, a cluster, a data directory or a snapshot.
#[derive(JsonSchema)]
#[schemars(inline)]
pub struct Id(#[schemars(pattern("^[0-9a-fA-F]{32}$"))] pub String);

/// The id of a data directory in a request. It may lack its leading zeros, and is not zero.
#[derive(JsonSchema)]
#[schemars(inline, extend("not" = {"type": "string", "pattern": "^0+$"}))]
pub struct StoreId(#[schemars(pattern("^[0-9a-fA-F]{1,32}$"))] pub String);

/// The outline of a member's `host:port`.
#[derive(JsonSchema)]
#[schemars(inline)]
pub struct PeerAddress(#[schemars(pattern("^.+:[0-9]+$"), length(max = 300))] pub String);

/// The name of an engine of `kv-service`.
#[derive(JsonSchema)]
#[schemars(inline, extend("enum" = ["raft", "paxos", "quepaxa"]))]
pub struct BuiltInEngine(pub String);

/// A term such as `3`, or a ballot such as `3.1`. After a switch of the engine, the era comes first: `e2:3.1`.
#[derive(JsonSchema)]
pub struct BallotLabel(pub String);

/// The name of a user or a named role: 1 to 255 bytes of UTF-8.
#[derive(JsonSchema)]
pub struct Name(#[schemars(length(min = 1, max = NAME_BYTES_MAX))] pub String);

/// A password, in plain text.
#[derive(JsonSchema)]
#[schemars(inline)]
pub struct Password(#[schemars(length(min = 8, max = 256))] pub String);

/// The label of a token: 1 to 56 lower-case letters, digits and hyphens.
#[derive(JsonSchema)]
pub struct TokenLabel(#[schemars(pattern("^[a-z0-9-]{1,56}$"))] pub String);
