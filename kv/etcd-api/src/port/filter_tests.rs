//! Tests the filter of incoming frames, with h2 as the decoder of its output.
#![allow(clippy::unwrap_used)]

use std::collections::VecDeque;
use std::time::Duration;

use bytes::BytesMut;
use http::Request;
use kv_core::listener::HostNames;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::AsyncWriteExt;

use super::authority::{AuthorityRepair, FIRST_DYNAMIC_INDEX, put_integer};
use super::filtered_socket::FilteredSocket;
use super::frames::{
    CONTINUATION, END_HEADERS, END_STREAM, FrameError, FrameFilter, HEADERS, Head, PADDED, PREFACE, PRIORITY,
};

const SETTINGS: u8 = 4;
/// h2 ignores frames of this type.
const UNKNOWN: u8 = 0x77;
/// What clients send, and what h2 must see.
const AUTHORITIES: [(&str, &str); 8] = [
    ("127.0.0.1:2379", "127.0.0.1:2379"),
    ("[::1]:2379", "[::1]:2379"),
    ("evil.example", "evil.example"),
    ("127.0.0.1:2379,127.0.0.1:2380", "."),
    ("#initially=[http://127.0.0.1:2379]", "."),
    ("http://localhost:2379", "."),
    ("/run/étcd.sock", "."),
    ("", "."),
];

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut head = BytesMut::new();
    Head { length: payload.len(), kind, flags, stream }.put(&mut head);
    [&head[..], payload].concat()
}

fn connection(frames: &[u8]) -> Vec<u8> {
    [PREFACE, &frame(SETTINGS, 0, 0, &[])[..], frames].concat()
}

/// Returns the first `count` requests that h2 accepts if it reads at most `read_bytes` at a time.
async fn requests_in(bytes: Vec<u8>, read_bytes: usize, count: usize) -> Vec<Request<()>> {
    let (mut client, server) = tokio::io::duplex(read_bytes);
    // The task's result keeps the connection open.
    let _client = tokio::spawn(async move { client.write_all(&bytes).await.map(|()| client) });
    let socket = FilteredSocket::new(tokio::io::join(server, tokio::io::sink()));
    let mut connection = h2::server::handshake(socket).await.unwrap();
    let mut accepted = Vec::new();
    while accepted.len() < count {
        let next = runtime::time::timeout(Duration::from_secs(1), connection.accept()).await;
        accepted.push(next.unwrap().unwrap().unwrap());
    }
    accepted.into_iter().map(|(request, _)| request.map(drop)).collect()
}

/// A client that chooses among all encodings of a request at random.
struct Encoder {
    rng: StdRng,
    table: VecDeque<(String, String)>,
    table_bytes_max: usize,
}

impl Encoder {
    fn request(&mut self, stream: u32, authority: &str, filler: &str) -> Vec<u8> {
        let mut block = Vec::new();
        if self.rng.random_bool(0.05) {
            self.table_bytes_max = [0, 200, 4096, 4096][self.rng.random_range(0..4)];
            put_integer(&mut block, 0x20, 5, self.table_bytes_max);
            self.evict();
        }
        let pseudo = [(":method", "POST"), (":scheme", "http"), (":authority", authority), (":path", "/a.B/C")];
        for (name, value) in pseudo.into_iter().chain([("filler", filler)]) {
            self.field(&mut block, name, value);
        }
        self.frames(stream, &block)
    }

    fn field(&mut self, block: &mut Vec<u8>, name: &str, value: &str) {
        let index_of = |position: usize| FIRST_DYNAMIC_INDEX + position;
        let static_name = (name == ":authority").then_some(1_usize);
        let dynamic_name = self.table.iter().rposition(|entry| entry.0 == name).map(index_of);
        let whole = self.table.iter().rposition(|entry| entry.0 == name && entry.1 == value).map(index_of);
        if let Some(index) = whole.or(static_name.filter(|_| value.is_empty()))
            && self.rng.random_bool(0.7)
        {
            return put_integer(block, 0x80, 7, index);
        }
        let index = [None, static_name, dynamic_name][self.rng.random_range(0..3)];
        let (flags, bits) = [(0x40, 6), (0x40, 6), (0x00, 4), (0x10, 4)][self.rng.random_range(0..4)];
        put_integer(block, flags, bits, index.unwrap_or(0));
        if index.is_none() {
            self.string(block, name);
        }
        self.string(block, value);
        if flags == 0x40 {
            self.table.push_front((name.to_owned(), value.to_owned()));
            self.evict();
        }
    }

    fn string(&mut self, block: &mut Vec<u8>, text: &str) {
        let (mut bytes, is_huffman) = (Vec::new(), self.rng.random_bool(0.5));
        if is_huffman {
            httlib_huffman::encode(text.as_bytes(), &mut bytes).unwrap();
        } else {
            bytes.extend_from_slice(text.as_bytes());
        }
        put_integer(block, if is_huffman { 0x80 } else { 0 }, 7, bytes.len());
        block.extend(bytes);
    }

    fn evict(&mut self) {
        while self.table.iter().map(|entry| 32 + entry.0.len() + entry.1.len()).sum::<usize>() > self.table_bytes_max {
            self.table.pop_back();
        }
    }

