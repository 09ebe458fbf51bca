//! Serves one watch stream: handles its requests, and lets its watches take turns to send events.

use std::collections::HashMap;
use std::sync::Arc;

use etcd_proto::watch_request::Request;
use etcd_proto::{ResponseHeader, WatchCreateRequest, WatchResponse};
use futures_util::{StreamExt, stream};
use kv_api::mvcc::Rejection;
use kv_core::Limit;
use kv_core::fairness::AccountLimits;
use kv_core::memory::Reservation;
use kv_core::watch::{PAGE_BYTES_MAX, Subscription, Turn};
use runtime::time::Instant;
use tokio::sync::{Semaphore, mpsc};
use tonic::Status;

use super::arrivals::arrivals;
use super::fragments::fragments;
use super::limits::{Limits, NODE_WATCHES_MAX, STREAM_WATCHES_MAX, STREAMS_MAX};
use super::watcher::{Watcher, checked_keys};
use super::{Requests, Responses};
use crate::backend::Slot;
use crate::convert::{header, signed};
use crate::{Client, Error, Need, Store};

/// The id in a response that belongs to no single watch.
const NO_WATCH: i64 = -1;
/// After this many turns, the stream checks for new requests again.
const BATCH_TURNS_MAX: usize = 128;

type Page = kv_core::watch::Page<etcd_proto::Event>;

/// Responses that go to the connection together.
#[derive(Default)]
struct Batch {
    responses: Vec<WatchResponse>,
    bytes: usize,
    /// The memory reserved for a large page, which ends the batch.
    memory: Reservation,
}

pub(super) struct WatchStream {
    store: Arc<Store>,
    client: Arc<Client>,
    limits: Arc<Limits>,
    feed: Subscription,
    /// Whether the client has asked for etcd's "no leader" error if the node has no leader.
    requires_leader: bool,
    watchers: HashMap<i64, Watcher>,
    next_id: i64,
    /// Whether a request of the current [group](super::arrivals) has passed a read barrier.
    has_passed_barrier: bool,
    /// The lowest revision that can satisfy the pending progress request.
    progress_revision: Option<u64>,
    batch: Batch,
    /// The header, which is built once for all responses of a batch.
    header: Option<ResponseHeader>,
    slot: Option<Slot>,
}

impl WatchStream {
    pub(super) fn new(
        store: Arc<Store>,
        client: Arc<Client>,
        limits: Arc<Limits>,
        requires_leader: bool,
    ) -> WatchStream {
        WatchStream {
            feed: store.service.watch().subscribe(),
            store,
            client,
            limits,
            requires_leader,
            watchers: HashMap::new(),
            next_id: 0,
            has_passed_barrier: false,
            progress_revision: None,
            batch: Batch::default(),
            header: None,
            slot: None,
        }
    }

    /// Serves the requests until the responses are dropped or end with an error.
    ///
    /// The stream needs its own task, because the connection of a slow client can stop polling at any point, even while
    /// the stream holds a lock or a permit that other watches need.
    pub(super) fn spawn(mut self, requests: Requests) -> Responses {
        let (sender, mut receiver) = mpsc::channel(1);
        let task = runtime::spawn(async move {
            tokio::select! {
                biased;
                end = self.run(requests, &sender) => end.err(),
                () = sender.closed() => None,
            }
        });
        let responses = stream::poll_fn(move |context| receiver.poll_recv(context)).flat_map(|batch: Batch| {
            let Batch { responses, memory, .. } = batch;
            stream::iter(responses).map(move |response| {
                let _reserved_until_taken = &memory;
                Ok(response)
            })
        });
        let end = async { Err(task.await.ok().flatten().unwrap_or_else(|| Error::Stopping.into())) };
        responses.chain(stream::once(end)).boxed()
    }

