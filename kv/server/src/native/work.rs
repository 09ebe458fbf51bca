//! Executes the requests that a connection has taken from its request queue.

use std::sync::Arc;

use consensus_api::Data;
use kv_api::protocol::Consistency;
use kv_api::wire::{ClientResponse, Failure, Response};
use kv_api::{Item, ScanItem, ScanPage};
use kv_core::auth::{Need, Permissions, Principal};
use kv_core::memory::{MemoryPool, Reservation};
use kv_core::read::PendingGet;
use kv_core::write::EntrySize;
use kv_core::{Error, Service};
use runtime::time::Instant;

use super::failure;
use super::request_queue::{Gets, Scan, WriteBatch};

/// Work that has finished.
pub(super) enum Done {
    Writes { responded: Vec<ClientResponse>, bytes: usize, reservation: Reservation },
    Barrier { consistency: Consistency, gets: Vec<(u64, Data)>, outcome: Result<(), Failure> },
    Values(Vec<ClientResponse>),
    Scan { responded: ClientResponse, bytes: usize, reservation: Reservation },
}

/// Returns the approximate size of a response in a frame.
pub(super) fn response_bytes(response: &Response) -> usize {
    const FLAT: usize = 32;
    FLAT + match response {
        Response::Reply(reply) => reply.result_bytes(),
        Response::Got(Some(item)) => item.value.len(),
        Response::Scanned(page) => page.items.iter().map(ScanItem::bytes).sum(),
        Response::Failed(failure) => failure.message.len(),
        Response::Got(None) => 0,
    }
}

fn got(item: Result<Option<Item>, Error>) -> Response {
    item.map_or_else(|error| Response::Failed(failure(error)), Response::Got)
}

/// Returns the responses to gets whose values are not in memory.
pub(super) async fn read_from_disk(
    service: Arc<Service>,
    principal: Arc<Principal>,
    ids: Vec<u64>,
    gets: Vec<PendingGet>,
) -> Done {
    let items = service.read().finish_gets(&principal, gets).await.unwrap_or_else(|error| vec![Err(error); ids.len()]);
    Done::Values(ids.into_iter().zip(items).map(|(id, item)| ClientResponse { id, response: got(item) }).collect())
}

fn results_of(service: &Service, principal: &Principal) -> MemoryPool {
    service.memory().results.for_account(service.auth().account(principal))
}

/// Executes writes. Their results are reserved from the connection's `own_results` first, and then from the node's.
pub(super) async fn write(
    service: Arc<Service>,
    principal: Arc<Principal>,
    own_results: Option<MemoryPool>,
    WriteBatch { ids, requests, size: EntrySize { bytes, result_bytes, .. }, deadline }: WriteBatch,
) -> Done {
    let since = Instant::now();
    let timeout = (deadline - since).min(service.settings().request_timeout);
    let reserve = async |own_results: MemoryPool| {
        let own = own_results.reserve(result_bytes, timeout / 2).await?;
        let wait = (timeout / 2).saturating_sub(since.elapsed());
        Ok((own, results_of(&service, &principal).reserve(result_bytes, wait).await?))
    };
    let reserved: Result<_, Error> = match own_results {
        None => Ok(Default::default()),
        // Box this future, to keep the futures of puts small.
        Some(own_results) => Box::pin(reserve(own_results)).await,
    };
    let (outcomes, mut reservation) = match reserved {
        Ok((_own, reservation)) => {
            let left = timeout.saturating_sub(since.elapsed());
            (service.write().execute_all(&principal, requests, left).await, reservation)
        }
        Err(error) => (vec![Err(error); ids.len()], Reservation::default()),
    };
    let response_of =
        |outcome: Result<_, _>| outcome.map_or_else(|error| Response::Failed(failure(error)), Response::Reply);
    let responses: Vec<Response> = outcomes.into_iter().map(response_of).collect();
    reservation.shrink_to(responses.iter().map(response_bytes).sum());
    let responded = ids.into_iter().zip(responses).map(|(id, response)| ClientResponse { id, response }).collect();
    Done::Writes { responded, bytes, reservation }
}

pub(super) async fn wait_for_barrier(
    service: Arc<Service>,
    principal: Arc<Principal>,
    consistency: Consistency,
    group: Gets,
) -> Done {
    let Gets { gets, timeout } = group;
    // This only brings the permissions up to date. Each get is checked when its value is read.
    let check = |permissions: &Permissions| gets.iter().try_for_each(|(_, key)| permissions.check(Need::Get(key)));
    let outcome = match service.read().shared_barrier_as(consistency, timeout).await {
        Ok(()) => service.auth().permissions_for(&principal, &check).await.map(drop).map_err(failure),
        Err(error) => Err(failure(error)),
    };
    Done::Barrier { consistency, gets, outcome }
}

pub(super) async fn scan(service: Arc<Service>, principal: Arc<Principal>, scan: Scan) -> Done {
    let Scan { id, range, bytes, limit, consistency, timeout } = scan;
    let (reader, mut reservation) = (service.read(), Reservation::default());
    let page: Result<ScanPage, Error> = async {
        reader.barrier(consistency, timeout).await?;
        reservation = results_of(&service, &principal).reserve(reader.page_bytes_max(), timeout / 2).await?;
        reader.scan(&principal, range, limit.into()).await
    }
    .await;
    let response = page.map_or_else(|error| Response::Failed(failure(error)), Response::Scanned);
    reservation.shrink_to(response_bytes(&response));
    Done::Scan { responded: ClientResponse { id, response }, bytes, reservation }
}
