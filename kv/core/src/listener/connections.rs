//! Limits connections and requests in progress, in total and for each client address.
//!
//! A new connection is always accepted. At a limit it evicts the longest-idle connection of the address with the most
//! idle connections. A connection is idle until the head of a request is complete, which includes the TLS handshake.
//!
//! Only three quarters of the connections may have a request in progress, so there is always an idle connection to
//! evict. Further requests get status 429. One user may have half of these connections.
//!
//! Anonymous requests, which include health checks and metrics, have a [limit of their own](super::anonymous). Their
//! connections stay idle, so they take nothing from users, and users cannot block them.
//!
//! A connection of the native protocol counts as one request from its hello until it closes, so it is never evicted.
//!
//! An HTTP/2 connection can have many concurrent requests. Its requests beyond [`OWN_REQUESTS`] count towards a limit
//! that all connections share.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::anonymous::{ANONYMOUS_REQUESTS_MAX, AnonymousLimit};
use super::anonymous_memory::{AnonymousMemory, Charge};
use crate::error::Error;
use crate::fairness::{Account, AccountLimits, AccountPermit};
use crate::limit::Limit;

/// The number of requests in progress that a connection may always have, regardless of other clients.
pub const OWN_REQUESTS: usize = 8;
/// The maximum number of further requests in progress, across all connections. One address or user may have half.
pub const SHARED_REQUESTS_MAX: usize = 16_384;
const USER_AT_LIMIT: &str = "this user has too many requests in progress; retry later, or at another node";

/// The open connections of a server.
#[derive(Debug)]
pub(super) struct Connections {
    total_max: usize,
    per_address_max: usize,
    table: Mutex<Table>,
    anonymous: Mutex<AnonymousLimit>,
    busy_of_users: AccountLimits,
    shared_requests_of_users: AccountLimits,
}

#[derive(Debug, Default)]
struct Table {
    addresses: HashMap<IpAddr, Address>,
    idle: usize,
    busy: usize,
    shared_requests: usize,
    /// A logical clock that advances whenever a connection becomes idle.
    clock: u64,
}

#[derive(Debug, Default)]
struct Address {
    /// The eviction signal of each idle connection, keyed by [`Connection::idle_since`].
    idle: BTreeMap<u64, Arc<Notify>>,
    busy: usize,
    shared_requests: usize,
}

/// A connection, which counts as open until it is evicted or dropped.
pub struct Connection {
    all: Arc<Connections>,
    address: IpAddr,
    /// The value of [`Table::clock`] when the connection was added.
    id: u64,
    /// The value of [`Table::clock`] when the connection became idle. It changes only under the table's lock.
    idle_since: AtomicU64,
    eviction: Arc<Notify>,
    /// The number of requests in progress. Take this lock before the table's lock.
    requests: Mutex<usize>,
    /// While the connection is busy, it is charged to the user whose request made it busy.
    user_permit: Mutex<AccountPermit>,
    /// The memory of the connection, until its first request as a user.
    charge: OnceLock<Charge>,
    is_evicted: AtomicBool,
}

/// A guard for a request in progress. Unless the request is anonymous, its connection is not idle meanwhile.
pub struct Busy {
    connection: Arc<Connection>,
    is_anonymous: bool,
    _user_permit: AccountPermit,
}

/// Returns how many of these connections may have a request in progress.
pub fn busy_max(connections_max: usize) -> usize {
    connections_max * 3 / 4
}

impl Connections {
    pub(super) fn new(total_max: usize, per_address_max: usize) -> Arc<Connections> {
        Arc::new(Connections {
            total_max,
            per_address_max,
            table: Mutex::default(),
            anonymous: Mutex::new(AnonymousLimit::new(ANONYMOUS_REQUESTS_MAX, 1)),
            busy_of_users: AccountLimits::new(busy_max(total_max)),
            shared_requests_of_users: AccountLimits::new(SHARED_REQUESTS_MAX),
        })
    }

