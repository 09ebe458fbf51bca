//! Encodes a program's commands, replies, records and states, so that they are decoded as the same values.
//!
//! Both formats name fields and variants. The library's own [codec](consensus_api::codec) numbers them instead. With
//! it, a build that inserts a variant would execute the older commands in its log as different commands.
//!
//! The first format is MessagePack, which has a single nil for `None`, `Some(None)` and `()`. The second has
//! [its own tags](tag), and keeps every value of serde's data model. A type may still fail to read what it writes, for
//! example an `untagged` enum whose variants overlap. So every value is decoded and compared before it is used.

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
    encode_within(value, format, tag::DEPTH_MAX)
}

/// Works like [`encode`], with a lower limit on the depth.
pub(crate) fn encode_command<T: Serialize + DeserializeOwned>(value: &T, format: Format) -> Result<Vec<u8>, BoxError> {
    encode_within(value, format, COMMAND_DEPTH_MAX)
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
) -> Result<Vec<u8>, BoxError> {
    if format == Format::First
        && let Ok((bytes, decoded)) = through_message_pack(value, depth_max)
        && exact_hash(&decoded)? == exact_hash(value)?
    {
        return Ok(bytes);
    }
    let mut bytes = Vec::with_capacity(32);
    encoder::write(value, &mut bytes, depth_max)?;
    compare(exact_hash(value)?, decoder::read::<T>(&bytes[..]).map_err(Into::into)).map(|()| bytes)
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
