//! Resolves the names of nodes, and keeps a client working while DNS fails (RFC 8767).
//!
//! Each name has at most one lookup in progress, and its lookups become rarer while they fail. If a lookup fails or is
//! slow, the client uses the last addresses that the name had.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use runtime::time::{Instant, timeout_at};

use crate::backoff::Backoff;

/// The time between the starts of two lookups of one name.
const LOOKUP_BACKOFF: Backoff = Backoff { min: Duration::from_millis(100), max: Duration::from_secs(2) };
/// How long a lookup may take before the last addresses are used.
const LOOKUP_WAIT: Duration = Duration::from_millis(250);
const NAMES_MAX: usize = 256;
/// The maximum number of addresses to try for one name.
const ADDRESSES_MAX: usize = 16;

type Lookup = Shared<BoxFuture<'static, Result<Vec<SocketAddr>, String>>>;

#[derive(Debug, Default)]
pub(crate) struct Resolver(Mutex<BTreeMap<String, Name>>);

#[derive(Clone, Debug)]
struct Name {
    lookup: Lookup,
    began: Instant,
    /// The result of the last earlier lookup that has succeeded.
    last_known: Option<Vec<SocketAddr>>,
    /// The number of earlier lookups that have failed in a row.
    failures: u32,
}

impl Name {
    fn look_up(address: &str, last_known: Option<Vec<SocketAddr>>, failures: u32) -> Name {
        let address = address.to_owned();
        let lookup = async move {
            let found = runtime::net::lookup_host(&address).await.map_err(|error| error.to_string())?;
            Ok(found.into_iter().take(ADDRESSES_MAX).collect())
        };
        Name { lookup: lookup.boxed().shared(), began: Instant::now(), last_known, failures }
    }

    /// Starts the next lookup if it is due.
    fn refresh(&mut self, address: &str) {
        if self.began.elapsed() < LOOKUP_BACKOFF.delay(self.failures, runtime::random()) {
            return;
        }
        match self.lookup.clone().now_or_never() {
            Some(Ok(found)) => *self = Name::look_up(address, Some(found), 0),
            Some(Err(_)) => *self = Name::look_up(address, self.last_known.take(), self.failures + 1),
            None => {}
        }
    }
}

impl Resolver {
    /// Returns the addresses of `host:port`. The caller sets a time limit.
    pub(crate) async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let Name { lookup, began, last_known, .. } = self.name(address);
        let Some(last_known) = last_known else { return lookup.await.map_err(io::Error::other) };
        Ok(timeout_at(began + LOOKUP_WAIT, lookup).await.ok().and_then(Result::ok).unwrap_or(last_known))
    }

    fn name(&self, address: &str) -> Name {
        let mut names = self.0.lock();
        if names.len() >= NAMES_MAX {
            let oldest = names.values().map(|name| name.began).min();
            names.retain(|_, name| Some(name.began) != oldest);
        }
        let name = names.entry(address.to_owned()).and_modify(|name| name.refresh(address));
        name.or_insert_with(|| Name::look_up(address, None, 0)).clone()
    }
}