    /// Adds a connection, and evicts another one if a limit is reached.
    pub(super) fn add(self: &Arc<Self>, address: IpAddr) -> Arc<Connection> {
        let mut table = self.table();
        if table.addresses.get(&address).is_some_and(|own| own.idle.len() + own.busy >= self.per_address_max) {
            table.evict(address);
        } else if table.idle + table.busy >= self.total_max
            && let Some(address) = table.most_idle()
        {
            table.evict(address);
        }
        let connection = Connection {
            all: self.clone(),
            address,
            id: table.clock,
            idle_since: AtomicU64::new(0),
            eviction: Arc::default(),
            requests: Mutex::new(0),
            user_permit: Mutex::default(),
            charge: OnceLock::new(),
            is_evicted: AtomicBool::new(false),
        };
        table.add_idle(&connection);
        Arc::new(connection)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }
}

impl Table {
    fn most_idle(&self) -> Option<IpAddr> {
        let most = self.addresses.iter().max_by_key(|(_, own)| (own.idle.len(), Reverse(own.idle.keys().next())));
        most.map(|(address, _)| *address)
    }

    fn evict(&mut self, address: IpAddr) {
        if let Some((_, eviction)) = self.addresses.get_mut(&address).and_then(|own| own.idle.pop_first()) {
            self.idle -= 1;
            eviction.notify_one();
            Limit::Connections.report();
        }
    }

    fn add_idle(&mut self, connection: &Connection) {
        self.clock += 1;
        self.idle += 1;
        connection.idle_since.store(self.clock, Ordering::Relaxed);
        self.addresses.entry(connection.address).or_default().idle.insert(self.clock, connection.eviction.clone());
    }

    /// Removes a connection from the idle set. Returns false if it was not there, because it is busy or was evicted.
    fn remove_idle(&mut self, connection: &Connection) -> bool {
        let since = connection.idle_since.load(Ordering::Relaxed);
        let was_idle = self.addresses.get_mut(&connection.address).is_some_and(|own| own.idle.remove(&since).is_some());
        self.idle -= usize::from(was_idle);
        was_idle
    }
}

impl Connection {
    /// Completes when the connection must be closed.
    pub(super) async fn evicted(&self) {
        self.eviction.notified().await;
        self.is_evicted.store(self.charge.get().is_some_and(|charge| !charge.is_released()), Ordering::Relaxed);
    }

    /// Returns whether the connection was evicted before it had proven a user.
    pub(super) fn is_evicted(&self) -> bool {
        self.is_evicted.load(Ordering::Relaxed)
    }

    /// Charges the connection's memory to `budget`, until its first request as a user.
    pub(super) fn charge_to(&self, budget: &AnonymousMemory) {
        self.charge.get_or_init(|| budget.charge(self.address, self.eviction.clone()));
    }

    pub(super) fn add_memory(&self, bytes: usize) {
        self.charge.get().inspect(|charge| charge.add(bytes));
    }

    pub(super) fn release_memory(&self) {
        self.charge.get().inspect(|charge| charge.release());
    }

    /// Returns whether the memory budget lets the connection read.
    pub(super) fn poll_room(&self, context: &Context<'_>) -> Poll<()> {
        self.charge.get().map_or(Poll::Ready(()), |charge| charge.poll_room(context))
    }

    /// Counts a request of an account as in progress until the returned guard is dropped.
    ///
    /// # Errors
    /// [`Error::Busy`] if the request exceeds a limit. The message names the limit. An anonymous request never fails.
    pub fn begin_request(self: &Arc<Self>, account: Account) -> Result<Busy, Error> {
        match account {
            Account::Anonymous => Ok(self.begin_anonymous_request()),
            _ => self.begin(account).map_err(Error::Busy).inspect_err(|_| Limit::Requests.report()),
        }
    }

    /// Counts an anonymous request until the returned guard is dropped. At the limit of these requests, the connection
    /// that holds the most of them is closed.
    pub fn begin_anonymous_request(self: &Arc<Self>) -> Busy {
        self.touch();
        if self.all.anonymous.lock().add(self.address, self.id, 1, &self.eviction) {
            Limit::Connections.report();
        }
        Busy { connection: self.clone(), is_anonymous: true, _user_permit: AccountPermit::default() }
    }

