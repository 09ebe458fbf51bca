//! Converts between inputs and the values of [`codec`]. An input holds only the payload of a frame, because a fuzzer
//! would rarely find the right length and checksum.

use std::collections::BTreeSet;

use bytes::Bytes;
use consensus_api::SeededRandom;
use consensus_api::codec::{self, CodecError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Format;

/// The memory limit for decoding. The codec lets the lengths in a value claim [`codec::VALUE_BYTES_MAX`], and the rest
/// is a margin for the overhead of containers.
pub(crate) const DECODING_BYTES_MAX: usize = 2 * codec::VALUE_BYTES_MAX;
/// Separates the parts of an input. Unlike a length, it stays correct when the fuzzer inserts bytes.
pub(crate) const SEPARATOR: &[u8] = b"\n--\n";

const VALUES_MAX: usize = 100;
const ATTEMPTS_MAX: usize = 5000;
const PAYLOAD_BYTES_MAX: usize = 128;

impl Format {
    /// Creates the format whose inputs are payloads of `T`.
    pub(crate) const fn of<T: Serialize + DeserializeOwned>() -> Format {
        Format { run: is_value::<T>, seeds: payloads::<T>, memory_bytes_max: DECODING_BYTES_MAX }
    }
}

/// Returns the frame with this payload.
pub(crate) fn framed(payload: &[u8]) -> Bytes {
    let (length, checksum) = (u32::try_from(payload.len()).unwrap(), crc32fast::hash(payload));
    [&[codec::VERSION][..], &length.to_le_bytes()[..], &checksum.to_le_bytes()[..], payload].concat().into()
}

pub(crate) fn payload_of<T: Serialize>(value: &T) -> Vec<u8> {
    codec::encode(value).unwrap()[codec::HEADER_BYTES..].to_vec()
}

/// Decodes a payload. Asserts that a valid value can be encoded, and that another round trip changes nothing.
pub(crate) fn decode<T: Serialize + DeserializeOwned>(payload: &[u8]) -> Option<T> {
    let value: T = codec::decode_shared(&framed(payload)).ok()?;
    let encoded = codec::encode(&value).expect("a decoded value can be encoded");
    drop(value);
    let again: T = codec::decode(&encoded).expect("an encoded value can be decoded");
    assert!(codec::encode(&again).unwrap() == encoded, "a round trip changes the value");
    Some(again)
}

fn is_value<T: Serialize + DeserializeOwned>(payload: &[u8]) -> bool {
    decode::<T>(payload).is_some()
}

/// Generates distinct values by decoding random bytes, so the seeds follow the types when these get new fields or
/// variants. Every call returns the same values.
pub(crate) fn values<T: Serialize + DeserializeOwned>() -> Vec<T> {
    let (mut random, mut seen) = (SeededRandom::new(1), BTreeSet::new());
    let attempts = (0..ATTEMPTS_MAX).filter_map(|_| random_value::<T>(&[], &mut random));
    attempts.filter(|value| seen.insert(payload_of(value))).take(VALUES_MAX).collect()
}

/// Returns the payloads of [`values`].
pub(crate) fn payloads<T: Serialize + DeserializeOwned>() -> Vec<Vec<u8>> {
    values::<T>().iter().map(payload_of).collect()
}

/// Returns the value of a payload that begins with `prefix` and continues at random, if that payload is valid.
pub(crate) fn random_value<T: DeserializeOwned>(prefix: &[u8], random: &mut SeededRandom) -> Option<T> {
    // Small numbers are valid as flags, variants and lengths.
    let mut small_number = || {
        let bound = [2, 2, 4, 20][random.below(4) as usize];
        random.below(bound) as u8
    };
    let bytes: Vec<u8> = prefix.iter().copied().chain((0..PAYLOAD_BYTES_MAX).map(|_| small_number())).collect();
    match codec::decode::<T>(&framed(&bytes)) {
        Err(CodecError::Length { expected, .. }) => codec::decode(&framed(&bytes[..expected])).ok(),
        outcome => outcome.ok(),
    }
}

/// Splits an input at each [`SEPARATOR`]. The result has at least one part.
pub(crate) fn parts(mut input: &[u8]) -> Vec<&[u8]> {
    let mut parts = Vec::new();
    while let Some(at) = input.windows(SEPARATOR.len()).position(|bytes| bytes == SEPARATOR) {
        parts.push(&input[..at]);
        input = &input[at + SEPARATOR.len()..];
    }
    parts.push(input);
    parts
}
