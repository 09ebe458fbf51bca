//! Decides whether another node is nearer to the client.
//!
//! A client normally moves to the leader, which saves a hop. Across regions it stays at its nearest node instead: the leader
//! then learns where the requests come from, and direct acknowledgements and local reads take effect.

use std::collections::BTreeMap;
use std::time::Duration;

use runtime::net::TcpStream;
use runtime::time::Instant;

use crate::backoff::Backoff;

/// A smaller difference is no reason to prefer a node.
const NEGLIGIBLE: Duration = Duration::from_millis(5);
/// A leader counts as far only after this many measurements, because a busy machine lengthens some of them.
const MEASUREMENTS_MIN: u32 = 3;
const ADDRESSES_MAX: usize = 256;
/// The interval between searches for a nearer node. It grows, because that node may be down.
const SEARCH_BACKOFF: Backoff = Backoff { min: Duration::from_secs(2), max: Duration::from_secs(60) };
/// The delay before the next search if the node that a search has found serves no requests. Each such move stalls requests.
const RETURN_BACKOFF: Backoff = Backoff { min: Duration::from_secs(10), max: Duration::from_secs(600) };

/// Returns the kernel's measurement of a new connection's round trip. The client's own clock also measures how long its task
/// has waited for a CPU, so on a busy machine a node on loopback would seem far.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "neither socket2 nor rustix reads `TCP_INFO`")]
pub(super) fn round_trip_by_kernel(stream: &TcpStream) -> Option<Duration> {
    let mut round_trip = None;
    let read = |socket: &tokio::net::TcpStream| {
        let (socket, mut length) =
            (std::os::fd::AsRawFd::as_raw_fd(socket), size_of::<libc::tcp_info>() as libc::socklen_t);
        // SAFETY: The struct has only integers, and the call writes at most `length` bytes to it.
        let (result, info) = unsafe {
            let mut info: libc::tcp_info = std::mem::zeroed();
            (libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut length), info)
        };
        round_trip = (result == 0).then(|| Duration::from_micros(info.tcpi_rtt.into()));
        Ok(())
    };
    stream.configure(read).ok().and(round_trip)
}

#[cfg(not(target_os = "linux"))]
pub(super) fn round_trip_by_kernel(_: &TcpStream) -> Option<Duration> {
    None
}

/// The shortest round trip to each address, and the number of measurements.
#[derive(Debug, Default)]
pub(super) struct Distances(BTreeMap<String, (Duration, u32)>);

impl Distances {
    pub(super) fn record(&mut self, address: &str, round_trip: Duration) {
        if self.0.len() >= ADDRESSES_MAX {
            self.0.clear();
        }
        let (shortest, count) = self.0.entry(address.to_owned()).or_insert((round_trip, 0));
        (*shortest, *count) = (round_trip.min(*shortest), count.saturating_add(1));
    }

    /// Forgets an address, which has turned out to be farther than it was.
    pub(super) fn forget(&mut self, address: &str) {
        self.0.remove(address);
    }

    fn of(&self, address: &str) -> Option<Duration> {
        self.0.get(address).map(|(shortest, _)| *shortest)
    }

    /// Returns whether `one` is known to be clearly nearer than `other`.
    pub(super) fn is_nearer(&self, one: &str, other: &str) -> bool {
        self.of(one).zip(self.of(other)).is_some_and(|(one, other)| one + NEGLIGIBLE <= other)
    }

    /// Returns whether the client needs no further measurement to prefer its node to the leader.
    pub(super) fn rules_out(&self, leader: &str, active: &str) -> bool {
        self.is_nearer(active, leader) && self.0.get(leader).is_some_and(|(_, count)| *count >= MEASUREMENTS_MIN)
    }

    /// Returns the addresses that are nearer than the active node. With `has_unknown`, those that may be nearer count too.
    pub(super) fn candidates(&self, addresses: &[String], active: &str, has_unknown: bool) -> Vec<String> {
        if self.of(active).is_none_or(|round_trip| round_trip < NEGLIGIBLE) {
            return Vec::new();
        }
        let is_candidate = |it: &&String| self.is_nearer(it, active) || has_unknown && self.of(it).is_none();
        addresses.iter().filter(is_candidate).cloned().collect()
    }
}

/// Decides when the client may search for a nearer node.
#[derive(Debug)]
pub(super) struct SearchTimer {
    pub(super) due: Instant,
    /// The number of searches since the last move to a nearer node.
    searches: u32,
    /// When the client has moved to its active node, if it did so because that node is nearer.
    moved_at: Option<Instant>,
    /// The number of nearer nodes in a row that the client has soon left as unhealthy.
    vain_moves: u32,
}

impl SearchTimer {
    pub(super) fn new(now: Instant) -> SearchTimer {
        SearchTimer { due: now, searches: 0, moved_at: None, vain_moves: 0 }
    }

    pub(super) fn on_searched(&mut self, now: Instant, random: u64) {
        self.due = now + SEARCH_BACKOFF.delay(self.searches, random);
        self.searches = self.searches.saturating_add(1);
    }

    /// Records a new connection, and why the client has left its previous node.
    pub(super) fn on_connected(&mut self, cause: Move, now: Instant, random: u64) {
        let stayed = self.moved_at.take().map(|moved_at| now - moved_at);
        let delay = match (cause, stayed) {
            (Move::FromUnhealthy, Some(stayed)) => {
                self.vain_moves = if stayed < RETURN_BACKOFF.max { self.vain_moves.saturating_add(1) } else { 0 };
                RETURN_BACKOFF.delay(self.vain_moves, random)
            }
            // After a crash, many clients connect at once, and their slow handshakes make a near node seem far.
            _ => SEARCH_BACKOFF.delay(0, random),
        };
        if cause == Move::ToNearer {
            (self.due, self.searches, self.moved_at) = (now, 0, Some(now));
        }
        self.due = self.due.max(now + delay);
    }
}

/// Why the client has a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Move {
    ToNearer,
    /// The previous node accepts connections, but does not serve requests.
    FromUnhealthy,
    Other,
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_busy_client_measures_loopback_as_near() -> std::io::Result<()> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        let (address, stall) = (listener.local_addr()?, async { std::thread::sleep(4 * NEGLIGIBLE) });
        let (stream, ()) = futures_util::future::join(TcpStream::connect(address), stall).await;
        assert!(round_trip_by_kernel(&stream?).is_some_and(|round_trip| round_trip < NEGLIGIBLE));
        Ok(())
    }

    #[test]
    fn one_short_round_trip_shows_that_the_leader_is_near() {
        let mut distances = Distances::default();
        distances.record("follower", MILLISECOND);
        (0..2).for_each(|_| distances.record("leader", 40 * MILLISECOND));
        assert!(distances.is_nearer("follower", "leader") && !distances.rules_out("leader", "follower"));
        distances.record("leader", 6 * MILLISECOND);
        assert!(distances.rules_out("leader", "follower"));
        distances.record("leader", 5 * MILLISECOND);
        assert!(!distances.is_nearer("follower", "leader"));
    }

    #[test]
    fn only_a_client_that_is_far_from_its_node_searches() {
        let (mut distances, all) = (Distances::default(), ["near", "far", "new"].map(str::to_owned));
        distances.record("near", 4 * MILLISECOND);
        distances.record("far", 40 * MILLISECOND);
        assert!(distances.candidates(&all, "near", true).is_empty());
        assert_eq!(distances.candidates(&all, "far", true), ["near", "new"]);
        assert_eq!(distances.candidates(&all, "far", false), ["near"]);
    }
}
