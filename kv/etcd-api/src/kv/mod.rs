//! The KV service. A request without writes is served from this node's state. Any other request goes through the log.

mod encoding;
mod large_range;
mod requests;
mod responses;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use etcd_proto as proto;
use etcd_proto::response_op::Response as OpResponse;
use kv_api::mvcc::{Command, Op, Outcome, Range, Rejection, Reply};
use kv_api::{KvLimits, Quantity, ScanItem, TXN_RESULT_BYTES_MAX};
use kv_core::memory::Reservation;
use kv_core::read::{Listed, Listing};
use tonic::{Request, Response, Status};

use crate::backend::split;
use crate::convert::header;
use crate::{Client, Error, Need, Store};

pub(crate) use encoding::WholeRange;
pub(crate) use large_range::LargeRange;

/// The response to a range.
pub(crate) enum RangeResult {
    Whole(WholeRange),
    Large(LargeRange),
}

/// Reads a range that cannot be read in pieces. A page in key order that is too large is shortened, not rejected.
async fn read_at_once(client: &Client, op: &Op) -> Result<(Reply, Reservation), Error> {
    /// The limits of the further attempts. There are few of them, because each attempt visits the whole range.
    const SHORTER_LIMITS: [u64; 5] = [4096, 512, 64, 8, 1];
    let mut outcome = client.read(op).await;
    for limit in SHORTER_LIMITS {
        if let Op::Range(range) = op
            && Listing::supports(range)
            && range.limit.is_some_and(|requested| requested > limit)
            && matches!(outcome, Err(Error::Rejected(Rejection::TooLarge { what: Quantity::ResultBytes, .. })))
        {
            let shorter = Op::Range(Range { limit: Some(limit), ..range.clone() });
            // Box this future, to keep the futures of other reads small.
            outcome = Box::pin(client.read(&shorter)).await;
        }
    }
    outcome
}

pub(crate) struct KvService {
    store: Arc<Store>,
}

/// Ranges that read older revisions, each with its result.
type OldRanges = Vec<(Range, Outcome)>;

impl KvService {
    pub(crate) fn new(store: Arc<Store>) -> KvService {
        KvService { store }
    }

    pub(crate) async fn on_range(
        &self,
        client: &Client,
        mut request: proto::RangeRequest,
    ) -> Result<RangeResult, Error> {
        // A negative revision is an error only within a transaction.
        request.revision = request.revision.max(0);
        let (is_serializable, op) = (request.serializable, requests::range(request)?);
        let Op::Range(range) = &op else { unreachable!("not a range") };
        self.prepare_read(client, &op, is_serializable).await?;
        let listed = self.store.service.read().list(&client.principal, range, encoding::encoded_bytes).await?;
        let (listed, _reservation) = match listed {
            Some(listed) => (listed, Default::default()),
            None => read_at_once(client, &op).await.map(|(reply, reservation)| (Listed::Whole(reply), reservation))?,
        };
        // Authorize again, so that no change which follows a revocation is sent. The revision is fixed by now.
        client.authorize(Need::Op(&op)).await?;
        Ok(match listed {
            Listed::Whole(reply) => RangeResult::Whole(WholeRange::new(header(&self.store, reply.revision), reply)),
            Listed::Large(listing) => {
                RangeResult::Large(LargeRange::new(header(&self.store, listing.revision), listing)?)
            }
        })
    }

    pub(crate) async fn on_put(
        &self,
        client: &Client,
        request: proto::PutRequest,
    ) -> Result<proto::PutResponse, Error> {
        let reply = client.write(Command::Op(requests::put(request)?)).await?;
        let OpResponse::ResponsePut(response) = self.respond(reply) else { unreachable!("not the reply to a put") };
        Ok(response)
    }

    /// Validates and authorizes an operation, and waits for a read barrier unless the operation is serializable.
    async fn prepare_read(&self, client: &Client, op: &Op, is_serializable: bool) -> Result<(), Error> {
        op.check(&KvLimits::APPLIED)?;
        client.authorize(Need::Op(op)).await?;
        self.store.initialize().await?;
        if is_serializable { Ok(()) } else { self.store.read_barrier().await }
    }

    async fn read(&self, client: &Client, op: &Op, is_serializable: bool) -> Result<Reply, Error> {
        self.prepare_read(client, op, is_serializable).await?;
        let (reply, _reservation) = client.read(op).await?;
        // Authorize again, so that no change which follows a revocation is sent.
        client.authorize(Need::Op(op)).await?;
        Ok(reply)
    }

    /// Executes a transaction with writes. History never changes, so its ranges at older revisions can be read
    /// beforehand; see [`Range::revision`].
    async fn write_txn(&self, client: &Client, mut txn: Op) -> Result<Reply, Error> {
        if old_ranges_in(&mut txn).is_empty() {
            return client.write(Command::Op(txn)).await;
        }
        self.prepare_read(client, &txn, false).await?;
        let old = self.read_old_ranges(client, &mut txn).await?;
        let mut reply = client.write(Command::Op(txn.clone())).await?;
        fill_in(&txn, &mut reply, &old);
        Ok(reply)
    }

