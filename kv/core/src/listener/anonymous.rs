//! Limits what the connections of clients that have not proven a user hold: requests in progress, or bytes of memory.
//!
//! A login is anonymous too. If clients beyond a limit were rejected, any host could keep all users from logging in.
//! So a new client is always served, and a connection of the address that holds the most is evicted instead.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::Notify;

/// The maximum number of anonymous requests in progress, across all connections.
pub const ANONYMOUS_REQUESTS_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct AnonymousLimit {
    total: usize,
    total_max: usize,
    /// Among the connections that hold at most this amount, only the age decides which is evicted.
    usual: usize,
    addresses: HashMap<IpAddr, Address>,
}

#[derive(Debug, Default)]
struct Address {
    total: usize,
    /// An older connection has a lower id.
    connections: BTreeMap<u64, Holder>,
}

#[derive(Debug)]
struct Holder {
    amount: usize,
    eviction: Arc<Notify>,
}

impl AnonymousLimit {
    pub(super) fn new(total_max: usize, usual: usize) -> AnonymousLimit {
        AnonymousLimit { total: 0, total_max, usual, addresses: HashMap::new() }
    }

    /// Adds to what a connection holds. Beyond the limit, this evicts connections, possibly including this connection.
    /// Returns whether the limit was exceeded.
    pub(super) fn add(&mut self, address: IpAddr, id: u64, amount: usize, eviction: &Arc<Notify>) -> bool {
        let own = self.addresses.entry(address).or_default();
        own.connections.entry(id).or_insert_with(|| Holder { amount: 0, eviction: eviction.clone() }).amount += amount;
        own.total += amount;
        self.total += amount;
        let is_exceeded = self.total > self.total_max;
        while self.total > self.total_max
            && let Some((address, id, holder)) = self.largest_holder()
        {
            holder.eviction.notify_one();
            self.remove(address, id, usize::MAX);
        }
        is_exceeded
    }

    /// Removes up to this amount from what a connection holds. An evicted connection holds nothing.
    pub(super) fn remove(&mut self, address: IpAddr, id: u64, amount: usize) {
        let Some(own) = self.addresses.get_mut(&address) else { return };
        let Some(holder) = own.connections.get_mut(&id) else { return };
        let amount = amount.min(holder.amount);
        holder.amount -= amount;
        own.total -= amount;
        self.total -= amount;
        if holder.amount == 0 {
            own.connections.remove(&id);
        }
        if own.connections.is_empty() {
            self.addresses.remove(&address);
        }
    }

    /// Finds the address that holds the most, and returns its oldest connection among those that hold the most.
    fn largest_holder(&self) -> Option<(IpAddr, u64, &Holder)> {
        let (address, own) =
            self.addresses.iter().max_by_key(|(_, own)| (own.total, Reverse(own.connections.keys().next())))?;
        let (id, holder) =
            own.connections.iter().max_by_key(|(id, holder)| (holder.amount.max(self.usual), Reverse(**id)))?;
        Some((*address, *id, holder))
    }
}
