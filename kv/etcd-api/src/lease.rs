//! The Lease service. A renewal is a write to the log, so any node accepts it, and no later leader can miss it.

use std::sync::Arc;

use etcd_proto::lease_server::Lease;
use etcd_proto::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use futures_util::stream::{self, BoxStream, StreamExt};
use kv_api::KeyRange;
use kv_api::mvcc::{Command, LEASE_TTL_S_MAX, LeaseCommand, LeaseId, LeaseInfo, Outcome, Rejection, Reply};
use tonic::{Request, Response, Status, Streaming};

use crate::backend::split;
use crate::convert::{header, signed};
use crate::{Client, Error, Need, Store};

/// The renewals that have arrived together on a stream are proposed together, up to this number.
const BATCH_RENEWALS_MAX: usize = 64;
/// The maximum number of such batches in flight per stream. At this limit, further requests are not read.
const BATCHES_MAX: usize = 4;

pub(crate) struct LeaseService {
    store: Arc<Store>,
}

type Messages<M> = BoxStream<'static, Result<M, Status>>;

impl LeaseService {
    pub(crate) fn new(store: Arc<Store>) -> LeaseService {
        LeaseService { store }
    }

    async fn prepare_read(&self, client: &Client) -> Result<(), Error> {
        client.authorize(Need::User).await?;
        self.store.read_barrier().await
    }
}

/// Grants a lease. Chooses a positive id if `id` is zero.
pub(crate) async fn grant(client: &Client, id: i64, ttl_s: u64) -> Result<(LeaseId, Reply), Error> {
    // Even at the maximum number of leases, a random id collides with probability 2⁻⁴⁵. That grant then fails.
    let lease = LeaseId(if id == 0 { (runtime::random_from(rand::random) >> 1).max(1).cast_signed() } else { id });
    Ok((lease, client.write(Command::Lease(LeaseCommand::Grant { lease, ttl_s })).await?))
}

/// Responds to the requests in order. The stream ends after the last response, or when the server stops.
fn keep_alive<F: Future<Output = Vec<Result<Reply, Error>>> + Send + 'static>(
    store: Arc<Store>,
    requests: Messages<LeaseKeepAliveRequest>,
    renew: impl Fn(Vec<LeaseId>) -> F + Send + 'static,
) -> Messages<LeaseKeepAliveResponse> {
    let batches = requests.ready_chunks(BATCH_RENEWALS_MAX).map(move |requests| {
        let leases = requests.iter().map_while(|request| Some(LeaseId(request.as_ref().ok()?.id))).collect();
        let (store, outcomes) = (store.clone(), renew(leases));
        async move {
            let mut outcomes = outcomes.await.into_iter();
            stream::iter(requests.into_iter().map_while(move |request| match request {
                Ok(request) => Some(response_to_renewal(&store, request.id, outcomes.next()?)),
                Err(status) => Some(Err(status)),
            }))
        }
    });
    batches.buffered(BATCHES_MAX).flatten().boxed()
}

async fn renew(client: Arc<Client>, leases: Vec<LeaseId>) -> Vec<Result<Reply, Error>> {
    let outcomes = client.store.writer.renew(&client.principal, &leases).await;
    outcomes.into_iter().map(|outcome| Ok(outcome?)).collect()
}

fn response_to_renewal(
    store: &Store,
    id: i64,
    outcome: Result<Reply, Error>,
) -> Result<LeaseKeepAliveResponse, Status> {
    let (revision, ttl) = match outcome {
        Ok(reply) => (reply.revision, ttl_of(&reply)),
        // Report a denial as an expired lease. An error would end the stream, and with it the renewals of the client's
        // other leases.
        Err(Error::Rejected(Rejection::LeaseNotFound) | Error::PermissionDenied) => (store.revision(), 0),
        // A second renewal does no harm, and clients reconnect after this code.
        Err(Error::Unknown(_)) => return Err(Status::unavailable("etcdserver: request timed out")),
        Err(error @ Error::Busy) => return Err(Status::unavailable(error.to_string())),
        Err(error) => return Err(error.into()),
    };
    Ok(LeaseKeepAliveResponse { header: header(store, revision), id, ttl })
}

fn ttl_of(reply: &Reply) -> i64 {
    let Outcome::Lease { ttl_s } = reply.outcome else { unreachable!("a grant or renewal returned {reply:?}") };
    signed(ttl_s)
}

impl Lease for LeaseService {
    type LeaseKeepAliveStream = Messages<LeaseKeepAliveResponse>;

    async fn lease_grant(&self, request: Request<LeaseGrantRequest>) -> Result<Response<LeaseGrantResponse>, Status> {
        let (client, request) = split(request);
        let ttl_s = u64::try_from(request.ttl).unwrap_or(0);
        if ttl_s > LEASE_TTL_S_MAX {
            return Err(Status::out_of_range("etcdserver: too large lease TTL"));
        }
        let (LeaseId(id), reply) = grant(&client, request.id, ttl_s).await?;
        Ok(Response::new(LeaseGrantResponse { header: header(&self.store, reply.revision), id, ttl: ttl_of(&reply) }))
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        let (client, request) = split(request);
        let reply = client.write(Command::Lease(LeaseCommand::Revoke { lease: LeaseId(request.id) })).await?;
        Ok(Response::new(LeaseRevokeResponse { header: header(&self.store, reply.revision) }))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let (client, requests) = split(request);
        client.authorize(Need::User).await?;
        Ok(Response::new(keep_alive(self.store.clone(), requests.boxed(), move |leases| renew(client.clone(), leases))))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        let (client, LeaseTimeToLiveRequest { id, keys: with_keys }) = split(request);
        self.prepare_read(&client).await?;
        let (lease, _reservation) =
            self.store.service.read().lease(&client.principal, LeaseId(id), with_keys).await.map_err(Error::from)?;
        client.check_again(Need::User)?;
        let header = header(&self.store, self.store.revision());
        let mut response = LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() };
        if let Some(LeaseInfo { granted_s, remaining_ms, keys, .. }) = lease {
            (response.ttl, response.granted_ttl) = (signed(remaining_ms / 1000), signed(granted_s));
            for key in keys {
                client.authorize(Need::Range(&KeyRange::key(key.clone()))).await?;
                response.keys.push(key.0);
                tokio::task::coop::consume_budget().await;
            }
        }
        Ok(Response::new(response))
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        let (client, _) = split(request);
        self.prepare_read(&client).await?;
        let (leases, _reservation) = self.store.service.read().leases(&client.principal).await.map_err(Error::from)?;
        client.check_again(Need::User)?;
        let leases = leases.into_iter().map(|LeaseId(id)| LeaseStatus { id }).collect();
        Ok(Response::new(LeaseLeasesResponse { header: header(&self.store, self.store.revision()), leases }))
    }
}

#[cfg(test)]
mod tests;
