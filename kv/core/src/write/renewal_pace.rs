//! Lets the periodic renewals of many clients share entries, so that **their cost does not grow with their rate**.
//!
//! A periodic renewal has most of a time to live to spare, so it waits for the next turn. It does not wait while renewals
//! are rare. Nor does it wait if its connection has just renewed, because that client is waiting for its responses.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use consensus_api::{EngineOptions, SHARED_ENTRIES};
use parking_lot::Mutex;
use runtime::time::{Instant, sleep_until};

use crate::auth::Principal;

/// This is a hundredth of the shortest time to live.
const TURN_INTERVAL: Duration = Duration::from_millis(10);
/// A wait saves little unless this many connections have renewed since about the last turn but one.
const CONNECTIONS_MIN: usize = 3;
/// A renewal waits for at most one part in this many of its timeout.
const TIMEOUT_PARTS: u32 = 8;

type Connection = (IpAddr, u16);

pub(super) struct RenewalPace {
    is_on: bool,
    turns: Mutex<Turns>,
}

struct Turns {
    next: Instant,
    /// When each connection has last renewed. A turn removes the connections that have been quiet for an interval.
    renewed_at: BTreeMap<Connection, Instant>,
}

impl RenewalPace {
    pub(super) fn new(options: &EngineOptions) -> RenewalPace {
        let turns = Mutex::new(Turns { next: Instant::now(), renewed_at: BTreeMap::new() });
        RenewalPace { is_on: options.is_on(&SHARED_ENTRIES), turns }
    }

    /// Waits until this client's renewal should be proposed.
    pub(super) async fn wait_for_turn(&self, principal: &Principal, deadline: Instant) {
        if self.is_on {
            self.wait((principal.address(), principal.caller().port), deadline).await;
        }
    }

    async fn wait(&self, connection: Connection, deadline: Instant) {
        let mut now = Instant::now();
        let due = self.turns.lock().due(connection, now).min(now + (deadline - now) / TIMEOUT_PARTS);
        if due > now {
            sleep_until(due).await;
            now = Instant::now();
        }
        self.turns.lock().record(connection, now);
    }
}

impl Turns {
    fn due(&self, connection: Connection, now: Instant) -> Instant {
        let is_waiting = self.renewed_at.get(&connection).is_some_and(|at| now - *at < TURN_INTERVAL);
        if is_waiting || self.renewed_at.len() < CONNECTIONS_MIN { now } else { self.next }
    }

    fn record(&mut self, connection: Connection, now: Instant) {
        if self.next <= now {
            self.next = now + TURN_INTERVAL;
            self.renewed_at.retain(|_, at| now - *at < TURN_INTERVAL);
        }
        self.renewed_at.insert(connection, now);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::Ipv4Addr;

    use futures_util::future::join_all;

    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    /// Sends 500 renewals at this interval from these connections in turn. Returns the number of different times at which they
    /// go on, and their longest wait.
    async fn pace(interval: Duration, connections: u16, timeout: Duration) -> (usize, Duration) {
        let (pace, start) = (&RenewalPace::new(&EngineOptions::default()), Instant::now());
        let renew = async |number: u16| {
            let sent = start + interval * number.into();
            sleep_until(sent).await;
            pace.wait((Ipv4Addr::LOCALHOST.into(), number % connections), sent + timeout).await;
            (Instant::now(), sent.elapsed())
        };
        let (turns, waits): (BTreeSet<_>, Vec<_>) = join_all((0..500).map(renew)).await.into_iter().unzip();
        assert!(pace.turns.lock().renewed_at.len() <= 25, "quiet connections are forgotten");
        (turns.len(), waits.into_iter().max().unwrap_or_default())
    }

    #[tokio::test(start_paused = true)]
    async fn only_frequent_renewals_of_different_connections_wait_for_their_turn() {
        let (turns, longest) = pace(MILLISECOND, 500, 1000 * MILLISECOND).await;
        assert!(turns <= 53 && longest <= TURN_INTERVAL, "{turns} turns, {longest:?}");
        assert_eq!(pace(MILLISECOND, 1, 1000 * MILLISECOND).await, (500, Duration::ZERO));
        assert_eq!(pace(8 * MILLISECOND, 500, 1000 * MILLISECOND).await, (500, Duration::ZERO));
        assert_eq!(pace(MILLISECOND, 500, 16 * MILLISECOND).await.1, 2 * MILLISECOND);
    }
}
