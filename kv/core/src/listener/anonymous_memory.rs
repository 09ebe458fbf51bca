//! Limits the memory of all connections, on all ports, that have not yet sent a request as a user.
//!
//! The libraries for TLS and HTTP do not report their buffers, but those grow only with the traffic. So a connection
//! is charged an upper estimate from the bytes that its socket has carried.
//!
//! An evicted connection frees its memory only when its task runs, perhaps on a thread that waits for a CPU. So **no connection
//! reads while the evicted connections hold much memory**.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::anonymous::AnonymousLimit;
use crate::limit::Limit;
use crate::memory::MemoryBudget;

/// The budget is one in this many bytes of the memory limit. The allocator keeps the pages of evicted connections for a
/// second, so the connections may take twice as much, which is a tenth.
const LIMIT_FRACTION: u64 = 20;
/// The evicted connections may hold one part in this many of the budget. With less, the threads would wait for each other often.
const EVICTED_FRACTION: usize = 8;
/// The charge for a socket and its task.
const SOCKET_BYTES: usize = 8 << 10;
/// The charge for the state of TLS and of the protocol, from the first received byte on.
const SESSION_BYTES: usize = 32 << 10;
/// The further charge on a port with HTTP/2, which allocates its buffers for frames at once.
const HTTP2_BYTES: usize = 24 << 10;
/// The maximum charge for received bytes. It covers the window of HTTP/2.
const RECEIVED_BYTES_MAX: usize = 2 << 20;
/// The charge for a client that does not read: both buffers of the kernel, and those of TLS and HTTP.
const BLOCKED_BYTES: usize = 768 << 10;
/// An honest handshake and login is charged less than this.
const USUAL_BYTES: usize = 96 << 10;

/// The memory for the connections that have not proven a user. Clones share one budget.
#[derive(Clone, Debug)]
pub struct AnonymousMemory(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    held_bytes_max: usize,
    next_id: AtomicU64,
}

#[derive(Debug)]
struct State {
    limit: AnonymousLimit,
    /// The charges of all connections, including those that are evicted and have not ended yet.
    held_bytes: usize,
    /// The connections that wait to read, by their ids.
    waiting: BTreeMap<u64, Waker>,
}

impl AnonymousMemory {
    /// Returns the size of the budget in bytes, for a node with this memory limit.
    pub fn bytes_max(memory: MemoryBudget) -> usize {
        // The cast is exact on 64-bit targets.
        (memory.total_bytes() / LIMIT_FRACTION) as usize
    }

    /// Creates the budget of a node with this memory limit.
    pub fn new(memory: MemoryBudget) -> AnonymousMemory {
        let bytes_max = AnonymousMemory::bytes_max(memory);
        let state =
            State { limit: AnonymousLimit::new(bytes_max, USUAL_BYTES), held_bytes: 0, waiting: BTreeMap::new() };
        let held_bytes_max = bytes_max + bytes_max / EVICTED_FRACTION;
        AnonymousMemory(Arc::new(Shared { state: Mutex::new(state), held_bytes_max, next_id: AtomicU64::new(0) }))
    }

    /// Charges a new connection.
    pub(super) fn charge(&self, address: IpAddr, eviction: Arc<Notify>) -> Charge {
        let id = self.0.next_id.fetch_add(1, Ordering::Relaxed);
        let (bytes, is_released) = Default::default();
        let charge = Charge { shared: self.0.clone(), address, id, eviction, bytes, is_released };
        charge.add(SOCKET_BYTES);
        charge
    }
}

/// The part of the budget that one connection holds.
pub(super) struct Charge {
    shared: Arc<Shared>,
    address: IpAddr,
    id: u64,
    eviction: Arc<Notify>,
    /// The sum of the charges. It changes only under the lock.
    bytes: AtomicUsize,
    is_released: AtomicBool,
}

impl Charge {
    pub(super) fn add(&self, bytes: usize) {
        let is_needed = || bytes > 0 && !self.is_released();
        // The second check excludes a concurrent release.
        let Some(mut state) = is_needed().then(|| self.shared.state.lock()).filter(|_| is_needed()) else { return };
        state.held_bytes += bytes;
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        if state.limit.add(self.address, self.id, bytes, &self.eviction) {
            drop(state);
            Limit::AnonymousMemory.report();
        }
    }

    /// Returns whether the connection may read, which allocates memory.
    pub(super) fn poll_room(&self, context: &Context<'_>) -> Poll<()> {
        if self.is_released() {
            return Poll::Ready(());
        }
        let mut state = self.shared.state.lock();
        if state.held_bytes <= self.shared.held_bytes_max {
            return Poll::Ready(());
        }
        state.waiting.insert(self.id, context.waker().clone());
        Poll::Pending
    }

    pub(super) fn is_released(&self) -> bool {
        self.is_released.load(Ordering::Relaxed)
    }

    /// Takes the connection out of the budget for good.
    pub(super) fn release(&self) {
        if self.is_released.swap(true, Ordering::Relaxed) {
            return;
        }
        let mut state = self.shared.state.lock();
        state.limit.remove(self.address, self.id, usize::MAX);
        state.held_bytes -= self.bytes.load(Ordering::Relaxed);
        if state.held_bytes <= self.shared.held_bytes_max {
            let waiting = std::mem::take(&mut state.waiting);
            drop(state);
            waiting.into_values().for_each(Waker::wake);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.release();
    }
}

/// What a socket has carried.
#[derive(Default)]
pub(super) struct Traffic {
    pub(super) received: usize,
    pub(super) sent: usize,
    pub(super) has_blocked: bool,
    pub(super) may_be_http2: bool,
}

impl Traffic {
    /// Estimates the memory that this traffic can hold. A buffer doubles as it grows, and the allocator keeps the
    /// earlier copies of a receive buffer for a while.
    pub(super) fn memory_bytes(&self) -> usize {
        let session = if self.received > 0 { SESSION_BYTES + usize::from(self.may_be_http2) * HTTP2_BYTES } else { 0 };
        let sent = if self.has_blocked { BLOCKED_BYTES } else { self.sent.saturating_mul(2).min(BLOCKED_BYTES) };
        session + self.received.saturating_mul(4).min(RECEIVED_BYTES_MAX) + sent
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;

    use futures_util::{FutureExt, poll};

    use super::*;

    #[tokio::test]
    async fn no_connection_reads_until_the_evicted_connections_have_ended() {
        let memory = MemoryBudget::default();
        let (budget, mut charges) = (AnonymousMemory::new(memory), Vec::new());
        let connect = || budget.charge([10, 0, 0, 1].into(), Arc::default());
        let mut newest = connect();
        while poll_fn(|context| newest.poll_room(context)).now_or_never().is_some() {
            newest.add(USUAL_BYTES - SOCKET_BYTES);
            charges.push(std::mem::replace(&mut newest, connect()));
            assert!(charges.len() * USUAL_BYTES < AnonymousMemory::bytes_max(memory) / 4 * 5);
        }
        assert!(charges.len() * USUAL_BYTES > AnonymousMemory::bytes_max(memory));
        let mut reading = pin!(tokio::spawn(poll_fn(move |context| newest.poll_room(context))));
        tokio::task::yield_now().await;
        assert!(poll!(&mut reading).is_pending());
        charges.drain(..2);
        assert!(reading.await.is_ok());
    }
}
