//! Gives the fuzz targets access to the formats of hellos and frames, without a connection.

use bytes::{Bytes, BytesMut};
use consensus_api::{ClusterId, EngineName, Lane};
use serde::{Deserialize, Serialize};

use crate::frame::{self, FrameError, FrameReader, Scope};
use crate::handshake::{self, PREFIX_BYTES};
use crate::hello::Hello;

const SCOPE: Scope = Scope { engine: EngineName::new("any"), cluster: ClusterId(7) };
const FRAME_BYTES_MAX: usize = 1 << 20;

/// The body of a hello.
#[derive(Debug, Serialize, Deserialize)]
pub struct PeerHello(Hello);

/// The reason why a stream of frames is rejected. A node sends it to its peer as the close reason.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error(transparent)]
pub struct InvalidFrame(FrameError);

/// Returns the stream that consists of a valid prefix and this body of a hello.
pub fn with_hello_prefix(body: &[u8]) -> Vec<u8> {
    let length = u16::try_from(body.len()).unwrap_or(u16::MAX).to_le_bytes();
    [&frame::MAGIC[..], &[frame::PROTOCOL_VERSION, 0][..], &length[..], body].concat()
}

/// Returns whether the stream begins with a well-formed hello. The rules for certificates and members are not checked.
pub fn accepts_hello(stream: &[u8]) -> bool {
    let Some((prefix, rest)) = stream.split_first_chunk::<PREFIX_BYTES>() else { return false };
    let body = handshake::body_bytes(*prefix).ok().and_then(|length| rest.get(..length));
    body.is_some_and(|body| handshake::decode(body).is_ok())
}

/// Returns the stream of these payloads, in the cluster that [`read_frames`] expects.
pub fn write_frames(frames: &[(Lane, Bytes)]) -> Vec<u8> {
    let mut stream = BytesMut::new();
    for (lane, payload) in frames {
        frame::encode(&SCOPE, *lane, payload, &mut stream);
    }
    stream.to_vec()
}

/// Reads the payloads of a stream that arrives in chunks of `chunk_bytes`, which must not be zero.
///
/// # Errors
/// Fails if a frame is invalid or has more than 1 MiB, or if the stream ends within a frame.
pub fn read_frames(stream: &[u8], chunk_bytes: usize) -> Result<Vec<(Lane, Bytes)>, InvalidFrame> {
    let (mut reader, mut frames) = (FrameReader::new(FRAME_BYTES_MAX), Vec::new());
    for chunk in stream.chunks(chunk_bytes) {
        reader.read(chunk, Some(&SCOPE), |lane, payload| frames.push((lane, payload))).map_err(InvalidFrame)?;
    }
    reader.finish().map_err(InvalidFrame)?;
    Ok(frames)
}
