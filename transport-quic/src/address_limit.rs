//! Limits the connections from each address.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

type Counts = Arc<Mutex<HashMap<IpAddr, usize>>>;

#[derive(Debug)]
pub(crate) struct AddressLimit {
    per_address_max: usize,
    counts: Counts,
}

/// Counts a connection against the limit until the permit is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    counts: Counts,
    address: IpAddr,
}

impl AddressLimit {
    pub(crate) fn new(per_address_max: usize) -> AddressLimit {
        AddressLimit { per_address_max, counts: Counts::default() }
    }

    /// Adds a connection. Returns `None` if its address has reached the limit.
    pub(crate) fn add(&self, address: IpAddr) -> Option<Permit> {
        let (address, mut counts) = (address.to_canonical(), self.counts.lock());
        let count = counts.entry(address).or_default();
        (*count < self.per_address_max).then(|| {
            *count += 1;
            Permit { counts: self.counts.clone(), address }
        })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        let count = counts.entry(self.address).or_default();
        *count -= 1;
        if *count == 0 {
            counts.remove(&self.address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_has_its_own_limit() {
        let limit = AddressLimit::new(2);
        let permits = [1, 1, 1, 2].map(|host| limit.add([10, 0, 0, host].into()));
        assert_eq!(permits.each_ref().map(Option::is_some), [true, true, false, true]);
        drop(permits);
        assert!(limit.counts.lock().is_empty());
    }
}