    async fn run(&mut self, requests: Requests, sender: &mpsc::Sender<Batch>) -> Result<(), Status> {
        let mut arrivals = arrivals(requests);
        let interval = self.store.service.settings().progress_interval;
        let mut timer = runtime::time::interval_at(Instant::now() + interval, interval);
        let mut is_within_group = false;
        while let Ok(space) = sender.reserve().await {
            let mut request = Ok(None);
            tokio::select! {
                biased;
                _ = timer.tick() => self.wake_quiet_watches(),
                Some(next) = arrivals.next() => {
                    self.has_passed_barrier &= std::mem::replace(&mut is_within_group, !next.ends_group);
                    request = next.request.map(|request| request.request);
                }
                () = self.feed.wait_for_turn() => {}
                () = self.feed.wait_for_revision(self.progress_revision) => {}
            }
            let outcome = match request {
                Ok(request) => {
                    self.fill_batch(request).await.map_err(|error| final_error(error, self.requires_leader).into())
                }
                Err(status) => Err(status),
            };
            let may_grow = is_within_group && outcome.is_ok() && self.batch.bytes < PAGE_BYTES_MAX;
            if !may_grow && !self.batch.responses.is_empty() {
                space.send(std::mem::take(&mut self.batch));
            }
            outcome?;
        }
        Ok(())
    }

    async fn fill_batch(&mut self, request: Option<Request>) -> Result<(), Error> {
        self.header = header(&self.store, 0);
        match request {
            Some(Request::CreateRequest(request)) => {
                let response = self.create(&request).await.or_else(|error| self.rejection(error))?;
                self.batch.responses.push(WatchResponse { created: true, ..response });
            }
            Some(Request::CancelRequest(request)) => {
                self.cancel(self.response(request.watch_id, self.store.revision()))
            }
            Some(Request::ProgressRequest(_)) => {
                self.client.authorize(Need::User).await?;
                // As in etcd, a stream without watches gets no response.
                self.progress_revision = (!self.watchers.is_empty()).then(|| self.store.revision());
            }
            None => {}
        }
        for _ in 0..BATCH_TURNS_MAX {
            let Some(turn) = self.feed.next_turn()? else { break };
            self.take_turn(turn).await?;
            if self.batch.bytes >= PAGE_BYTES_MAX {
                break;
            }
        }
        self.respond_to_progress_request();
        Ok(())
    }

    fn response(&self, watch_id: i64, revision: u64) -> WatchResponse {
        let header = self.header.map(|header| ResponseHeader { revision: signed(revision), ..header });
        WatchResponse { header, watch_id, ..WatchResponse::default() }
    }

    async fn create(&mut self, request: &WatchCreateRequest) -> Result<WatchResponse, Error> {
        let keys = checked_keys(request)?;
        self.client.authorize(Need::Range(&keys)).await?;
        let slot = self.reserve_watch()?;
        let id = self.choose_id(request.watch_id)?;
        self.store.initialize().await?;
        // Also catch up if the client comes from a node that is further ahead. A header with an older revision would
        // make the client resume too early.
        let needs_barrier = request.start_revision == 0 || request.start_revision > signed(self.store.revision() + 1);
        if needs_barrier && !self.has_passed_barrier {
            self.store.read_barrier().await?;
            self.has_passed_barrier = true;
        }
        let revision = self.store.revision();
        let watcher = Watcher::new(request, keys, revision, (slot, self.store.service.watch().count_watch()));
        let response = self.response(id, revision.min(watcher.cursor.next_revision - 1));
        self.feed.schedule(id, &watcher.cursor);
        self.watchers.insert(id, watcher);
        Ok(response)
    }

