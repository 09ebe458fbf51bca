//! Lets a node find out whether a peer reaches it at the address that it advertises.
//!
//! ```text
//!   node ── a new bidirectional stream on its connection ──▶ peer
//!   node ◀─ TLS to the address in the node's hello ───────── peer     closed at once
//!   node ◀─ one byte: whether the node was there ─────────── peer
//! ```
//!
//! An existing connection proves nothing, because the peer may have dialed another address. A node cannot dial itself
//! instead: behind NAT its published address may work only from outside. A connection allows one bidirectional stream
//! at a time, which bounds the probes of a peer.

use quinn::{Connection, RecvStream, SendStream};
use tokio::time::timeout;

use super::context::Context;
use super::dial::{self, Callee};
use crate::hello::Hello;
use crate::link::CLOSE_DONE;

/// The content of a request. A peer learns of a stream only once it has data.
const REQUEST: u8 = 0;
const REACHED: u8 = 1;
const NOT_REACHED: u8 = 0;

/// Asks the peer to dial this node, and returns whether that has succeeded.
pub(crate) async fn request(context: &Context, connection: &Connection) -> bool {
    let exchange = async {
        let (mut send, mut receive) = connection.open_bi().await.ok()?;
        send.write_all(&[REQUEST]).await.ok()?;
        send.finish().ok()?;
        receive.read_to_end(1).await.ok()
    };
    // The peer needs up to two handshake timeouts.
    timeout(3 * context.timing.handshake_timeout, exchange).await.ok().flatten() == Some(vec![REACHED])
}

/// Responds to the request of the peer with this hello.
pub(crate) async fn respond(context: &Context, peer: &Hello, mut send: SendStream, mut receive: RecvStream) {
    let probe = async {
        receive.read_to_end(1).await.ok()?;
        let callee = Callee { node: peer.node, addresses: vec![peer.address.clone()] };
        let connection = dial::connect(context, &callee, &callee.addresses).await.ok()?;
        connection.close(CLOSE_DONE, b"the address works");
        Some(REACHED)
    };
    // Allow time to resolve a name, and for TLS.
    let response = timeout(2 * context.timing.handshake_timeout, probe).await.ok().flatten().unwrap_or(NOT_REACHED);
    // If this fails, the connection is closed, and the peer's request fails too.
    let _ = send.write_all(&[response]).await;
    let _ = send.finish();
}
