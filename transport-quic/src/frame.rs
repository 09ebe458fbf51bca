//! The format of messages in a stream: a fixed header, then the payload.
//!
//! ```text
//!   ┌──────┬─────────┬──────┬────────┬─────────┬────────┬─────────┐
//!   │ "Qr" │ version │ lane │ engine │ cluster │ length │ payload │
//!   │ 2 B  │ 1 B     │ 1 B  │ 8 B    │ 16 B    │ u32    │         │
//!   └──────┴─────────┴──────┴────────┴─────────┴────────┴─────────┘   numbers little-endian
//! ```
//!
//! Every frame contains its scope, because a connection may be older than its nodes' membership in a cluster. There is
//! no checksum: QUIC authenticates every packet, and the codec adds its own.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use consensus_api::{ClusterId, EngineName, Lane};
use serde::{Deserialize, Serialize};

/// The version of the handshake, the frames and the messages in them. Nodes with different versions do not connect.
pub const PROTOCOL_VERSION: u8 = 20;
pub(crate) const HEADER_BYTES: usize = 32;
/// The first bytes of every frame and hello.
pub(crate) const MAGIC: [u8; 2] = *b"Qr";
/// The buffer grows by at least this much, so that small frames share an allocation.
const BUFFER_BYTES: usize = 64 << 10;
/// Payloads up to this size are copied into one chunk, because QUIC searches the unacknowledged chunks for each packet.
const COPIED_BYTES_MAX: usize = 16 << 10;

/// The log that a frame belongs to. Both ends must agree on all fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Scope {
    pub(crate) engine: EngineName,
    pub(crate) cluster: ClusterId,
}

/// An invalid frame. The error is sent to the peer as the close reason, and contains no text because the peer logs it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("not a frame of this protocol")]
    NotAFrame,
    #[error("frames of version {found}, but this node reads version {PROTOCOL_VERSION}; run the same build everywhere")]
    Version { found: u8 },
    #[error("a frame of lane {found}, which does not exist or is not the stream's lane")]
    Lane { found: u8 },
    #[error("a frame of {found} bytes, over the limit of {limit}; give every node the same limit")]
    TooLong { found: usize, limit: usize },
    #[error("a frame of {}", difference(.expected, .found))]
    Scope { expected: Scope, found: Scope },
    #[error("the stream ends within a frame")]
    Truncated,
}

pub(crate) fn lane_number(lane: Lane) -> u8 {
    lane as u8
}

/// Appends the frames of these payloads to `chunks`. Large payloads are chunks of their own, and are not copied.
pub(crate) fn encode_all(scope: &Scope, lane: Lane, payloads: &[Bytes], chunks: &mut Vec<Bytes>) {
    let is_copied = |payload: &Bytes| payload.len() <= COPIED_BYTES_MAX;
    let copied_bytes: usize = payloads.iter().filter(|payload| is_copied(payload)).map(Bytes::len).sum();
    let mut buffer = BytesMut::with_capacity(payloads.len() * HEADER_BYTES + copied_bytes);
    for payload in payloads {
        if is_copied(payload) {
            encode(scope, lane, payload, &mut buffer);
        } else {
            encode_header(scope, lane, payload, &mut buffer);
            chunks.extend([buffer.split().freeze(), payload.clone()]);
        }
    }
    if !buffer.is_empty() {
        chunks.push(buffer.freeze());
    }
}

pub(crate) fn encode(scope: &Scope, lane: Lane, payload: &[u8], out: &mut BytesMut) {
    encode_header(scope, lane, payload, out);
    out.put_slice(payload);
}

fn encode_header(scope: &Scope, lane: Lane, payload: &[u8], out: &mut BytesMut) {
    assert!(u32::try_from(payload.len()).is_ok(), "a payload of {} bytes exceeds the queue's limit", payload.len());
    out.put_slice(&MAGIC);
    out.put_u8(PROTOCOL_VERSION);
    out.put_u8(lane_number(lane));
    out.put_slice(&scope.engine.0);
    out.put_u128_le(scope.cluster.0);
    out.put_u32_le(payload.len() as u32);
}

struct Header {
    lane: Lane,
    scope: Scope,
    length: usize,
}

