//! Encodes a program's commands, replies, records and states, so that they are decoded as the same values.
//!
//! Both formats name fields and variants. The library's own [codec](consensus_api::codec) numbers them instead. With
//! it, a build that inserts a variant would execute the older commands in its log as different commands.
//!
//! The first format is MessagePack, which has a single nil for `None`, `Some(None)` and `()`. The second has
//! [its own tags](tag), and keeps every value of serde's data model. A type may still fail to read what it writes, for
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

/// Returns the format of an encoded value.
pub(crate) fn format_of(bytes: &[u8]) -> Format {
    if bytes.first() == Some(&tag::BEGIN) { Format::Second } else { Format::First }
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, BoxError> {
    match format_of(bytes) {
        Format::First => Ok(rmp_serde::from_slice(bytes)?),
        Format::Second => Ok(decoder::read(bytes)?),
    }
}

/// Encodes a value in `format`, or in the second format if only that keeps the value.
pub(crate) fn encode<T: Serialize + DeserializeOwned>(value: &T, format: Format) -> Result<Vec<u8>, BoxError> {
    let mut bytes = Vec::with_capacity(FIRST_CAPACITY_BYTES);
    encode_into(value, format, &mut bytes).map(|()| bytes)
}

/// Works like [`encode`], and reuses the memory of `to`, whose content it replaces.
pub(super) fn encode_into<T: Serialize + DeserializeOwned>(
    value: &T,
    format: Format,
    to: &mut Vec<u8>,
) -> Result<(), BoxError> {
    encode_within(value, format, tag::DEPTH_MAX, to)
}

/// Works like [`encode`], with a lower limit on the depth.
pub(crate) fn encode_command<T: Serialize + DeserializeOwned>(value: &T, format: Format) -> Result<Vec<u8>, BoxError> {
    let mut bytes = Vec::with_capacity(FIRST_CAPACITY_BYTES);
    encode_within(value, format, COMMAND_DEPTH_MAX, &mut bytes).map(|()| bytes)
}

/// Works like [`encode`]. But in the first format a record loses what it loses at a member of version 0.1.0, since later
/// commands must read the same value at all members.
pub(super) fn encode_record<T: Serialize + DeserializeOwned>(value: &T, format: Format) -> Result<Vec<u8>, BoxError> {
    if format == Format::First
        && let Ok((bytes, _)) = through_message_pack(value, tag::DEPTH_MAX)
    {
        return Ok(bytes);
    }
    encode(value, Format::Second)
}

fn encode_within<T: Serialize + DeserializeOwned>(
    value: &T,
    format: Format,
    depth_max: usize,
    to: &mut Vec<u8>,
) -> Result<(), BoxError> {
    if format == Format::First
        && let Ok((bytes, decoded)) = through_message_pack(value, depth_max)
        && exact_hash(&decoded)? == exact_hash(value)?
    {
        *to = bytes;
        return Ok(());
    }
    to.clear();
    encoder::write(value, &mut *to, depth_max)?;
    if is_plain::<T>() {
        return Ok(());
    }
    compare(exact_hash(value)?, decoder::read::<T>(&to[..]).map_err(Into::into))
}

/// Returns whether all values of a type are known to be decoded unchanged. The name of a program's type has a path.
#[inline]
fn is_plain<T>() -> bool {
    matches!(std::any::type_name::<T>(), "()" | "bool" | "u32" | "u64" | "i32" | "i64" | "alloc::string::String")
}

fn through_message_pack<T: Serialize + DeserializeOwned>(
    value: &T,
    depth_max: usize,
) -> Result<(Vec<u8>, T), BoxError> {
    let bytes = rmp_serde::to_vec_named(value)?;
    let mut shallow = rmp_serde::Deserializer::from_read_ref(&bytes);
    shallow.set_max_depth(depth_max + 1);
    IgnoredAny::deserialize(&mut shallow)?;
    decode(&bytes).map(|decoded| (bytes, decoded))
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
pub(super) fn write<T: Serialize>(value: &T, format: Format, to: &mut dyn Write) -> Result<(), BoxError> {
    // The encoders write single bytes, and each call of `to` is indirect.
    let mut buffered = BufWriter::new(to);
    match format {
        Format::First => rmp_serde::encode::write_named(&mut buffered, value)?,
        Format::Second => encoder::write(value, &mut buffered, tag::DEPTH_MAX)?,
    }
    Ok(buffered.flush()?)
}

pub(super) fn read<T: DeserializeOwned>(from: &mut dyn Read) -> Result<T, BoxError> {
    let mut from = BufReader::new(from);
    match format_of(from.fill_buf()?) {
        Format::First => Ok(rmp_serde::from_read(from)?),
        Format::Second => Ok(decoder::read(from)?),
    }
}
