//! Encodes values for disk and network, in a frame with version, length and checksum.
//!
//! ```text
//!   ┌─────────┬───────────────┬──────────────┬─────────┐
//!   │ version │ length u32 LE │ crc32 u32 LE │ payload │
//!   │ 1 byte  │               │ of payload   │         │
//!   └─────────┴───────────────┴──────────────┴─────────┘
//! ```
//!
//! A value is any type with serde's `Serialize` and `Deserialize`. The payload does not name its fields, so serde's
//! `flatten`, `tag`, `untagged` and `skip_serializing_if` do not work. Use [`Data`](crate::Data) for bytes, because
//! each byte of a `Vec<u8>` counts as an item. This is the only file that names the encoder.
//!
//! Decoding bounds its memory and its depth, so that no input can exhaust either, and it rejects trailing bytes.

mod bounded;

use std::cell::RefCell;

use bincode::config::standard;
use bincode::enc::write::SizeWriter;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use bounded::Bounded;
pub(crate) use bounded::claim_items;
pub use bounded::{DEPTH_MAX, ITEMS_MAX};

/// The version of the encoding that this build writes and reads.
pub const VERSION: u8 = 1;
/// The size of a frame's header, in bytes.
pub const HEADER_BYTES: usize = 9;
/// The maximum encoded size of a value, in bytes. It is higher than every configurable limit.
pub const VALUE_BYTES_MAX: usize = 64 << 20;

/// The minimum size of data that shares its frame's memory. Shorter data is always copied, because the frame may be
/// part of a larger buffer.
const SHARED_BYTES_MIN: usize = 16 << 10;

thread_local! {
    /// The frame that [`decode_shared`] is decoding. A `Deserialize` implementation has no other way to reach it.
    static FRAME: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
}

/// The reason why a value cannot be encoded or decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CodecError {
    /// Another version of the program wrote the value.
    #[error("encoding version {found}, but this build reads version {VERSION}; run the same build on every node")]
    Version {
        /// The version in the header.
        found: u8,
    },
    /// The frame is truncated or has trailing bytes.
    #[error("{found} bytes instead of {expected}; the record is truncated or padded")]
    Length {
        /// The expected length, in bytes.
        expected: usize,
        /// The actual length, in bytes.
        found: usize,
    },
    /// The payload does not match the header's checksum.
    #[error("checksum {found:08x} instead of {expected:08x}; the record is damaged")]
    Checksum {
        /// The CRC-32 in the header.
        expected: u32,
        /// The CRC-32 of the payload.
        found: u32,
    },
    /// The checksum is correct but the payload is not a value of the type, or the value's encoder failed.
    #[error("not a valid value: {0}")]
    Invalid(String),
    /// The value is larger than [`VALUE_BYTES_MAX`].
    #[error("{bytes} bytes encoded, over the limit of {VALUE_BYTES_MAX}")]
    TooLarge {
        /// The encoded size of the value, in bytes.
        bytes: usize,
    },
}

/// Appends the framed encoding of `value` to `out`.
///
/// # Errors
/// [`CodecError::TooLarge`] above [`VALUE_BYTES_MAX`], or [`CodecError::Invalid`] if the value's encoder fails.
/// The contents of `out` are then unchanged.
pub fn encode_into<T: Serialize>(value: &T, out: &mut Vec<u8>) -> Result<(), CodecError> {
    let start = out.len();
    append_frame(value, out).inspect_err(|_| out.truncate(start))
}

/// Appends a frame, or a part of it if it fails.
fn append_frame<T: Serialize>(value: &T, out: &mut Vec<u8>) -> Result<(), CodecError> {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    let payload = encode_payload(value, out)?;
    if payload > VALUE_BYTES_MAX {
        return Err(CodecError::TooLarge { bytes: payload });
    }
    let checksum = crc32fast::hash(&out[start + HEADER_BYTES..]);
    out[start] = VERSION;
    // The cast is exact: VALUE_BYTES_MAX fits.
    out[start + 1..start + 5].copy_from_slice(&(payload as u32).to_le_bytes());
    out[start + 5..start + 9].copy_from_slice(&checksum.to_le_bytes());
    Ok(())
}