    /// Reads the ranges at older revisions. If a range's revision is compacted or in the future, it is replaced by a
    /// revision that the state machine rejects with the same error, but only if the range's branch is taken.
    async fn read_old_ranges(&self, client: &Client, txn: &mut Op) -> Result<OldRanges, Error> {
        let (mut old, mut bytes) = (OldRanges::new(), 0);
        let ranges = old_ranges_in(txn);
        check_limit(Quantity::Operations, ranges.len(), 2 * KvLimits::APPLIED.txn_operations_max)?;
        for range in ranges {
            match client.read(&Op::Range(range.clone())).await {
                Ok((Reply { outcome, .. }, _)) => {
                    if let Outcome::Range { items, .. } = &outcome {
                        bytes += items.iter().map(ScanItem::bytes).sum::<usize>();
                    }
                    check_limit(Quantity::ResultBytes, bytes, TXN_RESULT_BYTES_MAX)?;
                    old.push((range.clone(), outcome));
                }
                Err(Error::Rejected(Rejection::Compacted { .. })) => range.revision = -1,
                Err(Error::Rejected(Rejection::FutureRevision)) => range.revision = i64::MAX,
                Err(error) => return Err(error),
            }
        }
        Ok(old)
    }

    fn respond(&self, reply: Reply) -> OpResponse {
        responses::response(header(&self.store, reply.revision), reply.outcome)
    }
}

fn check_limit(what: Quantity, found: usize, limit: usize) -> Result<(), Rejection> {
    if found <= limit { Ok(()) } else { Err(Rejection::TooLarge { what, found: found as u64, limit: limit as u64 }) }
}

fn ranges_in(op: &mut Op) -> Vec<&mut Range> {
    match op {
        Op::Range(range) => vec![range],
        Op::Txn(txn) => txn.then.iter_mut().chain(&mut txn.otherwise).flat_map(ranges_in).collect(),
        _ => Vec::new(),
    }
}

fn old_ranges_in(op: &mut Op) -> Vec<&mut Range> {
    ranges_in(op).into_iter().filter(|range| range.revision > 0).collect()
}

fn fill_in(op: &Op, reply: &mut Reply, old: &OldRanges) {
    match (op, &mut reply.outcome) {
        (Op::Range(range), outcome) => {
            if let Some((_, read)) = old.iter().find(|(old, _)| old == range) {
                *outcome = read.clone();
            }
        }
        (Op::Txn(txn), Outcome::Txn { succeeded, replies }) => {
            let branch = if *succeeded { &txn.then } else { &txn.otherwise };
            branch.iter().zip(replies).for_each(|(op, reply)| fill_in(op, reply, old));
        }
        _ => {}
    }
}

impl proto::kv_server::Kv for KvService {
    async fn range(&self, request: Request<proto::RangeRequest>) -> Result<Response<proto::RangeResponse>, Status> {
        let (client, request) = split(request);
        Ok(match self.on_range(&client, request).await? {
            RangeResult::Whole(range) => Response::new(range.into_message()),
            // The generated server can only send a whole message, so `Server::dispatch` replaces this response.
            RangeResult::Large(range) => {
                let mut response = Response::new(proto::RangeResponse::default());
                response.extensions_mut().insert(range);
                response
            }
        })
    }

    async fn put(&self, request: Request<proto::PutRequest>) -> Result<Response<proto::PutResponse>, Status> {
        let (client, request) = split(request);
        Ok(Response::new(self.on_put(&client, request).await?))
    }

    async fn delete_range(
        &self,
        request: Request<proto::DeleteRangeRequest>,
    ) -> Result<Response<proto::DeleteRangeResponse>, Status> {
        let (client, request) = split(request);
        let reply = client.write(Command::Op(requests::delete_range(request))).await?;
        let OpResponse::ResponseDeleteRange(response) = self.respond(reply) else {
            unreachable!("not the reply to a delete")
        };
        Ok(Response::new(response))
    }

    async fn txn(&self, request: Request<proto::TxnRequest>) -> Result<Response<proto::TxnResponse>, Status> {
        let (client, request) = split(request);
        let is_serializable = requests::is_serializable(&request);
        let mut txn = requests::txn(request)?;
        // etcd 3.5 compares a revision with that of the last compaction, which is -1 before the first one.
        for range in ranges_in(&mut txn) {
            if range.revision == -1 && self.store.service.read().compacted().is_none() {
                range.revision = 0;
            }
        }
        let reply = if txn.may_write() {
            self.write_txn(&client, txn).await?
        } else {
            self.read(&client, &txn, is_serializable).await?
        };
        let OpResponse::ResponseTxn(response) = self.respond(reply) else { unreachable!("not the reply to a txn") };
        Ok(Response::new(response))
    }

    async fn compact(
        &self,
        request: Request<proto::CompactRequest>,
    ) -> Result<Response<proto::CompactResponse>, Status> {
        let (client, request) = split(request);
        let reply = client.write(Command::Compact { revision: request.revision }).await?;
        Ok(Response::new(proto::CompactResponse { header: header(&self.store, reply.revision) }))
    }
}
