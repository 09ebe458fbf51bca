//! The Lock service.

use std::sync::Arc;

use consensus_api::Data;
use etcd_proto::lock::lock_server::Lock;
use etcd_proto::lock::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use kv_api::mvcc::Command;
use tonic::{Request, Response, Status};

use super::queue::{Queues, delete};
use crate::Store;
use crate::backend::split;
use crate::convert::header;

pub(crate) struct LockService {
    queues: Queues,
}

impl LockService {
    pub(crate) fn new(store: Arc<Store>) -> LockService {
        LockService { queues: Queues::new(store) }
    }
}

impl Lock for LockService {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let (client, LockRequest { name, lease }) = split(request);
        let acquired = self.queues.acquire(client, &name, lease, Data::default()).await?;
        Ok(Response::new(LockResponse { header: header(&self.queues.store, acquired.revision), key: acquired.key.0 }))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Result<Response<UnlockResponse>, Status> {
        let (client, UnlockRequest { key }) = split(request);
        let reply = client.write(Command::Op(delete(key.into()))).await?;
        Ok(Response::new(UnlockResponse { header: header(&self.queues.store, reply.revision) }))
    }
}