/// Returns the size of the frame that [`encode_into`] appends. A buffer of this size never grows, which would copy it
/// and leave up to half of it unused.
pub fn encoded_bytes<T: Serialize>(value: &T) -> Result<usize, CodecError> {
    let mut size = SizeWriter::default();
    bincode::serde::encode_into_writer(value, &mut size, standard())
        .map_err(|error| CodecError::Invalid(error.to_string()))?;
    Ok(HEADER_BYTES + size.bytes_written)
}

/// Encodes `value` in a frame.
///
/// # Errors
/// As for [`encode_into`].
pub fn encode<T: Serialize>(value: &T) -> Result<Bytes, CodecError> {
    let mut out = Vec::with_capacity(encoded_bytes(value)?);
    encode_into(value, &mut out)?;
    Ok(out.into())
}

/// Decodes the value in `bytes`, which must hold exactly one frame.
///
/// # Errors
/// [`CodecError`] if the version, length or checksum is wrong, or if the payload is not a valid `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (header, payload) = bytes
        .split_at_checked(HEADER_BYTES)
        .ok_or(CodecError::Length { expected: HEADER_BYTES, found: bytes.len() })?;
    if header[0] != VERSION {
        return Err(CodecError::Version { found: header[0] });
    }
    let length = u32::from_le_bytes([header[1], header[2], header[3], header[4]]) as usize;
    if length != payload.len() {
        return Err(CodecError::Length { expected: length, found: payload.len() });
    }
    let expected = u32::from_le_bytes([header[5], header[6], header[7], header[8]]);
    let found = crc32fast::hash(payload);
    if expected != found {
        return Err(CodecError::Checksum { expected, found });
    }
    decode_payload(payload)
}

/// Appends the encoding of `value` to `out` without a frame, for bytes that never leave the process.
///
/// # Errors
/// [`CodecError::Invalid`] if the value's encoder fails.
pub fn encode_payload<T: Serialize>(value: &T, out: &mut Vec<u8>) -> Result<usize, CodecError> {
    bincode::serde::encode_into_std_write(value, out, standard())
        .map_err(|error| CodecError::Invalid(error.to_string()))
}

/// Decodes the payload of a frame, or what [`encode_payload`] has written.
///
/// # Errors
/// [`CodecError`] if the payload is too large, is not a valid `T`, or has trailing bytes.
pub fn decode_payload<T: DeserializeOwned>(payload: &[u8]) -> Result<T, CodecError> {
    struct Root<T>(T);

    impl<'de, T: Deserialize<'de>> Deserialize<'de> for Root<T> {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Root<T>, D::Error> {
            T::deserialize(Bounded(deserializer)).map(Root)
        }
    }

    if payload.len() > VALUE_BYTES_MAX {
        return Err(CodecError::TooLarge { bytes: payload.len() });
    }
    let (Root(value), consumed) =
        bounded::with_allowance(|| bincode::serde::borrow_decode_from_slice(payload, standard()))
            .map_err(|error| CodecError::Invalid(error.to_string()))?;
    if consumed != payload.len() {
        return Err(CodecError::Length { expected: consumed, found: payload.len() });
    }
    Ok(value)
}

/// Decodes like [`decode`], but [`Data`](crate::Data) shares the frame's memory if it has at least 16 KiB and fills at
/// least a quarter of the frame. Smaller data is copied, so that it does not keep a large frame in memory.
pub fn decode_shared<T: DeserializeOwned>(frame: &Bytes) -> Result<T, CodecError> {
    if frame.len() < SHARED_BYTES_MIN {
        return decode(frame);
    }
    let outer = FRAME.replace(frame.clone());
    let value = decode(frame);
    FRAME.set(outer);
    value
}

