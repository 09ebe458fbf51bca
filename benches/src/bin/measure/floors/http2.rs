//! Measures h2 alone: unary calls with the headers and the trailers of gRPC, and without protocol buffers. Both sides
//! turn vectored writes off, because h2 would otherwise make a system call for each value.

use std::time::Duration;

use benches::BoxError;
use bytes::Bytes;
use etcd_proto::socket::CoalescingSocket;
use h2::RecvStream;
use h2::client::SendRequest;
use h2::server::SendResponse;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, TE};
use hyper::{Request, Response};
use tokio::net::TcpStream;

use super::{CLIENTS, Caller, Row, client_runtime, closed_loop, connect, listen, server_runtime};

/// As in `kv-service bench`, up to ten clients share a connection.
const CONNECTIONS: usize = CLIENTS.div_ceil(10);
const GRPC: &str = "application/grpc";

/// Measures calls whose messages have these sizes.
pub(super) fn calls(request_bytes: usize, response_bytes: usize, time: Duration) -> Result<Row, BoxError> {
    let (request, response) = (Bytes::from(vec![7_u8; request_bytes]), Bytes::from(vec![7_u8; response_bytes]));
    let server = server_runtime()?;
    let address = server.block_on(listen(move |socket| serve(socket, response.clone())))?;
    let head = Request::post(format!("http://{address}/etcdserverpb.KV/Put"));
    let head = head.header(CONTENT_TYPE, GRPC).header(TE, "trailers").body(())?;
    client_runtime()?.block_on(async {
        let mut senders = Vec::new();
        for _ in 0..CONNECTIONS {
            let (sender, connection) = h2::client::handshake(CoalescingSocket(connect(address).await?)).await?;
            tokio::spawn(connection);
            senders.push(sender);
        }
        let client = |sender| Client { sender, head: head.clone(), message: request.clone() };
        let clients: Vec<Client> = senders.iter().cycle().take(CLIENTS).cloned().map(client).collect();
        closed_loop(clients, 1, time).await
    })
}

async fn serve(socket: TcpStream, message: Bytes) -> Result<(), BoxError> {
    let mut connection = h2::server::handshake(CoalescingSocket(socket)).await?;
    while let Some(call) = connection.accept().await {
        let (request, sender) = call?;
        tokio::spawn(respond(request.into_body(), sender, message.clone()));
    }
    Ok(())
}

async fn respond(mut body: RecvStream, mut sender: SendResponse<Bytes>, message: Bytes) -> Result<(), BoxError> {
    read_data(&mut body).await?;
    let head = Response::builder().header(CONTENT_TYPE, HeaderValue::from_static(GRPC)).body(())?;
    let mut stream = sender.send_response(head, false)?;
    stream.send_data(message, false)?;
    let mut trailers = HeaderMap::new();
    trailers.insert(HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
    Ok(stream.send_trailers(trailers)?)
}

async fn read_data(body: &mut RecvStream) -> Result<(), h2::Error> {
    while let Some(part) = body.data().await {
        let bytes = part?.len();
        body.flow_control().release_capacity(bytes)?;
    }
    Ok(())
}

struct Client {
    sender: SendRequest<Bytes>,
    head: Request<()>,
    message: Bytes,
}

impl Caller for Client {
    async fn call(&mut self) -> Result<(), BoxError> {
        let mut sender = self.sender.clone().ready().await?;
        let (response, mut stream) = sender.send_request(self.head.clone(), false)?;
        stream.send_data(self.message.clone(), true)?;
        let mut body = response.await?.into_body();
        read_data(&mut body).await?;
        body.trailers().await?.ok_or("the response has no trailers")?;
        Ok(())
    }
}
