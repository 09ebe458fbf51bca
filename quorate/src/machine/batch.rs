//! Commands that share an entry, and their outcomes.
//!
//! From the second [format](super::format) on, the command of an [`Envelope`] is a batch. The batch has one number in its
//! node's session, which keeps all outcomes as one reply. A command with an idempotency key also has a session of its own.
//!
//! ```text
//!   batch      the keys' time to live u64 · terms · for each command: version u32 · key · command
//!   terms      from the third format on: keys_max u32 · the proposer's version u32 · checksum u64 · ages 2 × u64
//!   outcomes   for each command: kind u8 · reply              numbers are little endian, and bytes follow their length u32
//! ```
//!
//! The [codec](consensus_api::codec) would copy each command, and would limit the size of all replies together.

use bytes::{Buf, BufMut, Bytes, TryGetError};
use consensus_api::session::AgeBound;
use consensus_api::{Data, LogTime};

use super::envelope::{Envelope, Outcome, SessionId};
use super::format::Format;
use super::sessions::KEYS_MAX;

/// The bytes that a command adds to a batch, beyond its key and its encoding.
const COMMAND_HEADER_BYTES: usize = 12;

/// One command of an entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchedCommand<'a> {
    pub(crate) version: u32,
    /// The idempotency key, which is empty if there is none.
    pub(crate) key: &'a str,
    pub(crate) encoded: &'a [u8],
}

impl BatchedCommand<'_> {
    pub(crate) fn size_bytes(&self) -> usize {
        COMMAND_HEADER_BYTES + self.key.len() + self.encoded.len()
    }
}

/// What only the proposer of a batch knows. Every node takes it from the entry, and so decides alike.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terms {
    /// The number of idempotency keys at which a new key is refused; see [`sessions`](super::sessions).
    pub(crate) keys_max: u32,
    /// The version of the proposer's build, or zero if it is unknown.
    pub(crate) version: u32,
    /// The [checksum](super::Build::checksum) of the proposer's types and commands.
    pub(crate) checksum: u64,
    /// The ages of the sessions on the proposer's clock. Before the third format, a session expires by the log time alone.
    pub(crate) ages: Option<AgeBound>,
}

impl Default for Terms {
    /// Returns the terms of the formats that state none.
    fn default() -> Terms {
        Terms { keys_max: KEYS_MAX as u32, version: 0, checksum: 0, ages: None }
    }
}

impl Terms {
    fn get(from: &mut &[u8]) -> Result<Terms, TryGetError> {
        Ok(Terms {
            keys_max: from.try_get_u32_le()?,
            version: from.try_get_u32_le()?,
            checksum: from.try_get_u64_le()?,
            ages: Some(AgeBound {
                renewed_before: LogTime { millis: from.try_get_u64_le()? },
                horizon: LogTime { millis: from.try_get_u64_le()? },
            }),
        })
    }
}

/// The commands of an entry.
pub(crate) struct CommandBatch<'a> {
    pub(crate) format: Format,
    pub(crate) key_ttl_ms: u64,
    pub(crate) terms: Terms,
    pub(crate) commands: Vec<BatchedCommand<'a>>,
}

#[inline]
fn put_bytes(to: &mut Vec<u8>, bytes: &[u8]) {
    // Anything longer exceeds the codec's limit on the entry.
    to.put_u32_le(bytes.len().try_into().unwrap_or(u32::MAX));
    to.put_slice(bytes);
}

fn get_bytes<'a>(from: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = from.try_get_u32_le().ok()?;
    from.split_off(..length as usize)
}

