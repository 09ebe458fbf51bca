//! The encoding of a program's commands, replies, records and states: MessagePack, with the names of fields and variants.
//!
//! The library's own [codec](consensus_api::codec) numbers them instead. With it, a build that inserts a variant would
//! execute the older commands in its log as different commands.

use std::io::{BufReader, BufWriter, Read, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::BoxError;

pub(crate) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, BoxError> {
    Ok(rmp_serde::to_vec_named(value)?)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, BoxError> {
    Ok(rmp_serde::from_slice(bytes)?)
}

/// Encodes a command, and checks that this build can decode it. A command that no build decodes would halt every node.
pub(crate) fn encode_command<T: Serialize + DeserializeOwned>(command: &T) -> Result<Vec<u8>, BoxError> {
    let bytes = encode(command)?;
    decode::<T>(&bytes).map(|_| bytes)
}

pub(super) fn write<T: Serialize>(value: &T, to: &mut dyn Write) -> Result<(), BoxError> {
    // The encoder writes single bytes, and each call of `to` is indirect.
    let mut buffered = BufWriter::new(to);
    rmp_serde::encode::write_named(&mut buffered, value)?;
    Ok(buffered.flush()?)
}

pub(super) fn read<T: DeserializeOwned>(from: &mut dyn Read) -> Result<T, BoxError> {
    Ok(rmp_serde::from_read(BufReader::new(from))?)
}