    /// Returns whether more than three quarters of the connections that may be busy are busy, in total or at this
    /// connection's address.
    pub fn is_near_limit(&self) -> bool {
        let table = self.all.table();
        let own = table.addresses.get(&self.address).map_or(0, |own| own.busy);
        [(table.busy, self.all.total_max), (own, self.all.per_address_max)]
            .into_iter()
            .any(|(busy, max)| 4 * busy > 3 * busy_max(max))
    }

    /// Returns whether no request is in progress, apart from anonymous requests.
    pub fn is_idle(&self) -> bool {
        *self.requests() == 0
    }

    fn requests(&self) -> MutexGuard<'_, usize> {
        self.requests.lock()
    }

    /// Makes this connection the last of its address to be evicted.
    fn touch(&self) {
        let mut table = self.all.table();
        if table.remove_idle(self) {
            table.add_idle(self);
        }
    }

    fn begin(self: &Arc<Self>, account: Account) -> Result<Busy, &'static str> {
        let (mut requests, mut user_permit) = (self.requests(), AccountPermit::default());
        match *requests {
            0 => {
                let of_connection = self.all.busy_of_users.try_acquire(account).ok_or(USER_AT_LIMIT)?;
                self.become_busy()?;
                self.release_memory();
                *self.user_permit.lock() = of_connection;
            }
            1..OWN_REQUESTS => {}
            _ => {
                user_permit = self.all.shared_requests_of_users.try_acquire(account).ok_or(USER_AT_LIMIT)?;
                self.add_shared_request()?;
            }
        }
        *requests += 1;
        Ok(Busy { connection: self.clone(), is_anonymous: false, _user_permit: user_permit })
    }

    fn add_shared_request(&self) -> Result<(), &'static str> {
        let table = &mut *self.all.table();
        let own = table.addresses.entry(self.address).or_default();
        if table.shared_requests >= SHARED_REQUESTS_MAX || own.shared_requests >= SHARED_REQUESTS_MAX / 2 {
            return Err("the node has too many requests in progress; retry later");
        }
        own.shared_requests += 1;
        table.shared_requests += 1;
        Ok(())
    }

    fn become_busy(&self) -> Result<(), &'static str> {
        let mut table = self.all.table();
        if table.addresses.get(&self.address).is_some_and(|own| own.busy >= busy_max(self.all.per_address_max)) {
            return Err(
                "this client's address has too many requests in progress; retry later, or raise --connections-per-address",
            );
        }
        if table.busy >= busy_max(self.all.total_max) || !table.remove_idle(self) {
            return Err("the node has too many connections in use; retry later, or at another node");
        }
        table.busy += 1;
        table.addresses.entry(self.address).or_default().busy += 1;
        Ok(())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let mut table = self.all.table();
        table.remove_idle(self);
        if table.addresses.get(&self.address).is_some_and(|own| own.idle.is_empty() && own.busy == 0) {
            table.addresses.remove(&self.address);
        }
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let connection = &self.connection;
        if self.is_anonymous {
            return connection.all.anonymous.lock().remove(connection.address, connection.id, 1);
        }
        let mut requests = connection.requests();
        *requests -= 1;
        if *requests == 0 {
            *connection.user_permit.lock() = AccountPermit::default();
            let mut table = connection.all.table();
            table.busy -= 1;
            table.addresses.entry(connection.address).or_default().busy -= 1;
            table.add_idle(connection);
        } else if *requests >= OWN_REQUESTS {
            let mut table = connection.all.table();
            table.shared_requests -= 1;
            table.addresses.entry(connection.address).or_default().shared_requests -= 1;
        }
    }
}

/// A response body that keeps its request counted as in progress until the server drops the body.
pub struct CountedBody<B> {
    body: B,
    _busy: Option<Busy>,
}