impl CommandBatch<'_> {
    pub(crate) fn encode(&self) -> Data {
        let commands_bytes = self.commands.iter().map(BatchedCommand::size_bytes).sum::<usize>();
        let mut bytes = Vec::with_capacity(size_of::<u64>() + size_of::<Terms>() + commands_bytes);
        bytes.put_u64_le(self.key_ttl_ms);
        if self.format >= Format::Third {
            bytes.put_u32_le(self.terms.keys_max);
            bytes.put_u32_le(self.terms.version);
            bytes.put_u64_le(self.terms.checksum);
            let AgeBound { renewed_before, horizon } = self.terms.ages.unwrap_or_default();
            bytes.put_u64_le(renewed_before.millis);
            bytes.put_u64_le(horizon.millis);
        }
        for command in &self.commands {
            bytes.put_u32_le(command.version);
            put_bytes(&mut bytes, command.key.as_bytes());
            put_bytes(&mut bytes, command.encoded);
        }
        bytes.into()
    }

    /// Returns the commands of an envelope in any format, or `None` if it is invalid.
    pub(crate) fn of(envelope: &Envelope) -> Option<CommandBatch<'_>> {
        let mut rest = &envelope.command.0[..];
        let format = Format::of(envelope.version);
        if format == Format::First {
            let commands = vec![BatchedCommand { version: envelope.version, key: "", encoded: rest }];
            return Some(CommandBatch { format, key_ttl_ms: 0, terms: Terms::default(), commands });
        }
        let (key_ttl_ms, mut commands) = (rest.try_get_u64_le().ok()?, Vec::new());
        let terms = if format >= Format::Third { Terms::get(&mut rest).ok()? } else { Terms::default() };
        while !rest.is_empty() {
            let (version, key) = (rest.try_get_u32_le().ok()?, get_bytes(&mut rest)?);
            let key = if key.is_empty() { "" } else { str::from_utf8(key).ok()? };
            commands.push(BatchedCommand { version, key, encoded: get_bytes(&mut rest)? });
        }
        matches!(envelope.session, SessionId::Process(_)).then_some(CommandBatch {
            format,
            key_ttl_ms,
            terms,
            commands,
        })
    }
}

const EXECUTED: u8 = 0;
const REPEATED: u8 = 1;
const EXPIRED: u8 = 2;
const FULL: u8 = 3;
const INVALID: u8 = 4;

/// Appends the outcome of a command that was just executed. No encoded reply is empty, so that stands for a lost reply.
#[inline]
pub(super) fn put_executed(to: &mut Vec<u8>, reply: Option<&[u8]>) {
    to.push(EXECUTED);
    put_bytes(to, reply.unwrap_or_default());
}

impl Outcome {
    fn parts(&self) -> (u8, &[u8]) {
        let (kind, reply) = match self {
            Outcome::Executed(reply) => (EXECUTED, reply),
            Outcome::Repeated(reply) => (REPEATED, reply),
            Outcome::Expired => (EXPIRED, &None),
            Outcome::Full => (FULL, &None),
            Outcome::Invalid => (INVALID, &None),
        };
        (kind, reply.as_ref().map_or(&[], |reply| &reply.0))
    }

    fn from_parts(kind: u8, reply: Bytes) -> Outcome {
        let reply = (!reply.is_empty()).then_some(Data(reply));
        match kind {
            EXECUTED => Outcome::Executed(reply),
            REPEATED => Outcome::Repeated(reply),
            EXPIRED => Outcome::Expired,
            FULL => Outcome::Full,
            _ => Outcome::Invalid,
        }
    }

    /// Encodes the reply to a whole entry, which never leaves the node.
    pub(super) fn encode(&self) -> Bytes {
        let (kind, reply) = self.parts();
        [&[kind], reply].concat().into()
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Outcome {
        Outcome::from_parts(bytes.try_get_u8().unwrap_or(INVALID), bytes)
    }

    /// Appends the outcome of one command of a batch.
    pub(super) fn put(&self, to: &mut Vec<u8>) {
        let (kind, reply) = self.parts();
        to.push(kind);
        put_bytes(to, reply);
    }

    /// Returns the outcomes in the reply to a batch.
    pub(crate) fn all_in(reply: &Bytes) -> impl Iterator<Item = Outcome> {
        let mut rest = &reply[..];
        std::iter::from_fn(move || {
            Some(Outcome::from_parts(rest.try_get_u8().ok()?, reply.slice_ref(get_bytes(&mut rest)?)))
        })
    }
}
