//! Reports each limit that is reached in the same way: with a counter, and with a log line that names the remedy.
//!
//! The counters belong to the process, like the log. So the code that enforces a limit needs no reference to the
//! service.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kv_api::mvcc::Rejection;
use kv_api::{Reply, SessionLimit};
use parking_lot::Mutex;

use crate::error::NoSpace;

/// Each limit is logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A limit at which a node rejects a request, makes it wait, or closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The quota of keys and values.
    Quota,
    /// The size of the key index.
    Index,
    /// The free space on the disk.
    Disk,
    /// The sessions of the cluster.
    Sessions,
    /// The sessions of one user or address.
    ClientSessions,
    /// The unacknowledged replies of all sessions.
    Replies,
    /// The unacknowledged replies of one session, user or address.
    ClientReplies,
    /// The leases of the cluster, or of one user.
    Leases,
    /// The keys of one session or lease.
    OwnedKeys,
    /// The requests that wait for the log.
    Log,
    /// The reads that wait for a quorum or for the disk.
    Reads,
    /// A share of the node's memory.
    Memory,
    /// The TCP connections, in total or of one address.
    Connections,
    /// The requests in progress on TCP connections, including the calls that wait for a lock or an election. A
    /// connected native client counts as one request.
    Requests,
    /// The watches of the node.
    Watches,
    /// The time for which a client may leave its responses unread.
    SlowClients,
    /// The QUIC connections of peers, and the unfinished handshakes.
    QuicConnections,
    /// The memory of the TCP connections that have not proven a user.
    AnonymousMemory,
}

/// For each limit, in the order of the variants: its label in the metrics, and the remedy for the log.
const LIMITS: [(Limit, &str, &str); 18] = [
    (Limit::Quota, "quota", "delete keys, or raise --quota-mb"),
    (Limit::Index, "index", "delete keys, or raise --index-memory-mb"),
    (Limit::Disk, "disk", "delete keys, or free space on the disk"),
    (Limit::Sessions, "sessions", "end unused sessions; 'kv-service session list' shows them"),
    (Limit::ClientSessions, "client_sessions", "make the client close its sessions, or remove its user"),
    (Limit::Replies, "replies", "end the sessions of clients that do not acknowledge their replies"),
    (Limit::ClientReplies, "client_replies", "make the client acknowledge its replies"),
    (Limit::Leases, "leases", "revoke unused leases, or let keys share a lease"),
    (Limit::OwnedKeys, "owned_keys", "spread the keys over more sessions or leases"),
    (Limit::Log, "log", "lower the load, or check the disks and the links of the nodes"),
    (Limit::Reads, "reads", "lower the load, or spread the reads over the nodes"),
    (Limit::Memory, "memory", "raise --memory-mb, or look for clients that read slowly"),
    (Limit::Connections, "connections", "close idle clients, or raise --connections-per-address or the file limit"),
    (
        Limit::Requests,
        "requests",
        "spread the clients over the nodes; for a limit per address, raise --connections-per-address",
    ),
    (Limit::Watches, "watches", "spread the watches over the nodes, or watch prefixes"),
    (Limit::SlowClients, "slow_clients", "look for clients that do not read their responses"),
    (Limit::QuicConnections, "quic_connections", "look for hosts that flood the peers' UDP port"),
    (Limit::AnonymousMemory, "anonymous_memory", "raise --memory-mb, or look for hosts that flood the TCP ports"),
];

static COUNTS: [AtomicU64; LIMITS.len()] = [const { AtomicU64::new(0) }; LIMITS.len()];
static LOGGED_AT: Mutex<[Option<Instant>; LIMITS.len()]> = Mutex::new([None; LIMITS.len()]);

impl Limit {
    /// Returns the label and the remedy of each limit.
    pub fn remedies() -> impl Iterator<Item = (&'static str, &'static str)> {
        LIMITS.into_iter().map(|(_, label, remedy)| (label, remedy))
    }

    /// Counts that the limit was reached, and logs a warning unless this limit was logged within the last minute.
    pub fn report(self) {
        self.log(COUNTS[self as usize].fetch_add(1, Ordering::Relaxed) + 1);
    }

    /// Works like [`Limit::report`], for a limit that the transport counts itself.
    pub(crate) fn report_total(self, total: u64) {
        if COUNTS[self as usize].fetch_max(total, Ordering::Relaxed) < total {
            self.log(total);
        }
    }

    fn log(self, total: u64) {
        let (_, limit, remedy) = LIMITS[self as usize];
        let mut logged_at = LOGGED_AT.lock();
        if logged_at[self as usize].is_none_or(|last| last.elapsed() >= LOG_INTERVAL) {
            logged_at[self as usize] = Some(Instant::now());
            drop(logged_at);
            tracing::warn!(limit, total, remedy, "limit reached");
        }
    }

