//! The messages between two nodes of the kit.

use std::fmt;

use consensus_api::{Ballot, Entries, Lane, LogIndex, LogTime, RequestId};
use serde::{Deserialize, Serialize};

use crate::value::Value;

/// A message of the kit, which may carry messages `M` of the rules.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Message<M> {
    /// The version of the sender's configuration.
    pub(crate) version: u64,
    pub(crate) body: Body<M>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Body<M> {
    Heartbeat(Heartbeat),
    /// Asks whether the sender may coordinate after this round.
    PreVote {
        round: u64,
    },
    PreVoteGranted {
        round: u64,
    },
    TimeoutNow {
        ballot: Ballot,
    },
    Link(Frame<Item<M>>),
    /// Asks for committed entries. Without an index, it asks only for an empty response, which follows the earlier page.
    Fetch {
        request: u64,
        first: Option<LogIndex>,
    },
    Fetched {
        request: u64,
        entries: Entries,
    },
    ReadQuery {
        boot: u64,
        round: u64,
    },
    ReadReport {
        boot: u64,
        round: u64,
        last: LogIndex,
    },
    /// Responds to [`Item::ForwardQuery`] with the commands that the coordinator lacks. A link would not carry it to a learner
    /// or to a node that lags.
    ForwardReport(Vec<RequestId>),
}

/// What each node tells each peer once per heartbeat interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    pub(crate) boot: u64,
    pub(crate) number: u64,
    /// The highest ballot of a coordinator that the sender knows.
    pub(crate) ballot: Ballot,
    /// Whether the sender is storing that ballot in order to coordinate, and whether it coordinates.
    pub(crate) claims: bool,
    pub(crate) coordinates: bool,
    /// The end of the committed entries on the sender's disk.
    pub(crate) stored: LogIndex,
    pub(crate) awaited: LogIndex,
    pub(crate) log_time: LogTime,
    /// Whether the sender has lagged, and has not caught up completely since.
    pub(crate) is_catching_up: bool,
    pub(crate) hears_receiver: bool,
    /// Whether messages of the rules have been waiting for the sender's disk or for its link to the receiver.
    pub(crate) is_busy: bool,
    /// The last packet that the sender is delivering to the receiver.
    pub(crate) last_packet: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Item<M> {
    Rules(M),
    /// A command that the coordinator is to propose.
    Forward(Value),
    /// Asks the coordinator which of these forwarded commands it lacks.
    ForwardQuery(Vec<RequestId>),
}

/// A message of a [link](crate::link).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Frame<T> {
    Packet {
        number: u64,
        items: Vec<T>,
        received: Vec<u64>,
    },
    /// Asks for a report. The packets with lower numbers should have arrived by then.
    Query {
        below: u64,
    },
    Report {
        below: u64,
        received: Vec<u64>,
    },
}

impl<M> Message<M> {
    /// Returns the messages of the rules in this message, for a simulator's invariant. Each comes with the version of its
    /// configuration, because the rules begin anew after a membership change.
    pub fn of_rules(&self) -> impl Iterator<Item = (u64, &M)> {
        let items = if let Body::Link(Frame::Packet { items, .. }) = &self.body { &items[..] } else { &[] };
        items
            .iter()
            .filter_map(|item| if let Item::Rules(message) = item { Some((self.version, message)) } else { None })
    }
}

impl<M> Body<M> {
    pub(crate) fn lane(&self) -> Lane {
        match self {
            Body::Link(_) => Lane::Replication,
            Body::Fetch { .. } | Body::Fetched { .. } => Lane::CatchUp,
            _ => Lane::Control,
        }
    }
}

/// Traces and diagrams show this text, and take its first word for the message's name.
impl<M: fmt::Debug> fmt::Debug for Message<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.body {
            Body::Heartbeat(it) => write!(f, "Heartbeat {} stored={} awaited={}", it.ballot, it.stored, it.awaited),
            Body::Link(Frame::Packet { items, .. }) => {
                let describe = |item: &Item<M>| match item {
                    Item::Rules(message) => format!("{message:?}"),
                    forward => format!("{forward:?}"),
                };
                f.write_str(&Vec::from_iter(items.iter().map(describe)).join(", ").replacen('(', " (", 1))
            }
            Body::Link(Frame::Query { .. }) => f.write_str("LinkQuery"),
            Body::Link(Frame::Report { received, .. }) => write!(f, "LinkReport {} packets", received.len()),
            Body::Fetched { entries, .. } => write!(f, "Fetched {} entries", entries.len()),
            other => other.fmt(f),
        }
    }
}
