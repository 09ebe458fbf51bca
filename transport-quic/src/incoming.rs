//! Accepts connections, authenticates them, and reads the lanes of peers.

use std::sync::Arc;

use bytes::Bytes;
use consensus_api::{Incoming as IncomingMessage, NodeId, codec};
use quinn::{Connection, Incoming, RecvStream};
use rustls_pki_types::CertificateDer;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::debug;

use crate::address_limit::AddressLimit;
use crate::cert_name::{CertificateName, CertificateRole};
use crate::endpoint;
use crate::frame::{FrameError, FrameReader};
use crate::handshake;
use crate::handshake_rejection::HandshakeRejection;
use crate::hello::Hello;
use crate::link::{CLOSE_BAD_FRAME, CLOSE_DONE, Link, LinkError, close_rejected, rejection_of};
use crate::peer_tls::certificate_of;
use crate::peers::address_probe;
use crate::peers::context::SharedContext;
use crate::rejections::{Rejection, RejectionCause};

/// The maximum number of incoming connections that belong to peers or are not authenticated yet.
pub const CONNECTIONS_MAX: usize = 1024;
/// The maximum number of such connections from one IP address, so that its unfinished handshakes do not keep peers out.
pub const CONNECTIONS_PER_ADDRESS_MAX: usize = 256;
/// With this many connections, a sender must first validate its address (RFC 9000 §8.1.2), which costs one round trip.
/// Established peers count too, but each has only one incoming connection, so they stay far below this number.
const UNVALIDATED_MAX: usize = 128;
/// The maximum number of chunks that are read from a stream at once.
const CHUNKS: usize = 64;

