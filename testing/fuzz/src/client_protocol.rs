//! The hellos and frames between a Rust client and a node, in both directions.

use kv_api::wire::{
    ClientHello, FrameError, FrameReader, Requests, ServerHello, ServerMessage, WatchEvent, WatchRequest, append_frame,
    hello,
};

use crate::encoding::{DECODING_BYTES_MAX, values};
use crate::{Format, Target};

/// A node decodes a hello before it has authenticated the client, so a hello must take far less memory than a frame.
const HELLO_MEMORY_BYTES_MAX: usize = 1 << 20;

/// Decodes the messages of the native protocol.
pub static CLIENT_PROTOCOL: Target = Target {
    name: "client_protocol",
    formats: &[
        Format { run: read_hello, seeds: hellos, memory_bytes_max: HELLO_MEMORY_BYTES_MAX },
        Format { memory_bytes_max: HELLO_MEMORY_BYTES_MAX, ..Format::of::<ClientHello>() },
        Format::of::<ServerHello>(),
        Format { run: read_stream, seeds: streams, memory_bytes_max: DECODING_BYTES_MAX },
        Format::of::<Requests>(),
        Format::of::<ServerMessage>(),
        Format::of::<WatchRequest>(),
        Format::of::<WatchEvent>(),
    ],
};

/// Reads a hello with its prefix, as a node does.
fn read_hello(stream: &[u8]) -> bool {
    let Some((prefix, rest)) = stream.split_first_chunk::<{ hello::PREFIX_BYTES }>() else { return false };
    let body = hello::body_bytes(*prefix).ok().and_then(|length| rest.get(..length));
    body.is_some_and(|body| hello::decode::<ClientHello>(body).is_ok())
}

fn hellos() -> Vec<Vec<u8>> {
    values::<ClientHello>().iter().take(8).map(|value| hello::encode(value).unwrap()).collect()
}

/// Asserts that the requests in a stream do not depend on how the stream is divided into chunks.
fn read_stream(stream: &[u8]) -> bool {
    let whole = read_in_chunks(stream, usize::MAX);
    assert_eq!(read_in_chunks(stream, 1 + stream.len() % 16), whole);
    whole.is_ok_and(|frames| !frames.is_empty())
}

fn read_in_chunks(stream: &[u8], chunk_bytes: usize) -> Result<Vec<Requests>, FrameError> {
    let (mut reader, mut frames) = (FrameReader::new(), Vec::new());
    for chunk in stream.chunks(chunk_bytes) {
        reader.push(chunk);
        while let Some(frame) = reader.next_message::<Requests>()? {
            frames.push(frame);
        }
    }
    Ok(frames)
}

fn streams() -> Vec<Vec<u8>> {
    let stream_of = |frames: &[Requests]| {
        let mut stream = Vec::new();
        for frame in frames {
            append_frame(frame, &mut stream).unwrap();
        }
        stream
    };
    values::<Requests>().chunks(10).map(stream_of).collect()
}
