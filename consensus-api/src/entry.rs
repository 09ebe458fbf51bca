//! Entries of the log.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use base64::{Engine as _, display::Base64Display, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::ids::{Ballot, EngineName, LogIndex, RequestId};
use crate::membership::{Epoch, Membership};
use crate::time::LogTime;

/// One entry of the log. Entries are reference-counted, because the entry cache, a write to the log and several
/// messages share them.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// The entry's position in the log, from 1.
    pub index: LogIndex,
    /// The ballot under which this node accepted the entry. In Paxos, two nodes may hold the same chosen value under
    /// different ballots.
    pub ballot: Ballot,
    /// The leader's timestamp. It never decreases along a Raft log. A Paxos leader may adopt an older value with a
    /// later timestamp for the preceding slot, so a state machine must take the running maximum.
    pub log_time: LogTime,
    /// The content of the entry.
    pub payload: Payload,
}

/// A reference-counted entry, which is cheap to clone.
pub type SharedEntry = Arc<Entry>;

/// Returns the total [size](Entry::size_bytes) of the entries, as counted against byte limits.
pub fn total_size_bytes(entries: &[SharedEntry]) -> usize {
    entries.iter().map(|entry| entry.size_bytes()).sum()
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Payload {
    /// Does nothing: a new Raft leader's first entry, a hole that a new Paxos leader filled, or a slot before a Paxos
    /// membership change takes effect.
    Noop,
    /// A command for the state machine that is appended only once.
    Command {
        /// The client's request. A proposal completes when an entry with its id is applied, not when some index is
        /// reached.
        id: RequestId,
        /// The command, which only the state machine interprets.
        data: Data,
    },
    /// Changes the members. The protocol decides at which index the change takes effect.
    Membership {
        /// The request that asked for the change.
        id: RequestId,
        /// The new configuration.
        membership: Arc<Membership>,
    },
    /// Advances the log time while the state machine asks for that and no client writes.
    Tick,
    /// Ends an era: the era's later entries are void, and `engine` continues with the same members. If the members have
    /// changed since `membership`, the StopSign itself is void.
    StopSign {
        /// The request that asked for the switch.
        id: RequestId,
        /// The engine for the next era.
        engine: EngineName,
        /// The configuration at the time of the proposal.
        membership: Arc<Membership>,
        /// The [position](crate::Era::position) of `engine` among the cluster's engines.
        position: u8,
    },
    /// A client's command, which its origin may propose several times. Only its first copy takes effect
    /// ([`crate::DuplicateFilter`]).
    Hedged {
        /// The client's request.
        id: RequestId,
        /// The command, which only the state machine interprets.
        data: Data,
        /// The number by which copies are recognised.
        serial: Serial,
    },
    /// Names the leader of the following slots, in a protocol that agrees on its leader through the log.
    Leader(Epoch),
}

/// The position of a [hedged](Payload::Hedged) command among the commands of its process. The numbers may start again
/// in a new era.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Serial {
    /// The number of the command. The numbers are consecutive.
    pub number: u64,
    /// The process knows all its commands with lower numbers to be committed, or has given them up.
    pub pending_from: u64,
    /// An index that was committed before the command was created, so that every copy has a higher index. It must be
    /// the same in all copies.
    pub after: LogIndex,
}

impl Payload {
    /// Returns the request that completes when this entry is applied, if any. Returns `None` for a joint configuration,
    /// because the entry that leaves the joint configuration has the same id.
    pub fn request_id(&self) -> Option<RequestId> {
        match self {
            Payload::Membership { membership, .. } if membership.is_joint() => None,
            Payload::Command { id, .. }
            | Payload::Hedged { id, .. }
            | Payload::Membership { id, .. }
            | Payload::StopSign { id, .. } => Some(*id),
            Payload::Noop | Payload::Tick | Payload::Leader(_) => None,
        }
    }

    /// Returns the size in bytes: exact for commands, approximate for memberships.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        match self {
            Payload::Command { data, .. } | Payload::Hedged { data, .. } => data.0.len(),
            Payload::Membership { membership, .. } | Payload::StopSign { membership, .. } => membership.size_bytes(),
            Payload::Noop | Payload::Tick | Payload::Leader(_) => 0,
        }
    }

    /// Returns the command for the state machine, whether or not it is hedged.
    #[inline]
    pub fn command(&self) -> Option<&Data> {
        match self {
            Payload::Command { data, .. } | Payload::Hedged { data, .. } => Some(data),
            _ => None,
        }
    }
}

impl Entry {
    /// The [size](Self::size_bytes) of an entry without data.
    pub const FLAT_BYTES: usize = 64;

    /// Returns the size that counts against every byte limit: the payload plus a flat 64 bytes for the rest.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        Entry::FLAT_BYTES + self.payload_bytes()
    }

    /// Returns the [size of the payload](Payload::size_bytes).
    #[inline]
    pub fn payload_bytes(&self) -> usize {
        self.payload.size_bytes()
    }

    /// Returns the same value under another ballot, for a new Paxos leader to propose again.
    pub fn with_ballot(&self, ballot: Ballot) -> Entry {
        Entry { ballot, ..self.clone() }
    }
}

/// Reference-counted bytes, which JSON represents as a base64 string.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Data(pub Bytes);

impl<T: Into<Bytes>> From<T> for Data {
    fn from(bytes: T) -> Data {
        Data(bytes.into())
    }
}

impl Deref for Data {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Serialize for Data {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return serializer.collect_str(&Base64Display::new(&self.0, &STANDARD));
        }
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Data {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Data, D::Error> {
        if deserializer.is_human_readable() {
            return deserializer.deserialize_str(DataVisitor);
        }
        deserializer.deserialize_bytes(DataVisitor)
    }
}

struct DataVisitor;

impl Visitor<'_> for DataVisitor {
    type Value = Data;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Data, E> {
        let bytes = STANDARD.decode(text);
        bytes.map(Data::from).map_err(|error| E::custom(format!("\"{text}\" is not valid base64: {error}")))
    }

    #[inline]
    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Data, E> {
        Ok(Data(crate::codec::share_or_copy(bytes)))
    }
}
