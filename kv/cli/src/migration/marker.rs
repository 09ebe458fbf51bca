//! Makes an export all or nothing, although etcd limits a transaction to 128 puts.
//!
//! ```text
//!   put the marker ─▶ transactions: if the marker is ours, put it again and put keys ─▶ delete the marker
//!                     └─ after a failure: if nobody else has written, delete all keys in one transaction
//! ```
//!
//! So the target has the marker exactly while it has a part of the keys. Each transaction raises the marker's version
//! and the revision by one, which shows whether another client has written in between.

use bytes::Bytes;
use etcd_proto::compare::{Operand, Relation, Target};
use etcd_proto::request_op::Request;
use etcd_proto::{
    Compare, DeleteRangeRequest, KeyValue, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest,
    TxnResponse,
};

use super::etcd::Etcd;
use super::source::ZERO;
use crate::error::CliError;
use crate::grpc::{GrpcError, Method};

pub(super) const KEY: Bytes = Bytes::from_static(b"quorate-export-in-progress");
/// An undo is repeated if the last transaction of the export arrives meanwhile.
const UNDO_ATTEMPTS_MAX: usize = 3;

/// The marker of this export.
pub(super) struct Marker<'a> {
    pub(super) target: &'a Etcd,
    /// The marker's value, which no other export has.
    id: Bytes,
}

impl<'a> Marker<'a> {
    pub(super) fn new(target: &'a Etcd) -> Marker<'a> {
        Marker { target, id: format!("{:032x}", rand::random::<u128>()).into() }
    }

    pub(super) async fn begin(&self) -> Result<(), CliError> {
        let put = self.target.call::<PutResponse>(Method::Put, &self.put()).await;
        put.map(drop).map_err(|error| self.target.failed(error))
    }

    /// Puts keys in one transaction. Returns false, and puts nothing, if the marker is no longer this export's.
    pub(super) async fn put_keys(&self, puts: impl Iterator<Item = PutRequest>) -> Result<bool, GrpcError> {
        let requests = puts.chain([self.put()]).map(Request::RequestPut);
        execute_if(self.target, self.is_ours(), requests).await
    }

    pub(super) async fn commit(&self) -> Result<(), CliError> {
        let request = DeleteRangeRequest { key: KEY, ..DeleteRangeRequest::default() };
        let deleted = execute_if(self.target, self.is_ours(), [Request::RequestDeleteRange(request)]).await;
        if deleted.map_err(|error| self.target.failed(error))? {
            return Ok(());
        }
        Err(CliError::Failed(
            "another export has taken over the target, or the response to the last step was lost; run one export at a \
             time, and export again"
                .to_owned(),
        ))
    }

    fn is_ours(&self) -> Vec<Compare> {
        vec![of_marker(Target::Value, Operand::Value(self.id.clone()))]
    }

    /// Deletes what this export has written, unless it is committed. Returns whether there was anything to delete.
    pub(super) async fn roll_back(&self) -> Result<bool, CliError> {
        undo(self.target, Some(&self.id)).await
    }

    fn put(&self) -> PutRequest {
        PutRequest { key: KEY, value: self.id.clone(), ..PutRequest::default() }
    }
}

/// Deletes what an unfinished export has written: the export with this id, or any. Returns whether there was one. Fails,
/// and deletes nothing, if another client has written too.
pub(super) async fn undo(target: &Etcd, id: Option<&Bytes>) -> Result<bool, CliError> {
    for attempt in 0..UNDO_ATTEMPTS_MAX {
        let request = RangeRequest { key: KEY, ..RangeRequest::default() };
        let found =
            target.call::<RangeResponse>(Method::Range, &request).await.map_err(|error| target.failed(error))?;
        let Some(marker) = found.kvs.first().filter(|marker| id.is_none_or(|id| *id == marker.value)) else {
            return Ok(attempt > 0);
        };
        let all = DeleteRangeRequest { key: ZERO, range_end: ZERO, prev_kv: false };
        let deleted = execute_if(target, only_exported_keys(marker), [Request::RequestDeleteRange(all)]).await;
        if deleted.map_err(|error| target.failed(error))? {
            return Ok(true);
        }
    }
    Err(CliError::Failed(
        "the target has the keys of an unfinished export, and another client has written to it; stop its clients, \
         delete its keys with \"etcdctl del --from-key ''\", and export again"
            .to_owned(),
    ))
}

/// Returns the comparisons which hold if the marker is unchanged, and every key was written along with it. They are part of
/// the transaction that deletes the keys, so no client can write in between.
fn only_exported_keys(marker: &KeyValue) -> Vec<Compare> {
    let all_keys = |relation: Relation, revision| Compare {
        key: ZERO,
        range_end: ZERO,
        result: relation.into(),
        ..of_marker(Target::Mod, Operand::ModRevision(revision))
    };
    vec![
        of_marker(Target::Mod, Operand::ModRevision(marker.mod_revision)),
        of_marker(Target::Version, Operand::Version(marker.mod_revision - marker.create_revision + 1)),
        all_keys(Relation::Greater, marker.create_revision - 1),
        all_keys(Relation::Less, marker.mod_revision + 1),
    ]
}

/// Returns the comparison that a field of the marker equals `operand`.
fn of_marker(field: Target, operand: Operand) -> Compare {
    Compare { key: KEY, target: field.into(), operand: Some(operand), ..Compare::default() }
}

/// Executes the requests if all comparisons hold, and returns whether they do.
async fn execute_if(
    target: &Etcd,
    compare: Vec<Compare>,
    requests: impl IntoIterator<Item = Request>,
) -> Result<bool, GrpcError> {
    let success = requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
    Ok(target.call::<TxnResponse>(Method::Txn, &TxnRequest { compare, success, failure: Vec::new() }).await?.succeeded)
}
