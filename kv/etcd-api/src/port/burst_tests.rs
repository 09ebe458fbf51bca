//! Tests a burst of requests on one stream, over HTTP/2 with the port's settings.
#![allow(clippy::unwrap_used)]

use bytes::{Buf, BufMut, BytesMut};
use etcd_proto::{WatchCreateRequest, WatchRequest, WatchResponse, watch_request};
use prost::Message;
use tokio::io::DuplexStream;

use super::*;
use crate::test_node::TestNode;

/// The documented maximum of one stream.
const WATCHES: i64 = 32_768;

fn connect(node: &TestNode) -> DuplexStream {
    let (client_end, server_end) = tokio::io::duplex(1 << 20);
    let (api, sender) = (Arc::new(Server::new(node.store.clone())), node.client.clone());
    let service = service_fn(move |request: Request<Incoming>| {
        let (api, sender) = (api.clone(), sender.clone());
        async move { Ok::<_, Infallible>(api.call(request.map(Body::new), sender).await) }
    });
    let socket = TokioIo::new(CoalescingSocket(FilteredSocket::new(server_end)));
    tokio::spawn(protocols().serve_connection(socket, service).into_owned());
    client_end
}

fn create_request(number: i64) -> Bytes {
    let create = WatchCreateRequest { key: number.to_string().into(), ..WatchCreateRequest::default() };
    let message = WatchRequest { request: Some(watch_request::Request::CreateRequest(create)) }.encode_to_vec();
    let mut bytes = vec![0_u8];
    bytes.put_u32(message.len() as u32);
    bytes.extend(message);
    bytes.into()
}

#[tokio::test(start_paused = true)]
async fn all_watches_of_a_stream_can_be_created_at_once() {
    let node = TestNode::new();
    // The client's h2 has the same limit for small frames.
    let handshake = h2::client::Builder::new().data_frame_budget(1 << 30).handshake::<_, Bytes>(connect(&node));
    let (client, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    let mut client = client.ready().await.unwrap();
    let call = Request::post("http://localhost/etcdserverpb.Watch/Watch").header("content-type", "application/grpc");
    let (response, mut requests) = client.send_request(call.body(()).unwrap(), false).unwrap();
    for number in 0..WATCHES {
        // Each request gets a frame of its own.
        requests.send_data(create_request(number), false).unwrap();
    }

    let (mut body, mut received) = (response.await.unwrap().into_body(), BytesMut::new());
    for number in 0..WATCHES {
        // A response has less than 256 bytes, so the last byte of its prefix is its length.
        while received.len() < 5 || received.len() < 5 + usize::from(received[4]) {
            let data = runtime::time::timeout(Duration::from_secs(60), body.data()).await.unwrap().unwrap().unwrap();
            body.flow_control().release_capacity(data.len()).unwrap();
            received.extend_from_slice(&data);
        }
        let length = usize::from(received[4]);
        let created = WatchResponse::decode(&received[5..5 + length]).unwrap();
        assert_eq!((created.watch_id, created.created, created.canceled), (number, true, false));
        received.advance(5 + length);
    }
}
