//! The messages between QuePaxa nodes.
//!
//! | purpose | request | response |
//! | --- | --- | --- |
//! | the fast path, for a run of slots | [`Body::RecordRun`] | [`Body::RunRecorded`] |
//! | any step of any slots | [`Body::Record`] | [`Body::Recorded`] or [`Body::Missing`], later [`Body::Decided`] |
//! | finding lost requests | [`Body::Query`] | [`Body::Report`] |
//! | commands for the leader | [`Body::Forward`] | |
//! | which of them are lost | [`Body::ForwardQuery`] | [`Body::ForwardReport`] |
//! | proposing a large command again | any message with [`Message::omitted`] | [`Body::Lacks`], if it fails |
//! | a change of leader | [`Body::TimeoutNow`] | [`Body::Claim`] |
//! | liveness, progress and round trips | [`Body::Heartbeat`] | [`Body::HeartbeatReply`] |
//! | catching up | [`Body::LearnRequest`] | [`Body::Learned`] |
//! | quorum reads | [`Body::ReadQuery`] | [`Body::ReadReport`] |

use std::time::Duration;

use consensus_api::{Ballot, BallotRange, Entries, Lane, LogIndex, RequestId, StoreId};
use serde::{Deserialize, Serialize};

use crate::proposal::{Rank, Step, Value, ValueId};
use crate::slot_runs::SlotRuns;

/// A list of inclusive slot ranges.
pub type SlotRanges = Vec<(LogIndex, LogIndex)>;

/// A message, with how far its sender knows the log to be decided.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Message {
    /// The sender's boot id.
    pub boot: u64,
    /// The sender's decided prefix when it created the message.
    pub progress: Progress,
    /// The request or response.
    pub body: Body,
    /// The large commands in `body` that have no bytes, because the receiver was sent them before.
    pub omitted: Vec<RequestId>,
}

/// Appends the slots `first..=last` to a list, as a part of its last range if possible.
pub(crate) fn push_range(ranges: &mut SlotRanges, first: LogIndex, last: LogIndex) {
    match ranges.last_mut() {
        Some((_, end)) if end.next() == first => *end = last,
        _ => ranges.push((first, last)),
    }
}

/// Divides items into lists of at most `bytes_max` bytes. A larger item has a list of its own.
pub(crate) fn batches<T>(items: Vec<T>, bytes_max: usize, size_bytes: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let (mut batches, mut bytes) = (Vec::<Vec<T>>::new(), 0);
    for item in items {
        let item_bytes = size_bytes(&item);
        match batches.last_mut().filter(|_| bytes + item_bytes <= bytes_max) {
            Some(batch) => batch.push(item),
            None => {
                batches.push(vec![item]);
                bytes = 0;
            }
        }
        bytes += item_bytes;
    }
    batches
}

/// A node's decided prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Progress {
    /// All slots up to here are decided.
    pub decided_through: LogIndex,
    /// The epoch of the next slot, and its leader. Requests belong to this epoch.
    pub epoch: Ballot,
    /// Recent slots of the prefix that have decided a leader's values. A node that holds these slots under the same
    /// ballot has the decided values.
    pub leader_run: Option<BallotRange>,
}

/// A request or a response.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Body {
    /// Asks to record the leader's values for consecutive slots, in the first step and with the leader's priority.
    /// Without entries it only announces the progress.
    RecordRun(Entries),
    /// Responds to one or more `RecordRun`.
    RunRecorded(RunRecorded),
    /// Asks to record one proposal in each of these slots.
    Record(SlotRuns<SlotRequest>),
    /// Responds to a `Record`, for the slots that the sender does not know to be decided.
    Recorded(Recorded),
    /// Responds to the requests of these steps in this epoch, if the sender lacks the values that they name.
    Missing(Ballot, SlotRuns<Step>),
    /// Names the values that these slots have decided in this epoch. Without slots, it responds to a `Record` for a slot
    /// of the sender's decided prefix.
    Decided(Ballot, SlotRuns<ValueId>),
    /// Asks for a `Report`. It follows the sender's requests, on their lane or on a less urgent lane.
    Query(Nonce),
    /// Follows the responses to all requests that have preceded the `Query`. A missing response is therefore lost.
    Report(Nonce),
    /// Asks the leader to propose these hedged commands. It is never rejected. A node that does not hear the leader
    /// sends it to a peer, which passes it on.
    Forward(Vec<Value>),
    /// Asks the receiver for a `Claim`, because the leader transfers its leadership.
    TimeoutNow,
    /// Asks the leader to propose the sender, which has this boot id, as the next leader.
    Claim(u64),
    /// Asks for the receiver's state, at this time of the sender's clock in microseconds.
    Heartbeat(NodeState, u64),
    /// Responds to a `Heartbeat`, and repeats its time.
    HeartbeatReply(NodeState, u64),
    /// Asks for decided values.
    LearnRequest(LearnRequest),
    /// Carries a page of decided values.
    Learned(Learned),
    /// Asks for the last slot in which the receiver holds anything.
    ReadQuery(Nonce),
    /// Responds to a `ReadQuery`.
    ReadReport(ReadReport),
    /// Responds to a message that the sender has dropped, because it lacks these [omitted](Message::omitted) commands.
    Lacks(Vec<RequestId>),
    /// Asks the leader which of these forwarded commands it lacks. It follows them on their lane, and through their relay.
    ForwardQuery(Vec<RequestId>),
    /// Responds to a `ForwardQuery` with the commands that the leader lacks, if there are any.
    ForwardReport(Vec<RequestId>),
}

/// Identifies a request among all requests of its kind that a node has ever sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Nonce {
    /// The boot id of the node.
    pub boot: u64,
    /// The number of the request since that start.
    pub number: u64,
}

