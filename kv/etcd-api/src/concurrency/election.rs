//! The Election service.

use std::sync::Arc;

use consensus_api::Data;
use etcd_proto::election::election_server::Election;
use etcd_proto::election::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use futures_util::stream::{self, BoxStream};
use kv_api::mvcc::{Command, LeaseId, Op, Outcome, Put};
use tonic::{Request, Response, Status};

use super::observer::Observer;
use super::queue::{Acquired, Queues, delete, first_of, is_created_at, keys_of, only_if, only_item, status_of};
use crate::backend::split;
use crate::convert::{header, key_value, signed};
use crate::{Need, Store};

const NO_LEADER_KEY: &str = "\"leader\" field must be provided";

pub(crate) struct ElectionService {
    queues: Queues,
}

impl ElectionService {
    pub(crate) fn new(store: Arc<Store>) -> ElectionService {
        ElectionService { queues: Queues::new(store) }
    }
}

impl Election for ElectionService {
    type ObserveStream = BoxStream<'static, Result<LeaderResponse, Status>>;

    async fn campaign(&self, request: Request<CampaignRequest>) -> Result<Response<CampaignResponse>, Status> {
        let (client, CampaignRequest { name, lease, value }) = split(request);
        let Acquired { key, lease, create_revision, revision } =
            self.queues.acquire(client, &name, lease, value.into()).await?;
        let leader = Some(LeaderKey { name, key: key.0, rev: signed(create_revision), lease: lease.0 });
        Ok(Response::new(CampaignResponse { header: header(&self.queues.store, revision), leader }))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Result<Response<ProclaimResponse>, Status> {
        let (client, ProclaimRequest { leader, value }) = split(request);
        let leader = leader.ok_or_else(|| Status::unknown(NO_LEADER_KEY))?;
        let (key, lease) = (Data(leader.key), (leader.lease != 0).then_some(LeaseId(leader.lease)));
        let leads = is_created_at(&key, leader.rev);
        let put = Put { key, value: Some(value.into()), lease, keeps_lease: lease.is_none(), ..Put::default() };
        let reply = client.write(Command::Op(only_if(leads, Op::Put(put)))).await.map_err(status_of)?;
        if !matches!(reply.outcome, Outcome::Txn { succeeded: true, .. }) {
            return Err(Status::unknown("election: not leader"));
        }
        Ok(Response::new(ProclaimResponse { header: header(&self.queues.store, reply.revision) }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Result<Response<LeaderResponse>, Status> {
        let (client, LeaderRequest { name }) = split(request);
        let (store, queue) = (&self.queues.store, keys_of(&name));
        client.authorize(Need::Range(&queue)).await?;
        store.read_barrier().await?;
        let reply = store.read(&Op::Range(first_of(queue.clone()))).await?;
        client.authorize(Need::Range(&queue)).await?;
        let header = header(store, reply.revision);
        let leader = only_item(reply).ok_or_else(|| Status::unknown("election: no leader"))?;
        Ok(Response::new(LeaderResponse { header, kv: Some(key_value(leader)) }))
    }

    async fn observe(&self, request: Request<LeaderRequest>) -> Result<Response<Self::ObserveStream>, Status> {
        let (client, LeaderRequest { name }) = split(request);
        let observer = Observer::start(self.queues.clone(), client, keys_of(&name)).await?;
        Ok(Response::new(Box::pin(stream::try_unfold(observer, |mut observer| async move {
            Ok::<_, Status>(Some((observer.next().await?, observer)))
        }))))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Result<Response<ResignResponse>, Status> {
        let (client, ResignRequest { leader }) = split(request);
        let leader = leader.ok_or_else(|| Status::unknown(NO_LEADER_KEY))?;
        let key = Data(leader.key);
        let reply = client.write(Command::Op(only_if(is_created_at(&key, leader.rev), delete(key)))).await?;
        Ok(Response::new(ResignResponse { header: header(&self.queues.store, reply.revision) }))
    }
}
