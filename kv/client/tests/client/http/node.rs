//! A scripted node: it answers requests as a test says, and records them.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinHandle;

/// What the node does with a request after reading it.
#[derive(Clone, Debug)]
pub(crate) enum Action {
    Response {
        status: u16,
        headers: Vec<(&'static str, &'static str)>,
        body: String,
    },
    /// Redirects to the leader at this location.
    Redirect(String),
    Disconnect,
    Hang,
    /// Does something after a delay.
    Delay {
        after: Duration,
        action: Box<Action>,
    },
}

impl Action {
    pub(crate) fn ok(body: serde_json::Value) -> Action {
        Action::Response { status: 200, headers: vec![], body: body.to_string() }
    }

    pub(crate) fn error(status: u16, code: &str) -> Action {
        let body = serde_json::json!({"error": code, "message": format!("about {code}"), "leader": 2});
        Action::Response { status, headers: vec![], body: body.to_string() }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Seen {
    pub(crate) line: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

#[derive(Debug, Default)]
struct Script {
    actions: VecDeque<Action>,
    seen: Vec<Seen>,
    connections: usize,
    probes: usize,
    /// Whether the node leaves probes outstanding.
    is_paused: bool,
}

#[derive(Debug)]
pub(crate) struct FakeHttpNode {
    pub(crate) address: SocketAddr,
    script: Arc<Mutex<Script>>,
    task: JoinHandle<()>,
}

impl Drop for FakeHttpNode {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl FakeHttpNode {
    /// A node that takes one action for each request, and disconnects when there are none left.
    pub(crate) async fn start(actions: impl IntoIterator<Item = Action>) -> FakeHttpNode {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let script = Arc::new(Mutex::new(Script { actions: actions.into_iter().collect(), ..Script::default() }));
        let task = tokio::spawn(serve(listener, script.clone()));
        FakeHttpNode { address, script, task }
    }

    /// A node that accepts connections, but responds to nothing.
    pub(crate) async fn paused() -> FakeHttpNode {
        let node = FakeHttpNode::start(vec![Action::Hang; 100]).await;
        node.script.lock().unwrap().is_paused = true;
        node
    }

    /// Replaces the remaining actions.
    pub(crate) fn set_actions(&self, actions: impl IntoIterator<Item = Action>) {
        self.script.lock().unwrap().actions = actions.into_iter().collect();
    }

    pub(crate) fn probes(&self) -> usize {
        self.script.lock().unwrap().probes
    }

    pub(crate) fn endpoint(&self) -> String {
        self.address.to_string()
    }

    pub(crate) fn seen(&self) -> Vec<Seen> {
        self.script.lock().unwrap().seen.clone()
    }

    pub(crate) fn connections(&self) -> usize {
        self.script.lock().unwrap().connections
    }
}

/// A bound port that refuses every connection.
#[derive(Debug)]
pub(crate) struct ClosedPort(TcpSocket);

impl ClosedPort {
    pub(crate) fn new() -> ClosedPort {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        ClosedPort(socket)
    }

    pub(crate) fn endpoint(&self) -> String {
        self.0.local_addr().unwrap().to_string()
    }
}

async fn serve(listener: TcpListener, script: Arc<Mutex<Script>>) {
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        script.lock().unwrap().connections += 1;
        let script = script.clone();
        let response = service_fn(move |request| respond(script.clone(), request));
        let connection = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), response);
        // Fails if the script disconnects.
        tokio::spawn(async move { connection.await.is_ok() });
    }
}

async fn respond(
    script: Arc<Mutex<Script>>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Disconnected> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(|_| Disconnected)?.to_bytes();
    let line = format!("{} {}", head.method, head.uri);
    let mut action = {
        let mut script = script.lock().unwrap();
        if line == "GET /health/live" {
            script.probes += 1;
            if script.is_paused { Action::Hang } else { Action::ok(serde_json::Value::Null) }
        } else if line == "GET /v1/members?consistency=stale" {
            // A long-running client asks this at times that no script can foresee.
            Action::error(503, "no_leader")
        } else {
            script.seen.push(Seen { line, headers: head.headers, body });
            script.actions.pop_front().unwrap_or(Action::Disconnect)
        }
    };
    while let Action::Delay { after, action: later } = action {
        tokio::time::sleep(after).await;
        action = *later;
    }
    match action {
        Action::Response { status, headers, body } => {
            let response = Response::builder().status(status);
            let response = headers.into_iter().fold(response, |response, (name, value)| response.header(name, value));
            Ok(response.body(Full::new(body.into())).unwrap())
        }
        Action::Redirect(location) => {
            let body = serde_json::json!({"error": "not_leader", "message": "another node leads", "leader": 2});
            let response = Response::builder().status(307).header("location", location);
            Ok(response.body(Full::new(body.to_string().into())).unwrap())
        }
        Action::Disconnect | Action::Delay { .. } => Err(Disconnected),
        Action::Hang => match std::future::pending::<Infallible>().await {},
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the script disconnects")]
struct Disconnected;