    fn reserve_watch(&mut self) -> Result<Slot, Error> {
        if self.watchers.len() >= STREAM_WATCHES_MAX {
            return Err(Error::Invalid(format!(
                "this stream has {STREAM_WATCHES_MAX} watches, which is its limit; cancel some, or open another"
            )));
        }
        let account = self.client.account();
        let acquire =
            |slots: &Arc<Semaphore>, users: &AccountLimits, limit: usize, what: &str| -> Result<Slot, Error> {
                let of_user = users.try_acquire(account).ok_or_else(|| {
                    Limit::Watches.report();
                    Error::Invalid(format!("this user has half of the {limit} {what} that a node allows; end some"))
                })?;
                let of_node = slots.clone().try_acquire_owned().map_err(|_| {
                    Limit::Watches.report();
                    Error::Invalid(format!(
                        "this node has {limit} {what}, which is its limit; end some, or use another node"
                    ))
                })?;
                Ok((of_node, of_user))
            };
        let Limits { watches, streams, watches_of_users, streams_of_users } = &*self.limits;
        if self.slot.is_none() {
            self.slot = Some(acquire(streams, streams_of_users, STREAMS_MAX, "watch streams")?);
        }
        acquire(watches, watches_of_users, NODE_WATCHES_MAX, "watches")
    }

    fn choose_id(&mut self, requested: i64) -> Result<i64, Error> {
        match requested {
            0 => {
                while self.watchers.contains_key(&self.next_id) {
                    self.next_id += 1;
                }
                self.next_id += 1;
                Ok(self.next_id - 1)
            }
            NO_WATCH => Err(Error::Invalid("the watch id -1 is reserved; choose another".into())),
            id if self.watchers.contains_key(&id) => {
                Err(Error::Invalid("mvcc: duplicate watch ID provided on the WatchStream".into()))
            }
            id => Ok(id),
        }
    }

    /// Returns the response for a watch that was not created, unless the error concerns the whole stream.
    fn rejection(&self, error: Error) -> Result<WatchResponse, Error> {
        let cancel_reason = match error {
            Error::Invalid(reason) => reason,
            Error::Anonymous | Error::InvalidToken | Error::PermissionDenied => denial_reason(&error),
            _ => return Err(error),
        };
        Ok(WatchResponse { canceled: true, cancel_reason, ..self.response(NO_WATCH, self.store.revision()) })
    }

    /// Cancels a watch, and sends this response. As in etcd, an unknown watch id gets no response.
    fn cancel(&mut self, response: WatchResponse) {
        if let Some(watcher) = self.watchers.remove(&response.watch_id) {
            self.feed.remove(response.watch_id, &watcher.cursor.keys);
            self.batch.responses.push(WatchResponse { canceled: true, ..response });
        }
    }

    fn watcher(&mut self, id: i64) -> &mut Watcher {
        self.watchers.get_mut(&id).unwrap_or_else(|| unreachable!("a canceled watch has no turns"))
    }

