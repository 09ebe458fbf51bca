//! The exchange of hellos with a client.

use std::sync::Arc;
use std::time::Duration;

use kv_api::protocol::ErrorCode;
use kv_api::wire::hello::{self, WELCOME_MEMBERS_MAX};
use kv_api::wire::{ClientHello, Failure, HelloError, HelloRejection, Leader, Purpose, ServerHello, Welcome};
use kv_core::Service;
use kv_core::auth::{Caller, Need, Principal};
use kv_core::listener::{Busy, Connection, Stream, close_with};
use runtime::time::timeout;
use tokio::io::AsyncReadExt;

use super::backlog::WINDOW;
use super::failure;
use super::outgoing::write_all;

/// The time limit for the exchange.
const TIMEOUT: Duration = Duration::from_secs(5);
const TOO_MANY_CLIENTS: &str = "too many clients are connected for the node's file limit, --connections-per-address or the \
                                share of one user; close some, or try another node";

/// A client that is served.
pub(super) struct Greeted {
    pub(super) principal: Arc<Principal>,
    pub(super) purpose: Purpose,
    /// Counts the connection against the limits of its address and its user.
    pub(super) busy: Busy,
}

/// Returns the leader and its address, as this node knows them.
///
/// A removed node names no other leader, because it never learns of a later one. If that leader were removed too, it would
/// refuse the client, and this node would send the client back to it forever.
pub(super) fn leader(service: &Service) -> Leader {
    let (me, status) = (service.settings().identity.node, service.status().replica().engine);
    let node = status.leader.filter(|leader| *leader == me || status.membership.contains(me));
    let address = node.and_then(|node| status.membership.members.get(&node)).map(|member| member.address.clone());
    Leader { node, address }
}

/// Reads the client's hello and responds to it. Fails if the client is not served.
pub(super) async fn exchange(
    service: &Service,
    caller: Caller,
    counted: &Arc<Connection>,
    stream: &mut dyn Stream,
) -> Result<Greeted, HelloError> {
    let admitting = async { Ok(admit(service, caller, counted, read_hello(stream).await?).await) };
    let (response, error) = match timeout(TIMEOUT, admitting).await.map_err(HelloError::lost)? {
        Ok(Ok(greeted)) => {
            let welcome = hello::encode(&ServerHello::Welcome(welcome(service)))?;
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
) -> Result<Greeted, NotServed> {
    let node = service.settings().identity.cluster_id;
    if let Some(client) = cluster.filter(|client| *client != node) {
        return Err(NotServed::Rejected(HelloRejection::OtherCluster { node, client }));
    }
    let principal = Arc::new(Principal::new(caller, credentials));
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

async fn read_hello(stream: &mut dyn Stream) -> Result<ClientHello, HelloError> {
    let mut prefix = [0; hello::PREFIX_BYTES];
    stream.read_exact(&mut prefix).await.map_err(HelloError::lost)?;
    let mut body = vec![0; hello::body_bytes(prefix)?];
    stream.read_exact(&mut body).await.map_err(HelloError::lost)?;
    hello::decode(&body)
}

fn welcome(service: &Service) -> Welcome {
    let identity = service.settings().identity;
    let membership = service.status().replica().engine.membership;
    let members = membership.members.values().map(|member| member.address.clone());
    Welcome {
        node: identity.node,
        cluster: identity.cluster_id,
        engine: service.status().replica().engine_name,
        leader: leader(service),
        members: members.take(WELCOME_MEMBERS_MAX).collect(),
        // The cast is exact, because `WINDOW` is a small constant.
        window: WINDOW as u32,
    }
}
