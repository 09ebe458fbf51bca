//! Shares a limited number of connections among the addresses that they come from.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

#[derive(Debug)]
pub(crate) struct AddressLimit<C> {
    total_max: usize,
    per_address_max: usize,
    table: Arc<Mutex<Table<C>>>,
}

#[derive(Debug)]
struct Table<C> {
    addresses: HashMap<IpAddr, BTreeMap<u64, C>>,
    last_id: u64,
}

/// Counts a connection against the limit until the permit is dropped or the connection is evicted.
#[derive(Debug)]
pub(crate) struct Permit<C> {
    table: Arc<Mutex<Table<C>>>,
    address: IpAddr,
    id: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LimitReached {
    #[error("too many clients are connected from this address; close some, or try another node")]
    Address,
    #[error("too many clients are connected; try another node or retry later")]
    Total,
}

impl<C> AddressLimit<C> {
    pub(crate) fn new(total_max: usize, per_address_max: usize) -> AddressLimit<C> {
        let table = Arc::new(Mutex::new(Table { addresses: HashMap::new(), last_id: 0 }));
        AddressLimit { total_max, per_address_max, table }
    }

    /// Returns whether the total limit is reached, so that a new connection would have to evict another.
    pub(crate) fn is_full(&self) -> bool {
        self.table.lock().addresses.values().map(BTreeMap::len).sum::<usize>() >= self.total_max
    }

    /// Adds a connection. At the total limit, it evicts the newest connection of the busiest address, provided that
    /// address has at least two more connections than this address. The caller closes the evicted connection.
    pub(crate) fn add(&self, address: IpAddr, connection: C) -> Result<(Permit<C>, Option<C>), LimitReached> {
        let address = address.to_canonical();
        let mut table = self.table.lock();
        let own = table.addresses.get(&address).map_or(0, BTreeMap::len);
        if own >= self.per_address_max {
            return Err(LimitReached::Address);
        }
        let mut evicted = None;
        if table.addresses.values().map(BTreeMap::len).sum::<usize>() >= self.total_max {
            let most = table.addresses.values_mut().max_by_key(|other| other.len()).filter(|most| most.len() > own + 1);
            evicted = most.ok_or(LimitReached::Total)?.pop_last().map(|(_, connection)| connection);
        }
        table.last_id += 1;
        let id = table.last_id;
        table.addresses.entry(address).or_default().insert(id, connection);
        Ok((Permit { table: self.table.clone(), address, id }, evicted))
    }
}

impl<C> Drop for Permit<C> {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        let Some(own) = table.addresses.get_mut(&self.address) else { return };
        own.remove(&self.id);
        if own.is_empty() {
            table.addresses.remove(&self.address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_get_equal_shares_of_a_full_node() {
        let (limit, mut permits) = (AddressLimit::new(4, 3), Vec::new());
        let mut add = |host: u8, name: char| {
            let (permit, evicted) = limit.add([10, 0, 0, host].into(), name)?;
            permits.push(permit);
            Ok(evicted)
        };
        assert_eq!([add(1, 'a'), add(1, 'b'), add(1, 'c')], [Ok(None); 3]);
        assert_eq!(add(1, 'd'), Err(LimitReached::Address));
        assert_eq!([add(2, 'e'), add(2, 'f'), add(2, 'g')], [Ok(None), Ok(Some('c')), Err(LimitReached::Total)]);
        drop(permits);
        assert!(limit.table.lock().addresses.is_empty());
    }
}