    async fn take_turn(&mut self, Turn { id, from_revision }: Turn) -> Result<(), Error> {
        let watcher = self.watcher(id);
        watcher.cursor.next_revision = watcher.cursor.next_revision.max(from_revision);
        match self.read_within_limits(&self.watchers[&id]).await {
            Ok((page, memory)) => {
                self.batch.memory = memory;
                self.send(id, page);
                self.feed.schedule(id, &self.watchers[&id].cursor);
            }
            Err(Error::Rejected(Rejection::Compacted { first_revision })) => {
                self.cancel(WatchResponse { compact_revision: signed(first_revision), ..self.response(id, 0) });
            }
            Err(Error::Rejected(rejection)) => {
                self.cancel(WatchResponse { cancel_reason: rejection.to_string(), ..self.response(id, 0) });
            }
            Err(error @ Error::PermissionDenied) => {
                self.cancel(WatchResponse { cancel_reason: denial_reason(&error), ..self.response(id, 0) });
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Returns the next page, and the memory for it if it is large.
    async fn read_within_limits(&self, watcher: &Watcher) -> Result<(Page, Reservation), Error> {
        let page = self.read(watcher).await?;
        if !page.is_large() {
            return Ok((page, Reservation::default()));
        }
        let bytes = page.bytes();
        if let Some(memory) = self.store.service.watch().try_reserve(bytes) {
            return Ok((page, memory));
        }
        drop(page);
        let memory = self.store.service.watch().reserve(bytes).await?;
        Ok((self.read(watcher).await?, memory))
    }

    async fn read(&self, watcher: &Watcher) -> Result<Page, Error> {
        let page = self.feed.read(&watcher.cursor, |event| watcher.select(event)).await?;
        // Authorize after the read, so that no event which follows a revocation is sent.
        self.client.authorize(Need::Range(&watcher.cursor.keys)).await?;
        Ok(page)
    }

    fn send(&mut self, id: i64, page: Page) {
        self.batch.bytes += page.bytes();
        let Page { events, next_revision, is_lagging, .. } = page;
        let watcher = self.watcher(id);
        let is_backlog = is_lagging || watcher.cursor.next_revision <= watcher.created_revision;
        (watcher.cursor.next_revision, watcher.cursor.may_be_compacted) = (next_revision, false);
        let is_progress_due = std::mem::take(&mut watcher.is_progress_due);
        if !events.is_empty() {
            watcher.is_quiet = false;
        } else if !is_progress_due {
            return;
        }
        let allows_fragments = watcher.allows_fragments;
        if is_backlog || events.is_empty() {
            return self.push(WatchResponse { events, ..self.response(id, next_revision - 1) }, allows_fragments);
        }
        if let (Some(first), Some(last)) = (events.first().map(revision_of), events.last().map(revision_of))
            && first == last
        {
            // A large revision is not copied.
            return self.push(WatchResponse { events, ..self.response(id, last) }, allows_fragments);
        }
        let mut events = events.into_iter();
        while let Some(revision) = events.as_slice().first().map(revision_of) {
            let count = events.as_slice().iter().take_while(|event| revision_of(event) == revision).count();
            let events = events.by_ref().take(count).collect();
            self.push(WatchResponse { events, ..self.response(id, revision) }, allows_fragments);
        }
    }

    fn push(&mut self, response: WatchResponse, allows_fragments: bool) {
        self.batch.bytes += size_of::<WatchResponse>();
        if allows_fragments {
            self.batch.responses.extend(fragments(response));
        } else {
            self.batch.responses.push(response);
        }
    }

    fn wake_quiet_watches(&mut self) {
        let revision = self.store.revision();
        for (id, watcher) in &mut self.watchers {
            // A watch of a future revision has no progress yet.
            if watcher.wants_progress && watcher.is_quiet && watcher.cursor.next_revision <= revision + 1 {
                watcher.is_progress_due = true;
                self.feed.wake(*id, &watcher.cursor.keys);
            }
            watcher.is_quiet = true;
        }
    }

    /// Returns the feed's revision if all watches have caught up with it. A blank store has revision 1 here.
    fn synced_revision(&self) -> Option<u64> {
        self.feed.synced_revision().map(|revision| revision.max(1))
    }

    /// Responds to the pending progress request. The client moves all its watches to the revision of the response, so
    /// no watch may be behind or ahead of that revision.
    fn respond_to_progress_request(&mut self) {
        let Some(lowest) = self.progress_revision else { return };
        let Some(revision) = self.synced_revision().filter(|revision| *revision >= lowest) else { return };
        let highest = self.watchers.values().map(|watcher| watcher.cursor.next_revision - 1).max();
        self.progress_revision = highest.filter(|highest| *highest > revision);
        if self.progress_revision.is_none() {
            self.batch.responses.push(self.response(NO_WATCH, revision));
        }
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.feed.close(self.watchers.iter().map(|(id, watcher)| (*id, &watcher.cursor.keys)));
    }
}

fn revision_of(event: &etcd_proto::Event) -> u64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision.unsigned_abs())
}

/// Formats a status as Go prints it. Go's client compares this text to decide whether to log in again.
fn denial_reason(error: &Error) -> String {
    format!("rpc error: code = {:?} desc = {error}", error.code())
}

/// Chooses the error that ends the stream. After `Unavailable`, clients resume their watches, and log in again if
/// necessary. Go's client gives up if the message is etcd's "no leader".
fn final_error(error: Error, requires_leader: bool) -> Error {
    match error {
        Error::NoLeader if requires_leader => error,
        _ => Error::Unavailable(format!("the watches have ended ({error}); resume them, if possible at another node")),
    }
}
