//! The Maintenance service. Each call is about the node that receives it, except MoveLeader and `Alarm`.

mod alarms;
mod trailer;

use std::sync::Arc;

use bytes::Bytes;
use consensus_api::{NodeId, Rejection};
use etcd_proto::maintenance_server::Maintenance;
use etcd_proto::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, HashKvRequest, HashKvResponse, HashRequest,
    HashResponse, MoveLeaderRequest, MoveLeaderResponse, ResponseHeader, SnapshotRequest, SnapshotResponse,
    StatusRequest, StatusResponse,
};
use futures_util::stream::{self, BoxStream, StreamExt};
use tonic::{Request, Response, Result, Status};

use crate::backend::split;
use crate::convert::{header, signed};
use crate::error::AdminError;
use crate::{Client, ETCD_VERSION, Error, Need, Store};
use trailer::Trailer;

pub use trailer::bytes_before_trailer;

pub(crate) struct MaintenanceService {
    store: Arc<Store>,
}

/// A backup file that is being sent to a client.
struct Backup {
    /// The approximate size of the file.
    bytes: u64,
    /// The file's contents. The stream ends with an error if the file is incomplete.
    chunks: BoxStream<'static, std::io::Result<Bytes>>,
}

impl MaintenanceService {
    pub(crate) fn new(store: Arc<Store>) -> MaintenanceService {
        MaintenanceService { store }
    }

    fn header(&self) -> Option<ResponseHeader> {
        header(&self.store, self.store.revision())
    }

    /// Returns the hash of the items at a revision, where zero means the current revision.
    async fn hash_at(&self, client: &Client, call: &str, revision: u64) -> Result<u32, AdminError> {
        let hash = client.administer(call, async { Ok(self.store.service.read().hash_at(revision).await?) }).await?;
        client.check_again(Need::CLUSTER_ADMIN)?;
        // The cast keeps the lower half. Without the inversion, an empty store would have the hash zero, which clients
        // cannot tell from a missing field.
        Ok(!(hash as u32))
    }

    /// Creates a backup that includes every acknowledged write.
    async fn backup(&self, client: &Client) -> Result<Backup, AdminError> {
        let admin = self.store.service.admin();
        admin.check_backups()?;
        self.store.read_barrier().await.map_err(|error| {
            AdminError::Failed(format!("{error}; without a quorum, use 'kv-service snapshot save --stale'"))
        })?;
        let snapshot = admin.take_snapshot().await?;
        client.check_again(Need::CLUSTER_ADMIN)?;
        Ok(Backup { bytes: snapshot.bytes(), chunks: admin.download(snapshot.id)? })
    }
}

/// Transfers leadership to the voter `to`, and returns once that voter leads.
pub(crate) async fn move_leader(client: &Client, to: u64) -> Result<(), AdminError> {
    let service = &client.store.service;
    let work = async {
        match service.admin().transfer_leadership(Some(NodeId(to)), service.settings().request_timeout).await {
            Err(kv_core::Error::Log(Rejection::NotAVoter { .. })) => Err(AdminError::BadTransferee),
            outcome => Ok(outcome.map(drop)?),
        }
    };
    client.administer(&format!("MoveLeader: to node {to}"), work).await
}

impl Maintenance for MaintenanceService {
    type SnapshotStream = BoxStream<'static, Result<SnapshotResponse>>;

    async fn status(&self, request: Request<StatusRequest>) -> Result<Response<StatusResponse>> {
        let (client, _) = split(request);
        client.authorize(Need::User).await?;
        let leader = self.store.leader().await;
        let (status, node) = (self.store.service.status(), self.store.node());
        let replica = status.replica();
        let no_leader = leader.as_ref().err().map(Error::to_string);
        // As in etcd, the size is never zero, because clients divide by it.
        // New items are only in memory for a while, and a store in memory has no files.
        let in_use_bytes = status.usage().items_bytes.max(1);
        let db_size = signed(in_use_bytes.max(status.tables_bytes()));
        Ok(Response::new(StatusResponse {
            header: self.header(),
            version: ETCD_VERSION.to_owned(),
            db_size,
            db_size_in_use: signed(in_use_bytes),
            leader: leader.unwrap_or(0),
            raft_index: replica.engine.commit_index.0,
            raft_term: node.term,
            raft_applied_index: replica.applied_index.0,
            errors: no_leader.into_iter().chain(alarms::status_errors(&self.store)).collect(),
            is_learner: !replica.engine.membership.is_voter(replica.node),
        }))
    }

