//! What a connection says about its liveness, and why it closes, as raw frames.

use std::time::Duration;

use kv_api::wire::{ClientRequest, FrameReader, Requests, ServerMessage, append_frame};
use kv_core::testing::{FakeLog, anonymous};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::watch;

use super::{WINDOW, get, put};
use crate::native::connection;

struct RawClient {
    stream: DuplexStream,
    frames: FrameReader,
    _stop: watch::Sender<()>,
}

impl RawClient {
    fn connect(log: &std::sync::Arc<FakeLog>) -> RawClient {
        RawClient::connect_with_buffer(log, 4 << 20)
    }

    fn connect_with_buffer(log: &std::sync::Arc<FakeLog>, buffer_bytes: usize) -> RawClient {
        let ((stream, served), stop) = (tokio::io::duplex(buffer_bytes), watch::Sender::new(()));
        tokio::spawn(connection::serve(
            log.service(),
            anonymous(),
            Box::new(served),
            Box::pin(futures_util::stream::pending()),
            stop.subscribe(),
        ));
        RawClient { stream, frames: FrameReader::new(), _stop: stop }
    }

    async fn exchange(&mut self, bytes: &[u8]) -> ServerMessage {
        self.stream.write_all(bytes).await.unwrap();
        while !self.frames.has_frame() {
            let read = runtime::time::timeout(Duration::from_secs(20), self.stream.read_buf(self.frames.space())).await;
            assert_ne!(read.unwrap().unwrap(), 0);
        }
        self.frames.next_message().unwrap().unwrap()
    }
}

fn frame(requests: impl IntoIterator<Item = ClientRequest>) -> Vec<u8> {
    let mut frame = Vec::new();
    append_frame(&Requests { timeout_ms: 60_000, requests: requests.into_iter().collect() }, &mut frame).unwrap();
    frame
}

#[tokio::test]
async fn a_probe_gets_its_response_while_a_write_waits_for_the_log() {
    let log = FakeLog::alone();
    let (mut client, _closed) = (RawClient::connect(&log), log.gate.lock().await);
    assert_eq!(client.exchange(&[frame([put(1, 1)]), frame([])].concat()).await, ServerMessage::Alive);
}

#[tokio::test]
async fn a_frame_that_arrives_slowly_is_acknowledged() {
    let (mut client, frame) = (RawClient::connect(&FakeLog::alone()), frame([put(1, 10_000)]));
    assert_eq!(client.exchange(&self::frame([])).await, ServerMessage::Alive);
    for part in [&frame[..4000], &frame[4000..8000]] {
        runtime::time::sleep(Duration::from_millis(3)).await;
        assert_eq!(client.exchange(part).await, ServerMessage::Receiving);
    }
    assert!(matches!(client.exchange(&frame[8000..]).await, ServerMessage::Responses(_)));
}

#[tokio::test(start_paused = true)]
async fn a_node_says_when_it_stops_reading_and_when_it_reads_again() {
    let log = FakeLog::alone();
    *log.barrier_delay.lock() = Duration::from_secs(1);
    let mut client = RawClient::connect(&log);
    let full = frame((0..WINDOW as u64).map(|id| get(id, "k", kv_api::protocol::Consistency::Linearizable)));
    assert_eq!(client.exchange(&full).await, ServerMessage::Busy);
    assert!(matches!(client.exchange(&[]).await, ServerMessage::Responses(_)));
    assert_eq!(client.exchange(&[]).await, ServerMessage::Alive);
}

