//! The reasons why a state machine with typed commands cannot start or continue.

use consensus_api::codec::CodecError;
use consensus_api::{LogIndex, REPLACE_NODE, StoreError};

use super::BoxError;

/// The reason why a state machine cannot start or continue. None of these errors marks or changes the stored data.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MachineError {
    /// The next command, or the stored state, needs a later version. The node has halted before it.
    #[error(
        "entry {index} needs version {required} of the state machine, but this build has version {supported}; upgrade \
         this node, and start it again"
    )]
    TooNew {
        /// The index of the command, or the last index that the stored state covers.
        index: LogIndex,
        /// The version that is needed.
        required: u32,
        /// The version of this build.
        supported: u32,
    },
    /// The next command is not a value of this build's `Command`. The node has halted before it.
    #[error(
        "cannot decode the command in entry {index}: {source}; start this node with a build that knows the command"
    )]
    UnknownCommand {
        /// The index of the command.
        index: LogIndex,
        /// The error of the decoder.
        source: BoxError,
    },
    /// `apply` has panicked.
    #[error("`apply` panicked at entry {index}: {message}; fix it so that it replies, and start the node again")]
    Panicked {
        /// The index of the command.
        index: LogIndex,
        /// The message of the panic.
        message: String,
    },
    /// The state cannot be encoded or hashed.
    #[error("cannot encode or hash the state: {0}; fix its encoding, and start the node again")]
    Save(#[source] BoxError),
    /// [`Snapshot::restore`](super::Snapshot::restore) has failed.
    #[error("cannot restore the state from a snapshot: {0}; run a build that reads the snapshots of all nodes")]
    Restore(#[source] BoxError),
    /// A value of [`Records`](super::Records) cannot be encoded, or is not of the requested type.
    #[error("invalid value for the key \"{}\": {source}; use one type for each key, which decodes what it encodes", .key.escape_ascii())]
    InvalidRecord {
        /// The key of the record.
        key: Vec<u8>,
        /// The error of the encoder or the decoder.
        source: BoxError,
    },
    /// Another kind of state machine has written the store.
    #[error("the store belongs to a state machine {kind}; start that kind of state machine, or use another store")]
    OtherKind {
        /// Where that state machine keeps its state, such as "in memory".
        kind: &'static str,
    },
    /// The tables were lost before the first snapshot, and the program has passed another initial state than at first.
    #[error(
        "this node must rebuild its state from the log, but has got another initial state than its cluster began with; \
         pass that state, or {}",
        REPLACE_NODE
    )]
    OtherInitialState,
    /// A type differs from that of another build with the same version, or the state is restored with another
    /// fingerprint. The two builds would reach different states.
    #[error(
        "{what} differs between this build and another build of this cluster, although both have version {version}; \
         raise `VERSION`, or start the other build"
    )]
    VersionNotRaised {
        /// A description of the type, or the name of a record's type.
        what: &'static str,
        /// The version of both builds.
        version: u32,
    },
    /// The next entry comes from a build with the same version, but with other types. The node has halted before it.
    #[error(
        "entry {index} comes from a build with other types than this build, although both have version {version}; raise \
         `VERSION` in the later build, and start every node with it"
    )]
    OtherTypes {
        /// The index of the entry.
        index: LogIndex,
        /// The version of both builds.
        version: u32,
    },
    /// The program's [`Database`](super::Database) has failed.
    #[error("the program's database has failed: {0}; fix the cause, and start the node again")]
    Database(#[source] BoxError),
    /// The program's database lacks commits that it has reported as durable, or that a snapshot should hold.
    #[error("the program's database was lost or lacks entry {index}; put it back, or {}", REPLACE_NODE)]
    DatabaseBehind {
        /// The index that the database must have reached.
        index: LogIndex,
    },
    /// The store has failed to read or write the tables, or `apply` has returned an error.
    #[error(transparent)]
    Tables(#[from] StoreError),
    /// A record of the library cannot be encoded or decoded.
    #[error("the applied state is invalid: {0}; check that this program has written the data directory")]
    AppliedState(#[from] CodecError),
    /// A part of the saved state is missing from the tables.
    #[error("chunk {chunk} of the saved state is missing; {}", REPLACE_NODE)]
    MissingChunk {
        /// The number of the missing chunk, from zero.
        chunk: u64,
    },
}

impl From<MachineError> for StoreError {
    fn from(error: MachineError) -> StoreError {
        match error {
            MachineError::Tables(error) => error,
            error => StoreError::fatal(error),
        }
    }
}