/// Accepts connections until the endpoint is closed. Dropping the future closes all of them.
pub(crate) async fn accept(context: SharedContext) {
    let mut connections = JoinSet::new();
    let limit = AddressLimit::new(CONNECTIONS_PER_ADDRESS_MAX);
    loop {
        tokio::select! {
            incoming = context.endpoint.accept() => match incoming {
                Some(incoming) if connections.len() >= UNVALIDATED_MAX && !incoming.remote_address_validated() => {
                    // Fails only for a validated address.
                    let _ = incoming.retry();
                }
                Some(incoming) if connections.len() < CONNECTIONS_MAX => match limit.add(incoming.remote_address().ip()) {
                    Some(permit) => {
                        let context = context.clone();
                        connections.spawn(async move {
                            serve(context, incoming).await;
                            drop(permit);
                        });
                    }
                    None => refuse(&context, incoming),
                },
                Some(incoming) => refuse(&context, incoming),
                None => return,
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

fn refuse(context: &SharedContext, incoming: Incoming) {
    context.counters.limited_connection();
    incoming.refuse();
}

async fn serve(context: SharedContext, incoming: Incoming) {
    let limit = context.timing.handshake_timeout;
    let from = incoming.remote_address();
    let connection = match timeout(limit, async { Ok::<_, LinkError>(incoming.accept()?.await?) }).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return record_failure(&context, None, &error),
        Err(_) => return debug!(%from, "handshake timed out"),
    };
    if connection.peer_identity().is_none() {
        return connection.close(CLOSE_DONE, b"a peer needs a node certificate");
    }
    endpoint::apply_peer_limits(&connection, &context.limits);
    serve_peer(&context, connection).await;
}

async fn serve_peer(context: &SharedContext, connection: Connection) {
    let limit = context.timing.handshake_timeout;
    let mut certified = None;
    let link = timeout(limit, handshake(context, &connection, &mut certified)).await;
    match link.map_err(|_| LinkError::TimedOut).flatten() {
        Ok(link) => {
            let _meter = context.counters.meter(&connection);
            context.while_trusted(&connection, read_lanes(context, &link)).await;
            context.peers.write().remove_incoming(context, &link);
            // The peer may reject this node while this connection is the only one between them, so the rejection is
            // recorded here too.
            if let Some(rejection) = connection.close_reason().as_ref().and_then(rejection_of) {
                context.rejections.record(Some(link.hello.node), &rejection);
            }
        }
        Err(error) => {
            if let LinkError::Rejected(reason) = &error {
                close_rejected(&connection, reason);
            }
            record_failure(context, certified, &error);
        }
    }
}

fn record_failure(context: &SharedContext, peer: Option<NodeId>, error: &LinkError) {
    debug!(peer = peer.map(|node| node.0), %error, "connection not accepted");
    if let Some(rejection) = error.rejection() {
        context.rejections.record(peer, &rejection);
    }
}

/// Exchanges hellos and adds the peer. `certified` is set as soon as the certificate proves a node of this cluster.
async fn handshake(
    context: &SharedContext,
    connection: &Connection,
    certified: &mut Option<NodeId>,
) -> Result<Link, LinkError> {
    let certificate = certificate_of(connection).ok_or(HandshakeRejection::Malformed)?;
    // The authority may also sign for other clusters, whose nodes must not be taken for peers with the same id.
    if let Ok(name) = CertificateName::of_certificate(&certificate)
        && context.tls().is_own_cluster(&name)
        && let CertificateRole::Node(node) = name.role()
    {
        *certified = Some(*node);
    }
    let (hello, stream) = handshake::receive(connection).await?;
    check_certificate(context, connection, &certificate, &hello).await?;
    *certified = Some(hello.node);
    context.record_other_cluster(&hello);
    let link = Link { connection: connection.clone(), hello };
    context.peers.write().add_incoming(context, &link)?;
    if let Err(error) = handshake::reply(connection, stream, &context.hello()).await {
        context.peers.write().remove_incoming(context, &link);
        return Err(error);
    }
    Ok(link)
}

async fn check_certificate(
    context: &SharedContext,
    connection: &Connection,
    certificate: &CertificateDer<'_>,
    hello: &Hello,
) -> Result<(), HandshakeRejection> {
    let tls = context.tls();
    let Some(host) = tls.check_peer(certificate, hello.node, std::slice::from_ref(&hello.address))? else {
        return Ok(());
    };
    let members = context.peers.read().policy.member_addresses();
    tls.check_peer_host(&host, &hello.address, connection.remote_address().ip(), &members).await
}

/// Reads all streams of the peer until the connection ends.
async fn read_lanes(context: &SharedContext, link: &Link) {
    let mut readers = JoinSet::new();
    let failed = loop {
        tokio::select! {
            stream = link.connection.accept_uni() => match stream {
                Ok(stream) => {
                    readers.spawn(read_lane(Arc::clone(context), link.hello.node, stream));
                }
                Err(_) => break None,
            },
            streams = link.connection.accept_bi() => match streams {
                Ok((send, receive)) => {
                    let (context, hello) = (Arc::clone(context), link.hello.clone());
                    readers.spawn(async move {
                        address_probe::respond(&context, &hello, send, receive).await;
                        Ok(())
                    });
                }
                Err(_) => break None,
            },
            Some(read) = readers.join_next() => match read {
                Ok(Ok(())) => {}
                Ok(Err(error)) => break Some(error),
                Err(_) => break None,
            },
        }
    };
    match failed {
        Some(error) => {
            let rejection = Rejection { by_peer: false, cause: RejectionCause::Frame(error.to_string()) };
            context.rejections.record(Some(link.hello.node), &rejection);
            // If encoding fails, the close code still tells that a frame was invalid.
            link.connection.close(CLOSE_BAD_FRAME, &codec::encode(&error).unwrap_or_default());
        }
        None => link.connection.close(CLOSE_DONE, b"no longer used"),
    }
}

/// Reads one stream to its end. A broken connection is not an error here: `read_lanes` detects it.
async fn read_lane(context: SharedContext, from: NodeId, mut stream: RecvStream) -> Result<(), FrameError> {
    let mut frames = FrameReader::new(context.limits.frame_bytes_max);
    let mut chunks: [Bytes; CHUNKS] = std::array::from_fn(|_| Bytes::new());
    let mut batch: Vec<IncomingMessage> = Vec::new();
    while let Ok(read) = stream.read_chunks(&mut chunks).await {
        let Some(count) = read else { return frames.finish() };
        let scope = context.scope();
        for chunk in &mut chunks[..count] {
            let chunk = std::mem::take(chunk);
            frames.read(&chunk, scope.as_ref(), |lane, payload| batch.push(IncomingMessage { from, lane, payload }))?;
        }
        if let Some(first) = batch.first() {
            let lane = first.lane;
            context.counters.received(lane, &batch);
            context.inbox.deliver(lane, &mut batch).await;
        }
    }
    Ok(())
}