    async fn alarm(&self, request: Request<AlarmRequest>) -> Result<Response<AlarmResponse>> {
        let (client, request) = split(request);
        let alarms = alarms::execute(&client, request).await?;
        Ok(Response::new(AlarmResponse { header: self.header(), alarms }))
    }

    async fn hash(&self, request: Request<HashRequest>) -> Result<Response<HashResponse>> {
        let (client, _) = split(request);
        let hash = self.hash_at(&client, "Hash", 0).await?;
        Ok(Response::new(HashResponse { header: self.header(), hash }))
    }

    async fn hash_kv(&self, request: Request<HashKvRequest>) -> Result<Response<HashKvResponse>> {
        let (client, request) = split(request);
        let current = self.store.revision();
        let revision = if request.revision > 0 { request.revision.unsigned_abs() } else { current };
        let hash = self.hash_at(&client, "HashKV", revision).await?;
        let compacted = self.store.service.read().compacted();
        let header = header(&self.store, current.max(revision));
        Ok(Response::new(HashKvResponse { header, hash, compact_revision: compacted.map_or(-1, signed) }))
    }

    async fn defragment(&self, request: Request<DefragmentRequest>) -> Result<Response<DefragmentResponse>> {
        let (client, _) = split(request);
        client.administer("Defragment", async { Ok(self.store.service.admin().defragment().await?) }).await?;
        // As in etcd, the response has no header.
        Ok(Response::new(DefragmentResponse { header: None }))
    }

    async fn snapshot(&self, request: Request<SnapshotRequest>) -> Result<Response<Self::SnapshotStream>> {
        let (client, _) = split(request);
        Ok(Response::new(messages(client.administer("Snapshot", self.backup(&client)).await?)))
    }

    async fn move_leader(&self, request: Request<MoveLeaderRequest>) -> Result<Response<MoveLeaderResponse>> {
        let (client, request) = split(request);
        move_leader(&client, request.target_id).await?;
        // As in etcd, the response has no header.
        Ok(Response::new(MoveLeaderResponse { header: None }))
    }
}

/// Streams the backup, followed by its trailer if the backup is complete. `remaining_bytes` is zero only in the last
/// message, because some clients stop reading at zero.
fn messages(backup: Backup) -> BoxStream<'static, Result<SnapshotResponse>> {
    let messages = stream::unfold(Some((backup, Trailer::default())), |state| async move {
        let (mut backup, mut trailer) = state?;
        Some(match backup.chunks.next().await {
            Some(Ok(blob)) => {
                trailer.update(&blob);
                let remaining_bytes = backup.bytes.saturating_sub(trailer.backup_bytes()).max(1);
                (Ok(SnapshotResponse { header: None, remaining_bytes, blob }), Some((backup, trailer)))
            }
            Some(Err(error)) => (Err(Status::internal(format!("the backup broke off: {error}; save it again"))), None),
            None => (Ok(SnapshotResponse { header: None, remaining_bytes: 0, blob: trailer.finish().into() }), None),
        })
    });
    messages.boxed()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kv_api::mvcc::{Command, Op, Put, Txn};

    use super::*;
    use crate::test_node::TestNode;

    #[tokio::test]
    async fn the_hash_changes_only_with_the_items() {
        let node = TestNode::new();
        let service = MaintenanceService::new(node.store.clone());
        let hash_after = async |op| {
            node.apply(Command::Op(op)).unwrap();
            service.hash(node.request(HashRequest {})).await.unwrap().into_inner().hash
        };
        let put = Op::Put(Put { key: "k".into(), value: Some("v".into()), ..Put::default() });
        assert_ne!(hash_after(Op::Txn(Txn::default())).await, 0);
        let first = hash_after(put.clone()).await;
        assert_eq!(hash_after(Op::Txn(Txn::default())).await, first);
        assert_ne!(hash_after(put).await, first);
    }

    #[tokio::test]
    async fn a_backup_that_breaks_off_ends_with_an_error_and_has_no_trailer() {
        let chunks = stream::iter([Ok(Bytes::from("part")), Err(std::io::Error::other("bad disk"))]).boxed();
        let sent: Vec<_> = messages(Backup { bytes: 4, chunks }).collect().await;
        assert!(matches!(&sent[..], [Ok(part), Err(_)] if part.remaining_bytes > 0), "{sent:?}");
    }
}
