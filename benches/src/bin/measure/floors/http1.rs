//! Measures hyper alone: PUTs over HTTP/1.1, with a connection for each client. The server reads the body, and sends a
//! constant response.

use std::time::Duration;

use benches::BoxError;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{HOST, HeaderValue};
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use super::{
    CLIENTS, Caller, Row, SMALL_BYTES, VALUE_BYTES, client_runtime, closed_loop, connect, listen, server_runtime,
};

pub(super) fn puts(time: Duration) -> Result<Row, BoxError> {
    let server = server_runtime()?;
    let address = server.block_on(listen(serve))?;
    client_runtime()?.block_on(async {
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            let (sender, connection) = handshake::<_, Full<Bytes>>(TokioIo::new(connect(address).await?)).await?;
            tokio::spawn(connection);
            clients.push(Client(sender));
        }
        closed_loop(clients, 1, time).await
    })
}

async fn serve(socket: TcpStream) -> Result<(), BoxError> {
    Ok(Builder::new().serve_connection(TokioIo::new(socket), service_fn(respond)).await?)
}

async fn respond(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, hyper::Error> {
    request.into_body().collect().await?;
    Ok(Response::new(Full::new(Bytes::from_static(&[7; SMALL_BYTES]))))
}

struct Client(SendRequest<Full<Bytes>>);

impl Caller for Client {
    async fn call(&mut self) -> Result<(), BoxError> {
        let head = Request::put(Uri::from_static("/v1/kv/key")).header(HOST, HeaderValue::from_static("localhost"));
        let request = head.body(Full::new(Bytes::from_static(&[7; VALUE_BYTES])))?;
        self.0.ready().await?;
        self.0.send_request(request).await?.into_body().collect().await?;
        Ok(())
    }
}
