//! The exchange of hellos with a client.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kv_api::Secret;
use kv_api::protocol::ErrorCode;
use kv_api::wire::hello::{self};
use kv_api::wire::{ClientHello, Failure, HelloError, HelloRejection, Purpose, ServerHello, Welcome};
use kv_core::Service;
use kv_core::auth::{Caller, Need, Principal};
use kv_core::listener::{Busy, Connection, Stream, close_with};
use runtime::time::timeout;
use tokio::io::AsyncReadExt;

use super::failure;
use super::outgoing::write_all;
use super::request_queue::WINDOW;
use super::view::View;

/// The time limit for the exchange.
const TIMEOUT: Duration = Duration::from_secs(5);
const TOO_MANY_CLIENTS: &str = "too many clients are connected for the node's file limit, --connections-per-address or the \
                                share of one user; close some, or try another node";
const TOO_OLD: &str = "this node does not serve clients of version 0.1; build the client with kv-client 0.2 or later";

/// A client that is served.
pub(super) struct Greeted {
    pub(super) principal: Arc<Principal>,
    pub(super) purpose: Purpose,
    /// Counts the connection against the limits of its address and its user.
    pub(super) busy: Busy,
}

/// Reads the client's hello and responds to it. Fails if the client is not served.
pub(super) async fn exchange(
    service: &Service,
    caller: Caller,
    counted: &Arc<Connection>,
    stream: &mut dyn Stream,
) -> Result<Greeted, HelloError> {
    let admitting = async {
        let hello = hello::decode(&read_body(stream).await?)?;
        let ticket = hello::decode(&read_body(stream).await?)?;
        Ok(admit(service, caller, counted, hello, ticket).await)
    };
    let (response, error) = match timeout(TIMEOUT, admitting).await.map_err(HelloError::lost)? {
        Ok(Ok(greeted)) => {
            let mut welcome = hello::encode(&ServerHello::Welcome(welcome(service)))?;
            // A long chain of certificates may not fit. The client then does without a ticket.
            let ticket = hello::encode(&service.auth().issue_ticket(&greeted.principal));
            welcome.extend(ticket.or_else(|_| hello::encode(&None::<Secret>))?);
            write_all(stream, &welcome).await.map_err(HelloError::lost)?;
            return Ok(greeted);
        }
        Ok(Err(NotServed::Rejected(rejection))) => {
            (ServerHello::Rejected(rejection.clone()), HelloError::Rejected(rejection))
        }
        Ok(Err(NotServed::Unavailable(failure))) => {
            (ServerHello::Unavailable(failure.clone()), HelloError::lost(failure.message))
        }
        // Respond anyway, because the prefix of the response tells the client this node's protocol version.
        Err(error @ HelloError::Version { .. }) => {
            (ServerHello::Unavailable(Failure { code: ErrorCode::BadInput, message: String::new() }), error)
        }
        Err(error) => return Err(error),
    };
    close_with(stream, &hello::encode(&response)?).await;
    Err(error)
}

/// Tells a client that has not offered [`ALPN`](kv_api::wire::ALPN) to upgrade. Of all responses, only this rejection makes
/// such a client stop at once and show the message.
pub(super) async fn refuse_other_protocol(from: IpAddr, stream: &mut dyn Stream) {
    tracing::debug!(%from, error = TOO_OLD, "client not accepted");
    let rejection = ServerHello::Rejected(HelloRejection::Unauthenticated { message: TOO_OLD.to_owned() });
    close_with(stream, &hello::encode(&rejection).unwrap_or_default()).await;
}

/// Why a valid hello is not accepted.
enum NotServed {
    Rejected(HelloRejection),
    /// The client should try another node.
    Unavailable(Failure),
}

async fn admit(
    service: &Service,
    caller: Caller,
    counted: &Arc<Connection>,
    ClientHello { cluster, credentials, purpose }: ClientHello,
    ticket: Option<Secret>,
) -> Result<Greeted, NotServed> {
    let node = service.settings().identity.cluster_id;
    if let Some(client) = cluster.filter(|client| *client != node) {
        return Err(NotServed::Rejected(HelloRejection::OtherCluster { node, client }));
    }
    let principal = Arc::new(service.auth().principal_with_ticket(caller, credentials, ticket));
    service.auth().authorize(&principal, Need::User).await.map_err(|denial| match denial.code() {
        ErrorCode::Unauthenticated | ErrorCode::Forbidden => {
            NotServed::Rejected(HelloRejection::Unauthenticated { message: denial.to_string() })
        }
        _ => NotServed::Unavailable(failure(denial)),
    })?;
    // Watches leave the last connections to requests, or one client's watches could keep all other clients out.
    let busy = counted.begin_request(service.auth().account(&principal)).ok();
    let busy = busy.filter(|_| purpose == Purpose::Requests || !counted.is_near_limit());
    let busy = busy.ok_or_else(|| NotServed::Unavailable(failure(kv_core::Error::Busy(TOO_MANY_CLIENTS))))?;
    Ok(Greeted { principal, purpose, busy })
}

async fn read_body(stream: &mut dyn Stream) -> Result<Vec<u8>, HelloError> {
    let mut prefix = [0; hello::PREFIX_BYTES];
    stream.read_exact(&mut prefix).await.map_err(HelloError::lost)?;
    let mut body = vec![0; hello::body_bytes(prefix)?];
    stream.read_exact(&mut body).await.map_err(HelloError::lost)?;
    Ok(body)
}

fn welcome(service: &Service) -> Welcome {
    let identity = service.settings().identity;
    let view = View::of(service);
    Welcome {
        node: identity.node,
        cluster: identity.cluster_id,
        engine: service.status().replica().engine_name,
        leader: view.leader,
        members: view.members,
        // The cast is exact, because `WINDOW` is a small constant.
        window: WINDOW as u32,
    }
}