    fn frames(&mut self, stream: u32, block: &[u8]) -> Vec<u8> {
        let is_split = self.rng.random_bool(0.5);
        let (first, rest) = block.split_at(if is_split { self.rng.random_range(0..=block.len()) } else { block.len() });
        let (mut flags, mut payload) = (if is_split { END_STREAM } else { END_STREAM | END_HEADERS }, first.to_vec());
        if self.rng.random_bool(0.3) {
            flags |= PRIORITY;
            payload = [&[0, 0, 0, 0, 15][..], &payload[..]].concat();
        }
        if self.rng.random_bool(0.3) {
            flags |= PADDED;
            payload = [&[3][..], &payload[..], &[0; 3][..]].concat();
        }
        let mut frames = frame(HEADERS, flags, stream, &payload);
        if is_split {
            frames.extend(frame(CONTINUATION, 0, stream, rest));
            frames.extend(frame(CONTINUATION, END_HEADERS, stream, &[]));
        }
        // This payload looks like a header block, and must pass unchanged.
        frames.extend(frame(UNKNOWN, 0, 0, &frame(HEADERS, END_HEADERS, stream, &[0x81])));
        frames
    }
}

#[tokio::test(start_paused = true)]
async fn every_authority_arrives_in_every_encoding_however_the_bytes_are_split() {
    for seed in 0..40 {
        let mut encoder = Encoder { rng: StdRng::seed_from_u64(seed), table: VecDeque::new(), table_bytes_max: 4096 };
        let (mut frames, mut expected) = (Vec::new(), Vec::new());
        for stream in (1..200).step_by(2) {
            let (sent, seen) = AUTHORITIES[encoder.rng.random_range(0..AUTHORITIES.len())];
            let filler = "x".repeat(20 * encoder.rng.random_range(0..10_usize));
            frames.extend(encoder.request(stream, sent, &filler));
            expected.push((format!("http://{seen}/a.B/C"), filler));
        }
        let read_bytes = if seed < 30 { seed as usize + 1 } else { encoder.rng.random_range(31..20_000) };
        let requests = requests_in(connection(&frames), read_bytes, expected.len()).await;
        for (request, (uri, filler)) in requests.iter().zip(expected) {
            assert_eq!(request.uri().to_string(), uri, "seed {seed}");
            assert_eq!(request.headers()["filler"], filler, "seed {seed}");
        }
    }
}

#[test]
fn blocks_with_a_valid_authority_stay_unchanged() {
    // These are the requests of RFC 7541, C.4.1 and C.4.2.
    let first: &[u8] = b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
    let second: &[u8] = b"\x82\x86\x84\xbe\x58\x86\xa8\xeb\x10\x64\x9c\xbf";
    let mut authority = AuthorityRepair::default();
    for block in [first, second] {
        assert_eq!(authority.repair(block).unwrap(), block);
    }
}

#[tokio::test(start_paused = true)]
async fn a_replaced_authority_is_no_known_host() {
    // The authority `localhost/` is invalid, and the header `host` is a known name.
    let block = b"\x82\x86\x84\x01\x0alocalhost/\x0f\x17\x09localhost";
    let bytes = connection(&frame(HEADERS, END_STREAM | END_HEADERS, 1, block));
    let mut request = requests_in(bytes, 100, 1).await.remove(0);
    assert_eq!(request.headers()["host"], "localhost");
    let error = HostNames::default().check(&mut request).unwrap_err();
    assert!(error.to_string().contains("does not know the name"), "{error}");
}

#[test]
fn http1_passes_unchanged() {
    let (mut filter, request) = (FrameFilter::new(), b"POST /v3/kv/put HTTP/1.1\r\n\r\n\0\0\x01\x01\x04\0\0\0\x01\x81");
    for byte in request {
        filter.push(&[*byte]).unwrap();
    }
    assert_eq!(&filter.output[..], &request[..]);
}

#[test]
fn a_malformed_or_endless_header_block_is_rejected() {
    let outcome = |frames: &[u8]| FrameFilter::new().push(&connection(frames));
    let open = frame(HEADERS, 0, 1, &[0x82]);
    for frames in [
        frame(HEADERS, END_HEADERS | PADDED, 1, &[9, 0x82]),
        frame(HEADERS, END_HEADERS, 1, b"\x01\x05a"),
        frame(HEADERS, END_HEADERS, 1, &[0xff, 0x7f]),
        [open.clone(), frame(CONTINUATION, END_HEADERS, 3, &[])].concat(),
        [open.clone(), frame(SETTINGS, 0, 0, &[])].concat(),
    ] {
        assert_eq!(outcome(&frames), Err(FrameError::Malformed), "{frames:?}");
    }
    assert_eq!(outcome(&[open, frame(CONTINUATION, 0, 1, &[]).repeat(10_000)].concat()), Err(FrameError::TooLarge));
}

#[test]
fn a_random_block_at_most_triples() {
    let (mut rng, mut authority) = (StdRng::seed_from_u64(0), AuthorityRepair::default());
    for _ in 0..50_000 {
        let block: Vec<u8> = (0..rng.random_range(0..12_usize)).map(|_| rng.random::<u8>() & 0xc7).collect();
        assert!(authority.repair(&block).is_none_or(|repaired| repaired.len() <= 3 * block.len()), "{block:?}");
    }
}