impl Header {
    fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Header, FrameError> {
        let mut rest = &bytes[..];
        if rest[..MAGIC.len()] != MAGIC {
            return Err(FrameError::NotAFrame);
        }
        rest.advance(MAGIC.len());
        let version = rest.get_u8();
        if version != PROTOCOL_VERSION {
            return Err(FrameError::Version { found: version });
        }
        let number = rest.get_u8();
        let lane = *Lane::ALL.get(usize::from(number)).ok_or(FrameError::Lane { found: number })?;
        let mut engine = EngineName::default();
        rest.copy_to_slice(&mut engine.0);
        let cluster = ClusterId(rest.get_u128_le());
        let length = rest.get_u32_le() as usize;
        Ok(Header { lane, scope: Scope { engine, cluster }, length })
    }
}

#[derive(Debug)]
pub(crate) struct FrameReader {
    buffer: BytesMut,
    frame_bytes_max: usize,
    /// The lane of the first frame. All later frames must have the same lane.
    lane: Option<Lane>,
}

impl FrameReader {
    pub(crate) fn new(frame_bytes_max: usize) -> FrameReader {
        FrameReader { buffer: BytesMut::new(), frame_bytes_max, lane: None }
    }

    /// Adds the next bytes of the stream, and passes each payload that they complete to `found`, by the rules of
    /// [`next`](FrameReader::next). The buffer grows only at the start of a frame, because growing copies its contents.
    pub(crate) fn read(
        &mut self,
        mut bytes: &[u8],
        expected: Option<&Scope>,
        mut found: impl FnMut(Lane, Bytes),
    ) -> Result<(), FrameError> {
        while !bytes.is_empty() {
            // `next` reserves a whole frame once it has the header, so a full buffer contains less than a header.
            if self.buffer.len() == self.buffer.capacity() {
                self.buffer.reserve(HEADER_BYTES);
            }
            let (fitting, rest) = bytes.split_at(bytes.len().min(self.buffer.capacity() - self.buffer.len()));
            self.push(fitting);
            bytes = rest;
            while let Some((lane, payload)) = self.next(expected)? {
                found(lane, payload);
            }
        }
        Ok(())
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.buffer.put_slice(bytes);
    }

    /// Returns the next complete payload. A frame of another scope is an error. If `expected` is `None`, because this
    /// node belongs to no cluster yet, payloads are skipped.
    pub(crate) fn next(&mut self, expected: Option<&Scope>) -> Result<Option<(Lane, Bytes)>, FrameError> {
        loop {
            let Some(header) = self.buffer.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
            let header = Header::decode(header)?;
            self.check(&header, expected)?;
            let frame_bytes = HEADER_BYTES + header.length;
            if self.buffer.len() < frame_bytes {
                if self.buffer.capacity() < frame_bytes {
                    self.buffer.reserve((frame_bytes - self.buffer.len()).max(BUFFER_BYTES));
                }
                return Ok(None);
            }
            let mut frame = self.buffer.split_to(frame_bytes);
            frame.advance(HEADER_BYTES);
            if expected.is_some() {
                return Ok(Some((header.lane, frame.freeze())));
            }
        }
    }

    pub(crate) fn finish(&self) -> Result<(), FrameError> {
        if self.buffer.is_empty() { Ok(()) } else { Err(FrameError::Truncated) }
    }

    fn check(&mut self, header: &Header, expected: Option<&Scope>) -> Result<(), FrameError> {
        if *self.lane.get_or_insert(header.lane) != header.lane {
            return Err(FrameError::Lane { found: lane_number(header.lane) });
        }
        if header.length > self.frame_bytes_max {
            return Err(FrameError::TooLong { found: header.length, limit: self.frame_bytes_max });
        }
        match expected {
            Some(expected) if *expected != header.scope => {
                Err(FrameError::Scope { expected: *expected, found: header.scope })
            }
            _ => Ok(()),
        }
    }
}

