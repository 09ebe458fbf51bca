//! Encodes a program's commands, replies, records and states, so that they are decoded as the same values.
//!
//! Both formats name fields and variants. The library's own [codec](consensus_api::codec) numbers them instead. With
//! it, a build that inserts a variant would execute the older commands in its log as different commands.
//!
//! Old logs and tables hold MessagePack, which has a single nil for `None`, `Some(None)` and `()`. New values have
//! [their own tags](tag), which keep every value of serde's data model. A type may still fail to read what it writes, for
//! example an `untagged` enum whose variants overlap. So a value of a program's type is decoded and compared before it is used.

mod decoder;
mod encoder;
mod tag;
#[cfg(test)]
pub(super) mod tests;

use std::io::{BufRead, BufReader, BufWriter, Read, Write};

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use super::BoxError;
use super::fingerprint::exact_hash;
use super::format::Format;

/// The decoders are recursive, and a command may come from anybody.
const COMMAND_DEPTH_MAX: usize = 128;
const FIRST_CAPACITY_BYTES: usize = 32;

fn is_message_pack(bytes: &[u8]) -> bool {
    bytes.first() != Some(&tag::BEGIN)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, BoxError> {
    if is_message_pack(bytes) { Ok(rmp_serde::from_slice(bytes)?) } else { Ok(decoder::read(bytes)?) }
}

/// Encodes a value. Fails unless it is decoded unchanged.
pub(crate) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>, BoxError> {
    let mut bytes = Vec::with_capacity(FIRST_CAPACITY_BYTES);
    encode_into(value, &mut bytes).map(|()| bytes)
}

/// Works like [`encode`], and reuses the memory of `to`, whose content it replaces.
pub(super) fn encode_into<T: Serialize + DeserializeOwned>(value: &T, to: &mut Vec<u8>) -> Result<(), BoxError> {
    encode_within(value, tag::DEPTH_MAX, to).map(drop)
}

/// Works like [`encode`], with a lower limit on the depth. Also returns the exact hash of the command.
pub(crate) fn encode_command<T: Serialize + DeserializeOwned>(value: &T) -> Result<(Vec<u8>, u64), BoxError> {
    let mut bytes = Vec::with_capacity(FIRST_CAPACITY_BYTES);
    encode_within(value, COMMAND_DEPTH_MAX, &mut bytes).map(|hash| (bytes, hash))
}

/// Works like [`encode`]. But the record of an entry in the first format loses what MessagePack loses, since later
/// commands must read the same value in every replay.
pub(super) fn encode_record<T: Serialize + DeserializeOwned>(value: &T, format: Format) -> Result<Vec<u8>, BoxError> {
    if format == Format::First
        && let Ok(bytes) = to_message_pack(value)
    {
        return Ok(bytes);
    }
    encode(value)
}

fn encode_within<T: Serialize + DeserializeOwned>(
    value: &T,
    depth_max: usize,
    to: &mut Vec<u8>,
) -> Result<u64, BoxError> {
    to.clear();
    encoder::write(value, &mut *to, depth_max)?;
    let hash = exact_hash(value)?;
    if !is_plain::<T>() {
        compare(hash, decoder::read::<T>(&to[..]).map_err(Into::into))?;
    }
    Ok(hash)
}

/// Returns whether all values of a type are known to be decoded unchanged. The name of a program's type has a path.
#[inline]
fn is_plain<T>() -> bool {
    matches!(std::any::type_name::<T>(), "()" | "bool" | "u32" | "u64" | "i32" | "i64" | "alloc::string::String")
}

fn to_message_pack<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>, BoxError> {
    let bytes = rmp_serde::to_vec_named(value)?;
    let mut shallow = rmp_serde::Deserializer::from_read_ref(&bytes);
    shallow.set_max_depth(tag::DEPTH_MAX + 1);
    IgnoredAny::deserialize(&mut shallow)?;
    decode::<T>(&bytes).map(|_| bytes)
}

fn compare<T: Serialize>(hash: u64, decoded: Result<T, BoxError>) -> Result<(), BoxError> {
    let decoded = decoded.map_err(|error| format!("its encoding cannot be decoded ({error})"))?;
    if exact_hash(&decoded)? != hash {
        return Err("it is decoded as another value; check its serde attributes, such as untagged".into());
    }
    Ok(())
}

/// Checks that a stream holds the state that was written to it. It does not keep that state in memory.
pub struct RoundTrip {
    pub(super) hash: u64,
    check: fn(u64, &mut dyn Read) -> Result<(), BoxError>,
}

impl RoundTrip {
    pub(super) fn of<T: Serialize + DeserializeOwned>(value: &T) -> Result<RoundTrip, BoxError> {
        Ok(RoundTrip { hash: exact_hash(value)?, check: |hash, from| compare(hash, read::<T>(from)) })
    }

    /// Keeps only the hash.
    pub(super) fn unchecked(self) -> RoundTrip {
        RoundTrip { check: |_, _| Ok(()), ..self }
    }

    pub(super) fn check(&self, from: &mut dyn Read) -> Result<(), BoxError> {
        (self.check)(self.hash, from)
    }
}

/// Writes a state, without a check.
pub(super) fn write<T: Serialize>(value: &T, to: &mut dyn Write) -> Result<(), BoxError> {
    // The encoder writes single bytes, and each call of `to` is indirect.
    let mut buffered = BufWriter::new(to);
    encoder::write(value, &mut buffered, tag::DEPTH_MAX)?;
    Ok(buffered.flush()?)
}

pub(super) fn read<T: DeserializeOwned>(from: &mut dyn Read) -> Result<T, BoxError> {
    let mut from = BufReader::new(from);
    if is_message_pack(from.fill_buf()?) { Ok(rmp_serde::from_read(from)?) } else { Ok(decoder::read(from)?) }
}