impl<B> CountedBody<B> {
    /// Wraps the body of the response to the request that `busy` counts.
    pub fn new(body: B, busy: Option<Busy>) -> CountedBody<B> {
        CountedBody { body, _busy: busy }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for CountedBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use futures_util::FutureExt;

    use super::*;
    use crate::listener::anonymous::ANONYMOUS_REQUESTS_MAX;

    fn connect(all: &Arc<Connections>, hosts: &[u8]) -> Vec<Arc<Connection>> {
        hosts.iter().map(|host| all.add([10, 0, 0, *host].into())).collect()
    }

    fn evicted(connections: &[Arc<Connection>]) -> Vec<usize> {
        (0..connections.len()).filter(|at| connections[*at].evicted().now_or_never().is_some()).collect()
    }

    #[test]
    fn an_address_at_its_limit_loses_its_longest_idle_connection_which_then_serves_nothing() {
        let all = Connections::new(100, 4);
        let open = connect(&all, &[2, 1, 1, 1, 1]);
        let _busy = open[1].begin(Account::Unlimited).unwrap();
        drop(open[2].begin(Account::Unlimited).unwrap());
        let _new = connect(&all, &[1]);
        assert_eq!(evicted(&open), [3]);
        assert!(open[3].begin(Account::Unlimited).is_err());
    }

    #[test]
    fn a_connection_is_busy_until_its_last_request_ends_and_leaves_others_their_first_requests() {
        let all = Connections::new(100, 100);
        let open = connect(&all, &[1, 2, 3]);
        let fill = |at: usize| std::iter::from_fn(|| open[at].begin(Account::Unlimited).ok()).collect::<Vec<_>>();
        let [mut first, second, third] = [0, 1, 2].map(fill);
        let most = OWN_REQUESTS + SHARED_REQUESTS_MAX / 2;
        assert_eq!([first.len(), second.len(), third.len()], [most, most, OWN_REQUESTS]);
        drop((second, third));
        first.truncate(1);
        assert_eq!(all.table().busy, 1);
        first.clear();
        assert_eq!(all.table().busy, 0);
        assert_eq!(fill(0).len(), most);
    }

    #[test]
    fn a_full_server_evicts_from_the_address_with_the_most_idle_connections() {
        let all = Connections::new(4, 4);
        let open = connect(&all, &[1, 2, 2, 2, 3, 4]);
        assert_eq!(evicted(&open), [1, 2]);
        drop(open);
        let table = all.table();
        assert_eq!((table.addresses.len(), table.idle, table.busy), (0, 0, 0));
    }

    #[test]
    fn requests_in_progress_leave_a_quarter_of_the_connections() {
        let all = Connections::new(8, 4);
        let open = connect(&all, &[1, 1, 1, 1, 2, 2, 2, 3]);
        let begun: Vec<_> = open.iter().map(|connection| connection.begin(Account::Unlimited)).collect();
        assert_eq!(
            begun.iter().map(Result::is_ok).collect::<Vec<_>>(),
            [true, true, true, false, true, true, true, false]
        );
        drop(begun);
        assert!(open[7].begin(Account::Unlimited).is_ok());
    }

    #[test]
    fn anonymous_requests_take_no_connection_from_users() {
        let all = Connections::new(8, 8);
        let open = connect(&all, &[1; 8]);
        let _held: Vec<_> = open.iter().map(|open| open.begin_request(Account::Anonymous).unwrap()).collect();
        assert!(connect(&all, &[2])[0].begin_request(Account::User(1)).is_ok());
        assert_eq!(evicted(&open), [0]);
    }

    #[test]
    fn at_the_limit_of_anonymous_requests_the_largest_holder_is_evicted_and_a_login_is_not() {
        let all = Connections::new(100, 100);
        let open = connect(&all, &[1, 2, 2, 3]);
        let hold = |at: usize, count| (0..count).map(|_| open[at].begin_anonymous_request()).collect::<Vec<_>>();
        drop(hold(0, ANONYMOUS_REQUESTS_MAX));
        let _held = [hold(0, 1), hold(1, 10), hold(2, ANONYMOUS_REQUESTS_MAX - 11)];
        assert!(evicted(&open).is_empty());
        let _login = hold(3, 1);
        assert_eq!(evicted(&open), [2]);
    }

    #[test]
    fn one_user_at_many_addresses_leaves_half_of_the_busy_connections() {
        let all = Connections::new(8, 8);
        let open = connect(&all, &[1, 2, 3, 4, 5, 6, 7]);
        let held: Vec<_> = open.iter().filter_map(|open| open.begin_request(Account::User(1)).ok()).collect();
        assert_eq!(held.len(), 3);
        assert!(open[6].begin_request(Account::User(2)).is_ok());
        drop(held);
        assert!(open[6].begin_request(Account::User(1)).is_ok());
    }
}
