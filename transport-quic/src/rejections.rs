//! Records each peer's last rejection for the service to show, and logs rejections at a limited rate.
//!
//! The log contains codes and fixed texts, never text from the peer, because any host can connect and send text.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::mem::{Discriminant, discriminant};
use std::time::{Duration, Instant};

use consensus_api::NodeId;
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::handshake_rejection::HandshakeRejection;

/// Each kind of rejection is logged once per peer in this interval, and once for all unknown hosts together.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of recorded rejections. The log's record is cleared when it is full.
const ENTRIES_MAX: usize = 256;
/// The alert `access_denied`, with which a node refuses a dialer that asks for another node.
const ALERT_OTHER_NODE: u8 = 49;

/// A rejection between this node and a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// True if the peer rejected this node, and false if this node rejected the peer.
    pub by_peer: bool,
    /// The check that failed.
    pub cause: RejectionCause,
}

/// The check that a rejected connection failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RejectionCause {
    /// The hello was rejected.
    #[error(transparent)]
    Hello(HandshakeRejection),
    /// The TLS handshake has failed with this alert (RFC 8446 §6.2).
    #[error("TLS alert {0}: {problem}; {remedy}", problem = tls_problem(*.0), remedy = tls_remedy(*.0))]
    Tls(u8),
    /// A frame was invalid. The text describes the error, and is never supplied by the peer.
    #[error("{0}")]
    Frame(String),
}

fn tls_problem(alert: u8) -> &'static str {
    match alert {
        42 | 46 | 48 | 51 => "a certificate was not issued by the expected authority",
        43 => "a certificate is not for both serverAuth and clientAuth",
        45 => "a certificate has expired or is not valid yet",
        ALERT_OTHER_NODE => "another node listens at the dialed address",
        116 => "a certificate is missing",
        120 => "the other side speaks another protocol",
        _ => "the handshake has failed",
    }
}

fn tls_remedy(alert: u8) -> &'static str {
    match alert {
        ALERT_OTHER_NODE => "check the peers' ids and addresses",
        _ => "give both nodes valid certificates of the same authority",
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let who = if self.by_peer { "the peer rejected this node" } else { "this node rejected the peer" };
        write!(f, "{who}: {}", self.cause)
    }
}

#[derive(Debug)]
pub(crate) struct Rejections {
    last: watch::Sender<BTreeMap<NodeId, Rejection>>,
    logged: Mutex<HashMap<LogKey, Instant>>,
}

/// What is logged once in the interval: the peer, whether it rejected this node, and the kind of rejection.
type LogKey = (Option<NodeId>, bool, Option<Discriminant<HandshakeRejection>>);

fn log_key(peer: Option<NodeId>, rejection: &Rejection) -> LogKey {
    let kind = match &rejection.cause {
        RejectionCause::Hello(reason) => Some(discriminant(reason)),
        RejectionCause::Tls(_) | RejectionCause::Frame(_) => None,
    };
    if peer.is_some() { (peer, rejection.by_peer, kind) } else { (None, false, None) }
}

impl Rejections {
    pub(crate) fn new() -> Rejections {
        Rejections { last: watch::Sender::new(BTreeMap::new()), logged: Mutex::default() }
    }

    pub(crate) fn watch(&self) -> watch::Receiver<BTreeMap<NodeId, Rejection>> {
        self.last.subscribe()
    }

    /// Records a rejection. `peer` is `None` if the node is unknown.
    pub(crate) fn record(&self, peer: Option<NodeId>, rejection: &Rejection) {
        if self.should_log(peer, rejection) {
            warn!(peer = peer.map(|node| node.0), by_peer = rejection.by_peer, cause = %rejection.cause, "peer connection rejected");
        }
        let Some(peer) = peer else { return };
        self.last.send_if_modified(|last| {
            let capacity = last.len() < ENTRIES_MAX || last.contains_key(&peer);
            capacity && last.insert(peer, rejection.clone()).as_ref() != Some(rejection)
        });
    }

    /// Clears the rejection of a peer that was accepted.
    pub(crate) fn clear(&self, peer: NodeId) {
        if self.last.send_if_modified(|last| last.remove(&peer).is_some()) {
            info!(peer = peer.0, "peer connection accepted");
        }
    }

    fn should_log(&self, peer: Option<NodeId>, rejection: &Rejection) -> bool {
        let (key, now) = (log_key(peer, rejection), Instant::now());
        let mut logged = self.logged.lock();
        if logged.get(&key).is_some_and(|before| now.duration_since(*before) < LOG_INTERVAL) {
            return false;
        }
        if logged.len() >= ENTRIES_MAX {
            logged.clear();
        }
        logged.insert(key, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use consensus_api::{ClusterId, StoreId};

    use super::*;

    #[test]
    fn unknown_hosts_share_one_limit_of_the_log() {
        let rejections = Rejections::new();
        let logged =
            |peer: Option<u64>, cause| rejections.should_log(peer.map(NodeId), &Rejection { by_peer: false, cause });
        assert!(logged(None, RejectionCause::Tls(48)));
        for alert in 0..=u8::MAX {
            assert!(!logged(None, RejectionCause::Tls(alert)));
        }
        assert!(!logged(None, RejectionCause::Hello(HandshakeRejection::Malformed)));
        assert!(logged(Some(2), RejectionCause::Tls(48)), "a known peer is still logged");
    }

    #[test]
    fn a_peer_is_logged_once_for_each_kind_of_rejection() {
        let rejections = Rejections::new();
        let logged = |cause| {
            rejections.should_log(Some(NodeId(2)), &Rejection { by_peer: false, cause: RejectionCause::Hello(cause) })
        };
        let other_cluster =
            |found| HandshakeRejection::OtherCluster { expected: ClusterId(0), found: ClusterId(found) };
        assert!(logged(other_cluster(1)));
        assert!((2..100).all(|found| !logged(other_cluster(found))), "the peer chooses its values");
        assert!(logged(HandshakeRejection::DiskReplaced { node: NodeId(2), known: StoreId(1), found: StoreId(2) }));
    }
}