/// Returns `data` as a slice of the frame that is being decoded if `data` is large enough, and as a copy otherwise.
pub(crate) fn share_or_copy(data: &[u8]) -> Bytes {
    if data.len() < SHARED_BYTES_MIN {
        return Bytes::copy_from_slice(data);
    }
    FRAME.with_borrow(|frame| {
        let is_shared = frame.as_ptr_range().contains(&data.as_ptr()) && data.len() >= frame.len() / 4;
        if is_shared { frame.slice_ref(data) } else { Bytes::copy_from_slice(data) }
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::expect_used, clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_value_survives_the_round_trip() {
        let value = (7_u64, String::from("seven"), vec![1_u8, 2, 3]);
        let bytes = encode(&value).expect("encodes");
        assert_eq!(encoded_bytes(&value), Ok(bytes.len()));
        assert_eq!(decode::<(u64, String, Vec<u8>)>(&bytes), Ok(value));
    }

    #[test]
    fn a_failed_encoder_leaves_the_buffer_unchanged() {
        let mut buffer = encode(&1_u8).unwrap().to_vec();
        let before = buffer.clone();
        // A cell cannot be encoded while it is mutably borrowed.
        let cell = RefCell::new(3_u8);
        let _borrowed = cell.borrow_mut();
        assert!(matches!(encode_into(&(2_u8, &cell), &mut buffer), Err(CodecError::Invalid(_))));
        assert_eq!(buffer, before);
    }

    #[test]
    fn only_a_large_part_of_a_frame_shares_its_memory() {
        let parts = [10, SHARED_BYTES_MIN, 4 * SHARED_BYTES_MIN].map(|bytes| crate::Data::from(vec![7; bytes]));
        let frame = encode(&parts).unwrap();
        let shared = |read: [crate::Data; 3]| {
            assert_eq!(read, parts);
            read.map(|data| frame.as_ptr_range().contains(&data.as_ptr()))
        };
        assert_eq!(shared(decode_shared(&frame).unwrap()), [false, false, true]);
        assert_eq!(shared(decode(&frame).unwrap()), [false; 3]);
        assert!(frame.is_unique(), "the codec still refers to the frame");
    }

    #[test]
    fn every_flipped_bit_is_rejected() {
        let bytes = encode(&(7_u64, String::from("seven"))).expect("encodes");
        for bit in 0..bytes.len() * 8 {
            let mut corrupt = bytes.to_vec();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(decode::<(u64, String)>(&corrupt).is_err(), "bit {bit} was accepted");
        }
    }

    #[test]
    fn a_huge_length_is_rejected_without_allocating() {
        let mut bytes = Vec::new();
        encode_into(&u64::MAX, &mut bytes).expect("encodes");
        // The payload announces 2^64 - 1 bytes.
        assert!(matches!(decode::<crate::entry::Data>(&bytes), Err(CodecError::Invalid(_))));
    }

    #[test]
    fn the_items_of_all_lists_count_together() {
        let decoded = |items| decode::<[Vec<()>; 2]>(&encode(&[vec![(); ITEMS_MAX - 1], vec![(); items]]).unwrap());
        assert!(decoded(1).is_ok());
        assert!(matches!(decoded(2), Err(CodecError::Invalid(reason)) if reason.contains("too many items")));
        assert!(decoded(1).is_ok(), "each value has its own allowance");
    }

    #[test]
    fn every_kind_of_recursion_is_bounded() {
        #[derive(Deserialize)]
        struct ByOption(#[allow(dead_code)] Option<Box<ByOption>>);
        #[derive(Deserialize)]
        struct ByList(#[allow(dead_code)] Vec<ByList>);
        #[derive(Deserialize)]
        enum ByEnum {
            End,
            More(#[allow(dead_code)] Box<ByEnum>),
        }

        // In each of the types, a 1 opens another level and a 0 ends the value.
        let results = |depth: usize| {
            let payload = [vec![1; depth], vec![0]].concat();
            let option = decode_payload::<ByOption>(&payload).is_ok();
            [option, decode_payload::<ByList>(&payload).is_ok(), decode_payload::<ByEnum>(&payload).is_ok()]
        };
        assert_eq!(results(DEPTH_MAX - 1), [true; 3]);
        assert_eq!(results(DEPTH_MAX + 1), [false; 3]);
    }

    #[test]
    fn trailing_bytes_are_rejected() {
        let mut bytes = Vec::new();
        encode_into(&(1_u8, 2_u8), &mut bytes).expect("encodes");
        assert!(matches!(decode::<u8>(&bytes), Err(CodecError::Length { .. })));
    }
}