    /// Returns how often the limit was reached since the process started.
    pub fn count(self) -> u64 {
        COUNTS[self as usize].load(Ordering::Relaxed)
    }

    /// Returns the label and the count of each limit.
    pub(crate) fn counts() -> [(&'static str, u64); LIMITS.len()] {
        LIMITS.map(|(limit, label, _)| (label, limit.count()))
    }

    /// Reports the limit of space that has rejected a write.
    pub(crate) fn report_space(reason: NoSpace) {
        match reason {
            NoSpace::Quota { .. } => Limit::Quota.report(),
            NoSpace::Index { .. } => Limit::Index.report(),
            NoSpace::Disk { .. } => Limit::Disk.report(),
            NoSpace::Raised(_) => {}
        }
    }

    /// Returns the limit of the replicated state at which the state machine has rejected a request, if any.
    pub(crate) fn of_reply(reply: &Reply) -> Option<Limit> {
        match reply {
            Reply::SessionFull { limit } => match limit {
                SessionLimit::Sessions { .. } => Some(Limit::Sessions),
                SessionLimit::SessionsOfClient { .. } | SessionLimit::SessionsOfUser { .. } => {
                    Some(Limit::ClientSessions)
                }
                SessionLimit::RepliesOfAll => Some(Limit::Replies),
                SessionLimit::Replies | SessionLimit::RepliesOfClient => Some(Limit::ClientReplies),
                SessionLimit::Keys { .. } => Some(Limit::OwnedKeys),
                // The request fits into the next entry.
                SessionLimit::Entry => None,
            },
            Reply::Mvcc(outcome) => match &**outcome {
                Err(Rejection::TooManyLeases { .. } | Rejection::TooManyLeasesOfUser { .. }) => Some(Limit::Leases),
                Err(Rejection::LeaseFull { .. }) => Some(Limit::OwnedKeys),
                _ => None,
            },
            _ => None,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kv_api::{Command, Expect, Replies};

    use super::*;
    use crate::metrics::Format;
    use crate::testing::{FakeLog, anonymous};

    const TIMEOUT: Duration = Duration::from_secs(1);

    #[test]
    fn each_limit_has_its_own_row() {
        assert!(LIMITS.iter().enumerate().all(|(row, (limit, ..))| *limit as usize == row));
    }

    #[tokio::test]
    async fn the_connections_that_the_transport_has_limited_are_counted() {
        let mut counts = crate::metrics::Counts::default();
        counts.transport.limited_connections = 3;
        let service = FakeLog::alone().service_with(|parts| parts.counts = Box::new(move || counts.clone()));
        let text = service.metrics().read().into_text(Format::Classic).unwrap();
        assert!(text.contains("quorate_limit_reached_total{limit=\"quic_connections\"} 3\n"), "{text}");
    }

    #[tokio::test]
    async fn a_busy_log_is_counted() {
        let log = FakeLog::alone();
        let (service, before) = (log.service(), Limit::Log.count());
        *log.lasting_failure.lock() = Some(consensus_api::Rejection::Busy.into());
        service.write().execute(&anonymous(), Command::open_session(1000).into(), TIMEOUT).await.unwrap_err();
        assert!(Limit::Log.count() > before);
    }

    #[tokio::test]
    async fn a_rejection_by_the_state_machine_is_counted_under_its_limit() {
        let log = FakeLog::alone();
        let (service, before) = (log.service(), Limit::Replies.count());
        let replies = Replies { replies: vec![Reply::SessionFull { limit: SessionLimit::RepliesOfAll }] };
        *log.reply.lock() = Some(replies.encode().unwrap());
        service.write().execute(&anonymous(), Command::open_session(1000).into(), TIMEOUT).await.unwrap();
        assert_eq!(Limit::Replies.count(), before + 1);
        let text = service.metrics().read().into_text(Format::Classic).unwrap();
        assert!(text.contains(&format!("quorate_limit_reached_total{{limit=\"replies\"}} {}\n", before + 1)), "{text}");
    }

    #[tokio::test]
    async fn a_full_index_is_counted_and_its_limit_is_exported() {
        let (service, principal) = (FakeLog::alone().service(), anonymous());
        let put = |key: &'static str| Command::Put { key: key.into(), value: "v".into(), expect: Expect::Any };
        service.write().execute(&principal, put("first").into(), TIMEOUT).await.unwrap();
        service.space.latest.send_modify(|space| space.index_bytes_max = Some(1));
        // Other tests in this process reach this limit too.
        let before = Limit::Index.count();
        service.write().execute(&principal, put("second").into(), TIMEOUT).await.unwrap_err();
        assert!(Limit::Index.count() > before);
        let text = service.metrics().read().into_text(Format::Classic).unwrap();
        assert!(text.contains("\nquorate_index_limit_bytes 1\n") && text.contains("\nquorate_no_space 1\n"), "{text}");
    }
}
