//! Frames: a length and an encoded message. The codec adds a version and a checksum.

use consensus_api::codec::{self, CodecError};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The maximum size of a frame in bytes, without its length prefix. A scan page and the largest command each fit in a
/// frame.
pub const FRAME_BYTES_MAX: usize = 8 << 20;
/// The size of the length prefix.
const PREFIX_BYTES: usize = 4;
/// The minimum free space for a read. An idle connection keeps a buffer of this size.
const READ_BYTES_MIN: usize = 1 << 10;
/// The maximum space that is allocated for a frame before its bytes arrive.
const READ_BYTES_MAX: usize = 256 << 10;

/// The reason why a message cannot be read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame exceeds [`FRAME_BYTES_MAX`].
    #[error("a frame of {found} bytes is over the limit of {FRAME_BYTES_MAX}; split the request")]
    TooLong {
        /// The size of the frame in bytes, without its length prefix.
        found: usize,
    },
    /// The message could not be encoded or decoded.
    #[error("not a message of this protocol: {0}; run the same version on both sides")]
    Codec(#[from] CodecError),
}

/// Appends `message` to `out` as one frame.
///
/// # Errors
/// Fails if the message cannot be encoded or exceeds [`FRAME_BYTES_MAX`]. `out` is then unchanged.
pub fn append_frame<T: Serialize>(message: &T, out: &mut Vec<u8>) -> Result<(), FrameError> {
    let start = out.len();
    out.reserve(PREFIX_BYTES + codec::encoded_bytes(message)?);
    out.extend_from_slice(&[0; PREFIX_BYTES]);
    let encoded = codec::encode_into(message, out).map_err(FrameError::from);
    let length = out.len() - start - PREFIX_BYTES;
    let encoded =
        encoded.and(if length > FRAME_BYTES_MAX { Err(FrameError::TooLong { found: length }) } else { Ok(()) });
    match encoded {
        // The cast is exact: FRAME_BYTES_MAX fits.
        Ok(()) => out[start..start + PREFIX_BYTES].copy_from_slice(&(length as u32).to_le_bytes()),
        Err(_) => out.truncate(start),
    }
    encoded
}

/// Splits a stream into messages.
#[derive(Debug, Default)]
pub struct FrameReader {
    buffer: Vec<u8>,
    /// The length of the decoded frames at the start of the buffer.
    decoded_bytes: usize,
}

impl FrameReader {
    /// Creates a reader with an empty buffer.
    pub fn new() -> FrameReader {
        FrameReader::default()
    }

    /// Buffers the next bytes of the stream. They need not end at a frame boundary.
    pub fn push(&mut self, bytes: &[u8]) {
        self.space().extend_from_slice(bytes);
    }

    /// Returns the buffer, with spare capacity for a read. The caller may only append the next bytes of the stream.
    pub fn space(&mut self) -> &mut Vec<u8> {
        self.buffer.drain(..std::mem::take(&mut self.decoded_bytes));
        let missing_bytes = (PREFIX_BYTES + self.next_frame_bytes()).saturating_sub(self.buffer.len());
        let wanted_bytes = missing_bytes.clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        // Free the memory of a large frame, because a node has thousands of readers.
        if self.buffer.capacity() > 4 * (self.buffer.len() + wanted_bytes) {
            self.buffer.shrink_to(self.buffer.len() + wanted_bytes);
        }
        self.buffer.reserve(wanted_bytes);
        &mut self.buffer
    }

    fn unread(&self) -> &[u8] {
        &self.buffer[self.decoded_bytes..]
    }

    /// Returns the announced size of the next frame in bytes, or zero if its length has not arrived.
    pub fn next_frame_bytes(&self) -> usize {
        self.unread().first_chunk::<PREFIX_BYTES>().map_or(0, |prefix| u32::from_le_bytes(*prefix) as usize)
    }

    /// Returns whether the next frame has arrived completely.
    pub fn has_frame(&self) -> bool {
        self.unread().len().checked_sub(PREFIX_BYTES).is_some_and(|bytes| bytes >= self.next_frame_bytes())
    }

    /// Returns whether all bytes that have arrived are decoded.
    pub fn is_empty(&self) -> bool {
        self.unread().is_empty()
    }

    /// Returns the next message, or `None` if its frame is still incomplete.
    ///
    /// # Errors
    /// Fails if the frame exceeds [`FRAME_BYTES_MAX`] or cannot be decoded. The stream cannot be read any further.
    pub fn next_message<T: DeserializeOwned>(&mut self) -> Result<Option<T>, FrameError> {
        let length = self.next_frame_bytes();
        if length > FRAME_BYTES_MAX {
            return Err(FrameError::TooLong { found: length });
        }
        let Some(body) = self.unread().get(PREFIX_BYTES..PREFIX_BYTES + length) else { return Ok(None) };
        let message = codec::decode(body)?;
        self.decoded_bytes += PREFIX_BYTES + length;
        Ok(Some(message))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_may_be_cut_anywhere() {
        let mut stream = Vec::new();
        for text in ["one", "", "three"] {
            append_frame(&text.to_owned(), &mut stream).unwrap();
        }
        for piece in 1..stream.len() {
            let mut reader = FrameReader::new();
            let mut read = Vec::new();
            for bytes in stream.chunks(piece) {
                reader.push(bytes);
                while let Some(text) = reader.next_message::<String>().unwrap() {
                    read.push(text);
                }
            }
            assert_eq!(read, ["one", "", "three"]);
        }
    }

    #[test]
    fn the_memory_of_a_large_frame_is_freed_before_the_next_read() {
        let (mut reader, mut frame) = (FrameReader::new(), Vec::new());
        append_frame(&"x".repeat(1 << 20), &mut frame).unwrap();
        reader.push(&frame);
        assert!(reader.next_message::<String>().unwrap().is_some() && reader.is_empty());
        assert_eq!(reader.space().capacity(), READ_BYTES_MIN);
    }

    #[test]
    fn an_oversized_length_is_rejected_before_the_body_arrives() {
        let mut reader = FrameReader::new();
        reader.push(&u32::MAX.to_le_bytes());
        assert_eq!(reader.next_message::<u8>(), Err(FrameError::TooLong { found: u32::MAX as usize }));
    }

    #[test]
    fn every_flipped_bit_of_a_body_is_detected() {
        let mut frame = Vec::new();
        append_frame(&7_u64, &mut frame).unwrap();
        for bit in PREFIX_BYTES * 8..frame.len() * 8 {
            let mut spoilt = frame.clone();
            spoilt[bit / 8] ^= 1 << (bit % 8);
            let mut reader = FrameReader::new();
            reader.push(&spoilt);
            assert!(reader.next_message::<u64>().is_err(), "accepted with bit {bit} flipped");
        }
    }

    #[test]
    fn an_oversized_message_is_not_written() {
        let mut out = vec![1];
        assert!(append_frame(&vec![0_u8; FRAME_BYTES_MAX], &mut out).is_err());
        assert_eq!(out, [1]);
    }
}
