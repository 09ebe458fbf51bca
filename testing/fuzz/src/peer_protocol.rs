//! The hellos, frames and close reasons between nodes.

use std::fmt::Display;

use bytes::Bytes;
use consensus_api::Lane;
use replica::testing::{BulkMessage, EarlyReply, QueueMessage};
use serde::Serialize;
use serde::de::DeserializeOwned;
use transport_quic::HandshakeRejection;
use transport_quic::testing::{InvalidFrame, PeerHello, accepts_hello, read_frames, with_hello_prefix, write_frames};

use crate::encoding::{DECODING_BYTES_MAX, decode, framed, payloads};
use crate::{Format, Target};

/// Decodes the messages of the transport and of the replicas.
pub static PEER_PROTOCOL: Target = Target {
    name: "peer_protocol",
    formats: &[
        Format { run: accepts_hello, seeds: hello_streams, memory_bytes_max: DECODING_BYTES_MAX },
        Format { run: read_hello, ..Format::of::<PeerHello>() },
        Format { run: read_close_reason::<HandshakeRejection>, ..Format::of::<HandshakeRejection>() },
        Format { run: read_close_reason::<InvalidFrame>, ..Format::of::<InvalidFrame>() },
        Format { run: read_stream, seeds: frame_streams, memory_bytes_max: DECODING_BYTES_MAX },
        Format::of::<BulkMessage>(),
        Format::of::<EarlyReply>(),
        Format::of::<QueueMessage>(),
    ],
};

fn read_hello(payload: &[u8]) -> bool {
    let is_accepted = accepts_hello(&with_hello_prefix(&framed(payload)));
    let is_hello = decode::<PeerHello>(payload).is_some();
    assert!(is_hello || !is_accepted, "the handshake accepts a hello that cannot be decoded");
    is_hello
}

fn hello_streams() -> Vec<Vec<u8>> {
    let streams = payloads::<PeerHello>().into_iter().map(|payload| with_hello_prefix(&framed(&payload)));
    // The handshake rejects most generated addresses, because they have control characters.
    streams.filter(|stream| accepts_hello(stream)).collect()
}

/// Asserts that the reason for closing a connection cannot forge a line in the receiver's log.
fn read_close_reason<T: Serialize + DeserializeOwned + Display>(payload: &[u8]) -> bool {
    let Some(reason) = decode::<T>(payload) else { return false };
    let text = reason.to_string();
    assert!(!text.contains(char::is_control), "a peer can put control characters into the log: {text:?}");
    true
}

/// Asserts that the frames in a stream do not depend on how the stream is divided into chunks, and that no other stream
/// has the same frames.
fn read_stream(stream: &[u8]) -> bool {
    let whole = read_frames(stream, usize::MAX);
    assert_eq!(read_frames(stream, 1 + stream.len() % 40), whole);
    let Ok(frames) = whole else { return false };
    assert_eq!(write_frames(&frames), stream);
    true
}

fn frame_streams() -> Vec<Vec<u8>> {
    let stream_on = |lane: Lane| write_frames(&["one", "", "three"].map(|payload| (lane, Bytes::from(payload))));
    Lane::ALL.into_iter().map(stream_on).collect()
}