#[tokio::test]
async fn a_node_is_busy_until_it_has_decoded_a_large_frame() {
    let log = FakeLog::alone();
    let (mut client, _closed, frame) = (RawClient::connect(&log), log.gate.lock().await, frame([put(1, 1 << 20)]));
    for (part, expected) in [(&frame[..100], ServerMessage::Busy), (&frame[100..], ServerMessage::Alive)] {
        let mut message = client.exchange(part).await;
        while message == ServerMessage::Receiving {
            message = client.exchange(&[]).await;
        }
        assert_eq!(message, expected);
    }
    assert_eq!(client.exchange(&self::frame([])).await, ServerMessage::Alive);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reads_nothing_for_ten_seconds_is_disconnected() {
    let log = FakeLog::alone();
    let mut writer = RawClient::connect(&log);
    let command = kv_api::Command::Put { key: "k".into(), value: vec![0; 10_000].into(), expect: kv_api::Expect::Any };
    let request = kv_api::wire::Request::Write(command.into());
    let mut message = writer.exchange(&frame([ClientRequest { id: 1, request }])).await;
    while !matches!(message, ServerMessage::Responses(_)) {
        message = writer.exchange(&[]).await;
    }
    for (pause_s, is_served) in [(9, true), (11, false)] {
        let (mut client, mut part) = (RawClient::connect_with_buffer(&log, 1000), [0; 1000]);
        client.stream.write_all(&frame([get(1, "k", kv_api::protocol::Consistency::Stale)])).await.unwrap();
        client.stream.read_exact(&mut part).await.unwrap();
        for _ in 0..2 {
            runtime::time::sleep(Duration::from_secs(pause_s)).await;
            // The buffer was filled before the pause.
            let _ = client.stream.read_exact(&mut part).await;
        }
        assert_eq!(client.stream.read_exact(&mut part).await.is_ok(), is_served, "{pause_s} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_frame_that_stops_arriving_closes_the_connection_with_the_reason() {
    let (mut client, frame) = (RawClient::connect(&FakeLog::alone()), frame([put(1, 300_000)]));
    assert_eq!(client.exchange(&frame[..100]).await, ServerMessage::Busy);
    let closed = client.exchange(&[]).await;
    assert!(
        matches!(&closed, ServerMessage::Closed(reason) if reason.contains("did not arrive in time")),
        "{closed:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_request_that_arrives_while_the_client_does_not_read_gets_its_response() {
    let log = FakeLog::alone();
    let mut client = RawClient::connect_with_buffer(&log, 100);
    // The responses do not fit into the buffer.
    let gets = (0..90).map(|id| get(id, "k", kv_api::protocol::Consistency::Stale));
    client.stream.write_all(&frame(gets)).await.unwrap();
    runtime::time::sleep(Duration::from_secs(1)).await;
    client.stream.write_all(&frame([])).await.unwrap();
    runtime::time::sleep(Duration::from_secs(1)).await;
    assert!(matches!(client.exchange(&[]).await, ServerMessage::Responses(responses) if responses.len() == 90));
    assert_eq!(client.exchange(&[]).await, ServerMessage::Alive);
}

#[tokio::test(start_paused = true)]
async fn a_write_does_not_wait_for_the_earlier_writes_of_its_connection() {
    let log = FakeLog::alone();
    let (mut client, closed) = (RawClient::connect(&log), log.gate.lock().await);
    for id in 0..100 {
        assert_eq!(client.exchange(&[frame([put(id, 1)]), frame([])].concat()).await, ServerMessage::Alive);
        runtime::time::sleep(Duration::from_millis(6)).await;
        assert_eq!(log.batches.lock().len() as u64, id + 1);
    }
    drop(closed);
    let mut responded = 0;
    while responded < 100 {
        let ServerMessage::Responses(responses) = client.exchange(&[]).await else { panic!("no responses") };
        responded += responses.len();
    }
}

#[tokio::test]
async fn an_oversized_frame_closes_the_connection_with_the_reason() {
    let closed = RawClient::connect(&FakeLog::alone()).exchange(&u32::MAX.to_le_bytes()).await;
    assert!(matches!(&closed, ServerMessage::Closed(reason) if reason.contains("over the limit")), "{closed:?}");
}

#[tokio::test]
async fn a_removed_node_sends_no_client_to_the_leader_that_it_knew_last() {
    use consensus_api::{Member, Membership, NodeId, StoreId};
    let member = |node: u64| (NodeId(node), Member { address: format!("h:{node}"), store: StoreId(7), priority: 0 });
    let log = FakeLog::alone();
    for (nodes, expected) in [([1, 2], Some(NodeId(2))), ([2, 3], None)] {
        log.status.lock().engine.membership = Membership::of_voters(nodes.map(member)).into();
        log.status.lock().engine.leader = Some(NodeId(2));
        assert_eq!(crate::native::view::View::of(&log.service()).leader.node, expected);
    }
}

#[tokio::test]
async fn a_node_whose_quorum_is_silent_names_no_leader() {
    let log = FakeLog::alone();
    log.status.lock().engine.leader = Some(consensus_api::NodeId(1));
    log.status.lock().is_quorum_silent = true;
    assert_eq!(crate::native::view::View::of(&log.service()).leader.node, None);
}
