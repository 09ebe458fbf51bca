//! Limits the memory of all connections, on all ports, that have not yet sent a request as a user.
//!
//! The libraries for TLS and HTTP do not report their buffers, but those grow only with the traffic. So a connection
//! is charged an upper estimate from the bytes that its socket has carried.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::anonymous::AnonymousLimit;
use crate::limit::Limit;
use crate::memory::MemoryBudget;

/// The budget is one in this many bytes of the memory limit. The allocator keeps the pages of evicted connections for a
/// second, so the connections may take twice as much, which is a tenth.
const LIMIT_FRACTION: u64 = 20;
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
    limit: Mutex<AnonymousLimit>,
    next_id: AtomicU64,
}

impl AnonymousMemory {
    /// Returns the size of the budget in bytes, for a node with this memory limit.
    pub fn bytes_max(memory: MemoryBudget) -> usize {
        // The cast is exact on 64-bit targets.
        (memory.total_bytes() / LIMIT_FRACTION) as usize
    }

    /// Creates the budget of a node with this memory limit.
    pub fn new(memory: MemoryBudget) -> AnonymousMemory {
        let limit = AnonymousLimit::new(AnonymousMemory::bytes_max(memory), USUAL_BYTES);
        AnonymousMemory(Arc::new(Shared { limit: Mutex::new(limit), next_id: AtomicU64::new(0) }))
    }

    pub(super) fn is_half_used(&self) -> bool {
        self.0.limit.lock().is_half_used()
    }

    /// Charges a new connection.
    pub(super) fn charge(&self, address: IpAddr, eviction: Arc<Notify>) -> Charge {
        let id = self.0.next_id.fetch_add(1, Ordering::Relaxed);
        let charge = Charge { shared: self.0.clone(), address, id, eviction, is_released: AtomicBool::new(false) };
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
    is_released: AtomicBool,
}

impl Charge {
    pub(super) fn add(&self, bytes: usize) {
        let is_needed = || bytes > 0 && !self.is_released();
        // The second check excludes a concurrent release.
        if let Some(mut limit) = is_needed().then(|| self.shared.limit.lock()).filter(|_| is_needed())
            && limit.add(self.address, self.id, bytes, &self.eviction)
        {
            drop(limit);
            Limit::AnonymousMemory.report();
        }
    }

    pub(super) fn is_released(&self) -> bool {
        self.is_released.load(Ordering::Relaxed)
    }

    /// Takes the connection out of the budget for good.
    pub(super) fn release(&self) {
        if !self.is_released.swap(true, Ordering::Relaxed) {
            self.shared.limit.lock().remove(self.address, self.id, usize::MAX);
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