fn difference(expected: &Scope, found: &Scope) -> String {
    let (expected, found) = if expected.cluster != found.cluster {
        (format!("cluster {}", expected.cluster), format!("cluster {}", found.cluster))
    } else {
        (format!("engine {}", expected.engine), format!("engine {}", found.engine))
    };
    format!("{found}, but {expected} is expected")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;

    const SCOPE: Scope = Scope { engine: EngineName::new("any"), cluster: ClusterId(7) };

    fn stream(payloads: &[&[u8]]) -> BytesMut {
        let mut out = BytesMut::new();
        for payload in payloads {
            encode(&SCOPE, Lane::Requests, payload, &mut out);
        }
        out
    }

    #[test]
    fn frames_are_found_in_chunks_of_any_size() {
        let bytes = stream(&[b"one", b"", b"three"]);
        for step in 1..bytes.len() {
            let mut reader = FrameReader::new(1024);
            let mut found = Vec::new();
            for piece in bytes.chunks(step) {
                let collect = |lane: Lane, payload: Bytes| {
                    assert_eq!(lane, Lane::Requests);
                    found.push(payload);
                };
                reader.read(piece, Some(&SCOPE), collect).expect("well-formed");
            }
            assert_eq!(found, [&b"one"[..], b"", b"three"], "cut every {step} bytes");
            assert_eq!(reader.finish(), Ok(()));
        }
    }

    #[test]
    fn a_large_frame_is_not_moved_when_its_last_chunk_starts_the_next_frame() {
        let large = vec![7_u8; 4 * BUFFER_BYTES];
        let bytes = stream(&[&large[..], &large[..]]);
        let (mut reader, mut found) = (FrameReader::new(1 << 20), Vec::new());
        reader.read(&bytes[..1000], Some(&SCOPE), |_, payload| found.push(payload)).unwrap();
        let payload_start = reader.buffer[HEADER_BYTES..].as_ptr();
        for piece in bytes[1000..].chunks(6000) {
            reader.read(piece, Some(&SCOPE), |_, payload| found.push(payload)).unwrap();
        }
        assert_eq!(found, [&large[..], &large[..]]);
        assert_eq!(found[0].as_ptr(), payload_start);
    }

    #[test]
    fn a_damaged_header_is_never_accepted() {
        let bytes = stream(&[b"payload"]);
        for bit in 0..HEADER_BYTES * 8 {
            let mut corrupt = bytes.to_vec();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            let mut reader = FrameReader::new(1 << 20);
            reader.push(&corrupt);
            let in_lane_or_length = bit / 8 == 3 || bit / 8 >= HEADER_BYTES - 4;
            match reader.next(Some(&SCOPE)) {
                Err(_) | Ok(None) => {}
                Ok(Some(_)) => assert!(in_lane_or_length, "bit {bit} was accepted"),
            }
        }
    }

    #[test]
    fn frames_are_skipped_until_there_is_a_cluster() {
        let mut reader = FrameReader::new(1024);
        reader.push(&stream(&[b"early", b"too early"]));
        assert_eq!(reader.next(None), Ok(None));
        reader.push(&stream(&[b"in time"]));
        assert_eq!(reader.next(Some(&SCOPE)), Ok(Some((Lane::Requests, Bytes::from_static(b"in time")))));
    }

    #[test]
    fn a_stream_has_only_one_lane() {
        let mut bytes = stream(&[b"x"]);
        encode(&SCOPE, Lane::Bulk, b"y", &mut bytes);
        let mut reader = FrameReader::new(1024);
        reader.push(&bytes);
        assert!(reader.next(Some(&SCOPE)).is_ok());
        assert_eq!(reader.next(Some(&SCOPE)), Err(FrameError::Lane { found: 4 }));
    }

    #[test]
    fn large_payloads_are_framed_without_a_copy() {
        let scope = Scope { engine: EngineName::default(), cluster: ClusterId(1) };
        let payloads = [1, COPIED_BYTES_MAX + 1, COPIED_BYTES_MAX + 2, 0].map(|bytes| Bytes::from(vec![7; bytes]));
        let (mut chunks, mut expected) = (Vec::new(), BytesMut::new());
        encode_all(&scope, Lane::Replication, &payloads, &mut chunks);
        payloads.iter().for_each(|payload| encode(&scope, Lane::Replication, payload, &mut expected));
        assert_eq!(chunks.concat(), expected);
        assert_eq!([chunks[1].as_ptr(), chunks[3].as_ptr()], [payloads[1].as_ptr(), payloads[2].as_ptr()]);
    }
}
