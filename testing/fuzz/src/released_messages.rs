//! Reads the messages that each release has recorded in `testing/releases`, so that a change of a wire format fails.
//!
//! A line has the bytes of one message in hexadecimal, and then the message's value. Both must stay the same: the bytes
//! alone would survive an exchange of two fields of one type.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};

use consensus_api::{Lane, SeededRandom, codec};
use kv_api::Secret;
use kv_api::wire::shared_watches::{WatchCommand, WatchMessage};
use kv_api::wire::{ClientHello, Requests, ServerHello, ServerMessage, WatchEvent, WatchRequest, hello};
use replica::testing::{BulkMessage, EarlyReply};
use serde::Serialize;
use serde::de::DeserializeOwned;
use transport_quic::HandshakeRejection;
use transport_quic::testing::{InvalidFrame, PeerHello, with_hello_prefix, write_frames};

use crate::encoding::{payload_of, random_value};
use crate::engines::ServiceMessage;

const ATTEMPTS: usize = 100_000;
const REMEDY: &str = "the format of a release must not change; see docs/stability.md";

/// The file of one type of message.
struct Recording {
    name: &'static str,
    record: fn() -> String,
    check: fn(&str),
}

const fn recording<T: Serialize + DeserializeOwned + Debug>(name: &'static str) -> Recording {
    Recording { name, record: record::<T>, check: check::<T> }
}

/// The messages between nodes. They may change together with [`transport_quic::PROTOCOL_VERSION`].
const PEER_RECORDINGS: [Recording; 10] = [
    recording::<engine_raft::Message>("raft"),
    recording::<engine_multipaxos::Message>("paxos"),
    recording::<engine_quepaxa::Message>("quepaxa"),
    recording::<ServiceMessage>("any-engine"),
    recording::<BulkMessage>("replica"),
    recording::<EarlyReply>("early-reply"),
    recording::<PeerHello>("peer-hello"),
    recording::<HandshakeRejection>("peer-rejection"),
    recording::<InvalidFrame>("invalid-frame"),
    Recording { name: "headers", record: headers, check: |text| assert_eq!(headers(), text, "{REMEDY}") },
];

/// The messages between a node and the Rust client.
const CLIENT_RECORDINGS: [Recording; 9] = [
    recording::<ClientHello>("client-hello"),
    recording::<ServerHello>("server-hello"),
    recording::<Requests>("requests"),
    recording::<ServerMessage>("responses"),
    recording::<WatchRequest>("watch-request"),
    recording::<WatchEvent>("watch-event"),
    recording::<WatchCommand>("watch-command"),
    recording::<WatchMessage>("watch-message"),
    recording::<Option<Secret>>("password-ticket"),
];

/// Returns the recordings in a release's folder `messages` that this build must read.
fn recordings_in(folder: &Path) -> impl Iterator<Item = Recording> {
    let peer_hello = format!("\n{} the hello of a peer\n", hex(&with_hello_prefix(b"body")));
    let has_this_version = fs::read_to_string(folder.join("headers")).unwrap().contains(&peer_hello);
    CLIENT_RECORDINGS.into_iter().chain(PEER_RECORDINGS.into_iter().filter(move |_| has_this_version))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn line_of<T: Serialize + Debug>(message: &T) -> String {
    format!("{} {message:?}", hex(&codec::encode(message).unwrap()))
}

/// Returns the headers of frames and hellos, with their protocol versions.
fn headers() -> String {
    let frames = Lane::ALL.map(|lane| format!("{} {lane:?}\n", hex(&write_frames(&[(lane, "payload".into())]))));
    let (peer, client) = (hex(&with_hello_prefix(b"body")), hex(&hello::encode(&()).unwrap()));
    format!("{}{peer} the hello of a peer\n{client} the hello of a client\n", frames.concat())
}

/// Generates messages, and keeps those in which two names of types or variants follow each other for the first time.
/// Each attempt begins like a message that was kept, so the search also reaches nested variants.
fn record<T: Serialize + DeserializeOwned + Debug>() -> String {
    let (mut random, mut pairs, mut payloads) = (SeededRandom::new(1), BTreeSet::new(), vec![Vec::new()]);
    let mut lines = String::new();
    for _ in 0..ATTEMPTS {
        let earlier = &payloads[random.below(payloads.len() as u64) as usize];
        let prefix = &earlier[..random.below(earlier.len() as u64 + 1) as usize];
        let Some(message) = random_value::<T>(prefix, &mut random) else { continue };
        let (value, known) = (format!("Start {message:?} End"), pairs.len());
        let words = value.split(|c: char| !c.is_alphanumeric());
        let names: Vec<&str> = words.filter(|word| word.starts_with(char::is_uppercase)).collect();
        pairs.extend(names.windows(2).map(<[&str]>::concat));
        if pairs.len() > known {
            payloads.push(payload_of(&message));
            lines += &(line_of(&message) + "\n");
        }
    }
    lines
}

fn check<T: Serialize + DeserializeOwned + Debug>(text: &str) {
    assert!(!text.is_empty(), "no {} is recorded", std::any::type_name::<T>());
    for line in text.lines() {
        let digits = line.split(' ').next().unwrap();
        let byte_at = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
        let bytes: Vec<u8> = (0..digits.len()).step_by(2).map(byte_at).collect();
        let message: T = codec::decode(&bytes).unwrap_or_else(|error| panic!("{line}: {error}; {REMEDY}"));
        assert_eq!(line_of(&message), line, "{REMEDY}");
    }
}

fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../releases")
}

#[test]
fn the_messages_of_every_release_have_the_same_bytes_and_values() {
    let paths = fs::read_dir(releases()).unwrap().map(|entry| entry.unwrap().path());
    let folders: Vec<PathBuf> = paths.map(|path| path.join("messages")).filter(|path| path.is_dir()).collect();
    assert!(!folders.is_empty());
    for (folder, recording) in folders.iter().flat_map(|folder| recordings_in(folder).map(move |it| (folder, it))) {
        (recording.check)(&fs::read_to_string(folder.join(recording.name)).unwrap());
    }
}

mod manual {
    use super::*;

    #[test]
    #[ignore = "writes into the repository: make record-release"]
    fn record_this_release() {
        let folder = releases().join(env!("CARGO_PKG_VERSION")).join("messages");
        fs::create_dir_all(&folder).unwrap();
        for recording in CLIENT_RECORDINGS.into_iter().chain(PEER_RECORDINGS) {
            fs::write(folder.join(recording.name), (recording.record)()).unwrap();
        }
    }
}