/// The response to the leader's requests on the fast path. The registers that it reports are durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RunRecorded {
    /// The epoch of the requests.
    pub epoch: Ballot,
    /// The recorder's store. The response counts only if the configuration names it.
    pub store: Option<StoreId>,
    /// The slots in which the leader's proposal is the first proposal of the first step.
    pub recorded: SlotRanges,
    /// The other slots: they are decided, or another proposer was faster.
    pub refused: SlotRanges,
}

/// A request to record a proposal in one slot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SlotRequest {
    /// The proposer's step.
    pub step: Step,
    /// The priority and the id of the proposal.
    pub rank: Rank,
    /// The value of the proposal, if the proposer introduces it or the recorder has reported it as missing.
    pub value: Option<Value>,
    /// Whether the proposer lacks a value that an earlier response has named.
    pub wants_value: bool,
    /// Whether a `Report` has shown that an earlier request for this step has no usable response. A value that was sent
    /// before is then assumed to be lost.
    pub is_repeated: bool,
}

/// The responses to a `Record`. The registers that it reports are durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Recorded {
    /// The epoch of the requests.
    pub epoch: Ballot,
    /// The proposer's boot id. An earlier process may have sent other proposals in the same steps.
    pub proposer_boot: u64,
    /// The recorder's store. The responses count only if the configuration names it.
    pub store: Option<StoreId>,
    /// One response for each slot.
    pub slots: SlotRuns<SlotResponse>,
}

/// The [summary](crate::register::Summary) of one register.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SlotResponse {
    /// The step of the request.
    pub asked: Step,
    /// The recorder's step.
    pub step: Step,
    /// The first proposal of that step.
    pub first: Rank,
    /// The greatest proposal of the step before, in phases 2 and 3.
    pub previous: Option<Rank>,
    /// The value of the proposal that the proposer may adopt, if the request wants it.
    pub value: Option<Value>,
}

impl SlotResponse {
    /// Returns the proposal that the proposer may adopt from this response. Of the others it needs only the rank. So a
    /// response has at most one value, and fits in a frame of the transport.
    pub(crate) fn adopted(&self) -> Option<Rank> {
        match self.step.phase() {
            _ if self.step > self.asked => Some(self.first),
            0 => Some(self.first),
            3 => self.previous,
            _ => None,
        }
    }
}

/// What a node knows about the leader, the members and itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeState {
    /// Whether the sender leads its epoch.
    pub leads: bool,
    /// Whether the sender leads, or has recently heard from the leader.
    pub has_leader: bool,
    /// The version of the latest configuration whose entry is durable at the sender, with all entries before it.
    pub stored_version: u64,
    /// The version of the latest configuration that the sender knows a majority of its voters to have stored.
    pub settled_version: u64,
    /// The last slot that the sender has only in a snapshot.
    pub trimmed_through: LogIndex,
    /// Whether the sender has waited for a write for an election timeout. It may be unable to read its log.
    pub waits_for_disk: bool,
    /// How long the sender's writes take.
    pub sync_latency: Duration,
}

/// A request for decided values. If it is repeated, the source sends only an empty last page after the other pages.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LearnRequest {
    /// The id of the request.
    pub nonce: Nonce,
    /// The first wanted slot.
    pub from: LogIndex,
    /// Slots in which the sender holds a leader's values. They need not be sent if they were decided. Nor need the
    /// ranges with the ballot [`KNOWN`](Self::KNOWN).
    pub held: Vec<BallotRange>,
}

impl LearnRequest {
    /// Marks slots whose decisions the sender knows. No register has this ballot, because epochs count from 1. So the page
    /// that skips these slots decides nothing, even if it reaches a later process of version 0.1.
    pub const KNOWN: Ballot = Ballot::ZERO;
}

/// A page of decided values.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Learned {
    /// The values.
    pub page: Page,
    /// The request that this page completes, if any.
    pub completes: Option<Nonce>,
}

/// The decided values of consecutive slots.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Page {
    /// The values themselves. The list may be empty.
    Entries(Entries),
    /// These slots have decided the values of the leader of this ballot, which the receiver holds. With the ballot
    /// [`LearnRequest::KNOWN`], the source has only skipped the slots.
    Held(BallotRange),
    /// The source has trimmed the slots, and sends a snapshot.
    Compacted,
}

/// The response to a `ReadQuery`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadReport {
    /// The id of the query.
    pub nonce: Nonce,
    /// The sender's store. The report counts only if the configuration names it.
    pub store: Option<StoreId>,
    /// The last slot with a register, a decision or a snapshot.
    pub last_slot: LogIndex,
}

impl Body {
    /// Returns the transport lane. Requests that a `Query` or a repeated `LearnRequest` must follow share a lane.
    ///
    /// The slow path chooses a lane for each slot instead (`values.rs`). Its receivers assume the lane that is returned
    /// here, so that a `Decided` makes them fetch at once what they lack.
    pub fn lane(&self) -> Lane {
        match self {
            Body::RecordRun(_)
            | Body::RunRecorded(_)
            | Body::Decided(..)
            | Body::Query(_)
            | Body::Report(_)
            | Body::TimeoutNow
            | Body::LearnRequest(_) => Lane::Replication,
            Body::Learned(_) => Lane::CatchUp,
            Body::Forward(_) | Body::ForwardQuery(_) | Body::ForwardReport(_) => Lane::Requests,
            Body::Record(_)
            | Body::Recorded(_)
            | Body::Missing(..)
            | Body::Lacks(_)
            | Body::Claim(_)
            | Body::Heartbeat(..)
            | Body::HeartbeatReply(..)
            | Body::ReadQuery(_)
            | Body::ReadReport(_) => Lane::Control,
        }
    }
}
