//! The addresses that a client dials: its endpoints, and the members that nodes have named.

/// The maximum number of addresses besides the endpoints.
const LEARNED_MAX: usize = 32;

#[derive(Debug)]
pub(super) struct Addresses {
    /// They are never forgotten: behind a load balancer or a forwarded port, no other address may be reachable.
    endpoints: Vec<String>,
    /// The endpoints and the learned addresses, in the order in which they are dialed next.
    order: Vec<String>,
}

impl Addresses {
    /// `seed` selects the endpoint that is dialed first.
    pub(super) fn new(mut endpoints: Vec<String>, seed: u64) -> Addresses {
        let first = (seed % endpoints.len().max(1) as u64) as usize;
        endpoints.rotate_left(first);
        Addresses { order: endpoints.clone(), endpoints }
    }

    pub(super) fn all(&self) -> &[String] {
        &self.order
    }

    /// Adds an address. At the limit, it replaces another learned address.
    pub(super) fn learn(&mut self, address: &String) {
        if self.order.contains(address) {
            return;
        }
        if self.order.len() >= self.endpoints.len() + LEARNED_MAX {
            self.order.extract_if(.., |known| !self.endpoints.contains(known)).next();
        }
        self.order.push(address.clone());
    }

    /// Forgets the learned addresses of former members.
    pub(super) fn retain(&mut self, members: &[String]) {
        self.order.retain(|address| self.endpoints.contains(address) || members.contains(address));
    }

    /// Rotates the addresses so that this address is the last one.
    pub(super) fn try_last(&mut self, address: &str) {
        if let Some(position) = self.order.iter().position(|known| known == address) {
            self.order.rotate_left(position + 1);
        }
    }
}
