//! Up to three protocols that take turns on one log (Balakrishnan et al., "Virtual Consensus in Delos", OSDI 2020).
//!
//! ```text
//!   index   1 ……………………………… 40 │ 41 …………………………… 97 │ 98 …
//!           era 0: A  StopSign C │ era 1: C  StopSign B │ era 2: B
//! ```
//!
//! An era ends at its first committed [StopSign](consensus_api::Payload::StopSign) that is not void. Three rules
//! make that safe:
//!
//! 1. Nothing leaves a protocol once it has committed the StopSign: no commit index above it, no message, no read.
//! 2. A node enters the next era by one atomic write, after which it has every entry up to the StopSign and none above.
//! 3. A protocol sees only its own era: its entries, its messages, and the completions of its own writes and reads.
//!
//! The era is the upper half of a ballot's round, so ballots keep growing, and each ballot identifies its protocol.
//!
//! # Cases and counter-examples
//!
//! - **A leader proposes a StopSign** only after it has committed the entries of its predecessors. Otherwise it might
//!   not know of a membership change.
//! - **A later leader of the old era may append entries after the StopSign.** The commit index stops at the StopSign.
//!   Otherwise one node applies entry 41 of the old era, and another node applies entry 41 of the new era.
//! - **A node that missed the switch** fetches the missing entries when it gets any message from a later era, and a
//!   message from an earlier era gets a response that names the current era. Otherwise, with one node in each era and
//!   the third down, neither era has a quorum.
//! - **A node keeps its log and its old protocol until it has fetched everything.** Otherwise node 2 drops an entry
//!   that it has acknowledged, and node 1, which has the only other copy, fails.
//! - **Each message names its era.** Otherwise the same protocol would read it two switches later.
//! - **The completions of earlier writes are hidden from the new protocol.** Otherwise a leader counts its own copy of
//!   an entry because an older write has completed.
//! - **The tables contain the era.** Otherwise the receiver of a snapshot that ends at the StopSign never sees that
//!   entry, and continues the old era.
//! - **A node restarts in the era of its hard state or of its tables**, whichever is later, and repeats the write of
//!   rule 2 if necessary. Otherwise old entries above an installed snapshot count as entries of the new protocol.
//! - **A StopSign that names outdated members is void.** Suppose that only Multi-Paxos leader 1 accepts its StopSign at
//!   index 95, and leader 2 changes the members at index 90. Leader 3 finds both entries, and without the rule Raft
//!   starts before that change has taken effect.
//! - **Leases end with the era.** A leader stops serving lease reads when it appends the StopSign, and a successor has
//!   no lease until it has committed the StopSign. Otherwise a partitioned old leader serves old values while the
//!   others write. Other reads are safe, because no quorum of the old era can confirm a read once the new era has a
//!   leader.
//! - **The write of rule 2 removes QuePaxa's registers above the StopSign**, and a restarted protocol sees no leader
//!   entry of an earlier era. Otherwise QuePaxa follows a leader of its earlier era two switches later.
//! - **A switch to a protocol that lacks the cluster's write quorum is rejected.** Otherwise the cluster silently
//!   commits with other quorums.
//! - **A request names its engine**, and commits only an empty entry if that engine already runs. A request for "the
//!   next engine" would switch again when it is repeated.

mod catch_up;
mod era_log;
mod message;
mod running;

use std::sync::Arc;

use consensus_api::{
    AppliedMembership, Ballot, EngineConfig, EngineError, EngineInfo, EngineName, EngineSet, EngineStatus, Era,
    Leadership, LogId, LogIndex, LogTime, Membership, MonoTime, NodeId, Payload, Protocol, ProtocolInput,
    ProtocolOutput, QuorumView, ReadMode, Recovered, Rejection, RequestId, Role, Rollback, Serial, SharedEntry, Write,
    WriteId, WriteQuorum, decode_ballot, encode_ballot,
};

use self::catch_up::{CatchUp, LaggingPeers};
use self::era_log::EraLog;
pub use self::message::{EraMessage, OneOf, Wanted};
use self::running::{Running, dispatch};

/// A protocol that can switch between any two of `A`, `B` and `C`. Leave out `C` to combine only two protocols. A cluster
/// starts with [`EngineConfig::first_engine`], by default `A`.
/// [`Input::SwitchEngine`](consensus_api::Input::SwitchEngine) ends an era, and names the next protocol.
///
/// Each protocol must continue from the round of the stored [`HardState`](consensus_api::HardState), store no other
/// kind of hard state, and commit a StopSign like a command, unless its ballot changes first. A new leader must not
/// serve lease reads before it has committed the entries of earlier leaders. All nodes must always run the same
/// protocols in the same order, with a store that takes snapshots: a node that lacks much of an earlier era needs a
/// snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Switchable<A: Protocol, B: Protocol, C: Protocol = B> {
    config: EngineConfig,
    now: MonoTime,
    running: Running<A, B, C>,
    log: EraLog,
    // The log store's last trimmed index. The protocol's log begins at the start of its era at the earliest.
    compacted: LogIndex,
    persisted: WriteId,
    // The ballot in which this node has appended a StopSign.
    sealed_in: Option<Ballot>,
    catch_up: Option<CatchUp>,
    // The last message from a later era, usually a vote request. Waiting for a retry would take a heartbeat interval.
    deferred: Option<(NodeId, MessageOf<A, B, C>)>,
    lagging_peers: LaggingPeers,
    // What this type adds to the protocol's output. Its write enters an era.
    output: ProtocolOutput<EraMessage<A::Message, B::Message, C::Message>>,
}

type MessageOf<A, B, C> = EraMessage<<A as Protocol>::Message, <B as Protocol>::Message, <C as Protocol>::Message>;

#[deny(clippy::missing_trait_methods)]
impl<A: Protocol, B: Protocol, C: Protocol> Protocol for Switchable<A, B, C> {
    type Message = MessageOf<A, B, C>;

    const ENGINES: &'static [EngineInfo] = {
        let count = if B::ENGINES[0].name.is(C::ENGINES[0].name) { 2 } else { 3 };
        const { &[A::ENGINES[0], B::ENGINES[0], C::ENGINES[0]] }.split_at(count).0
    };

    /// After a switch, clients may still ask for another protocol's read modes. They get equally strong reads.
    fn read_mode(&self, mode: ReadMode) -> Option<ReadMode> {
        let has_switched = self.era() > Era::FIRST || self.catch_up.is_some();
        let served_as = |mode: ReadMode| dispatch!(&self.running, it => it.read_mode(mode));
        served_as(mode).or_else(|| served_as(ReadMode::Index).filter(|_| has_switched))
    }

    fn recover(config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Self, EngineError> {
        let stored = decode_ballot(recovered.log.hard_state.as_deref())?.era();
        let (compacted, applied) = (recovered.base.index, recovered.applied);
        let log = EraLog::recovered(&recovered, stored)?;
        // The node has stopped after it applied a StopSign or installed a snapshot, and before the write of rule 2.
        let is_behind_tables = stored < recovered.membership.era;
        let visible = if is_behind_tables { log.empty_after(applied) } else { log.hide_earlier_eras(recovered) };
        let mut switchable = Switchable {
            running: Running::recover(&config, visible, now)?,
            config,
            now,
            log,
            compacted,
            persisted: WriteId(0),
            sealed_in: None,
            catch_up: None,
            deferred: None,
            lagging_peers: LaggingPeers::default(),
            output: ProtocolOutput::default(),
        };
        if is_behind_tables {
            switchable.enter_era(applied, None);
        }
        Ok(switchable)
    }

    fn step(&mut self, now: MonoTime, input: ProtocolInput<Self::Message>) {
        self.now = self.now.max(now);
        let input = self.intercept(input).unwrap_or(ProtocolInput::Tick);
        self.running.step(now, input);
    }

    fn append(&mut self, payload: Payload, log_time: LogTime) -> Result<(), Rejection> {
        if self.is_sealed() {
            return Err(Rejection::NotLeader { leader: None });
        }
        if let Payload::StopSign { engine, position, .. } = payload {
            self.check_quorums(engine, position)?;
        }
        let seals = matches!(payload, Payload::StopSign { .. });
        dispatch!(&mut self.running, it => it.append(payload, log_time))?;
        if seals {
            self.sealed_in = Some(self.leadership().ballot);
        }
        Ok(())
    }

    fn take_output(&mut self) -> ProtocolOutput<Self::Message> {
        if self.output.write.is_none() {
            let mut output = self.running.take_output();
            if let Some(write) = &output.write {
                self.log.written(write.remove_from, &write.entries);
            }
            if self.log.commit_through(output.commit_index) {
                self.end_era(output.write, Vec::new());
            } else if let Some(fetched) = self.advance_catch_up() {
                self.end_era(output.write, fetched);
            } else {
                output.messages.append(&mut self.output.messages);
                output.log_read.append(&mut self.output.log_read);
                output.snapshots.append(&mut self.output.snapshots);
                return output;
            }
        }
        // An output has only one write. The new protocol's output follows when this write completes.
        let write = self.output.write.take();
        self.output.take(write, self.log.commit())
    }

    fn deadline(&self) -> MonoTime {
        dispatch!(&self.running, it => it.deadline())
    }

    fn leadership(&self) -> Leadership {
        dispatch!(&self.running, it => it.leadership())
    }

    fn status(&self) -> EngineStatus {
        EngineStatus { base_index: self.compacted, ..dispatch!(&self.running, it => it.status()) }
    }

    fn rollback(&self) -> Option<Rollback> {
        dispatch!(&self.running, it => it.rollback())
    }

    fn is_active(&self, peer: NodeId) -> bool {
        dispatch!(&self.running, it => it.is_active(peer))
    }

    fn changeable_members(&self) -> Result<Arc<Membership>, Rejection> {
        if self.is_sealed() {
            return Err(Rejection::NotLeader { leader: None });
        }
        dispatch!(&self.running, it => it.changeable_members())
    }

    fn transfer_leadership(&mut self, to: NodeId) -> Result<(), Rejection> {
        dispatch!(&mut self.running, it => it.transfer_leadership(to))
    }

    fn abandon_commands(&mut self, ids: &[RequestId], fence: RequestId) {
        dispatch!(&mut self.running, it => it.abandon_commands(ids, fence));
    }

    fn undecided_commands(&self) -> Vec<(RequestId, Serial)> {
        dispatch!(&self.running, it => it.undecided_commands())
    }

    fn quorum_view(&self) -> Option<QuorumView<'_>> {
        dispatch!(&self.running, it => it.quorum_view())
    }

    fn committed_at_most(&self, last: LogId) -> LogIndex {
        dispatch!(&self.running, it => it.committed_at_most(last))
    }
}

impl<A: Protocol, B: Protocol, C: Protocol> Switchable<A, B, C> {
    fn engines(config: &EngineConfig) -> EngineSet {
        config.order(EngineSet::new(Self::ENGINES))
    }

    fn era(&self) -> Era {
        self.log.members().era
    }

    fn era_base(&self) -> LogIndex {
        self.log.members().era_base
    }

    /// Returns whether this node has appended a StopSign in its current ballot. Further entries would be void.
    fn is_sealed(&self) -> bool {
        self.sealed_in.is_some_and(|ballot| ballot == self.leadership().ballot)
    }

    /// Checks that the protocol at `position` supports the cluster's write quorum.
    fn check_quorums(&self, engine: EngineName, position: u8) -> Result<(), Rejection> {
        let write_quorum = self.config.write_quorum;
        let is_flexible = Self::engines(&self.config).at(position).has_flexible_quorums;
        if is_flexible || write_quorum == WriteQuorum::Majority {
            return Ok(());
        }
        Err(Rejection::NeedsMajorities { engine, write_quorum })
    }

    /// Handles the inputs that concern other eras. Returns the input for the protocol, if there is any.
    fn intercept(&mut self, input: ProtocolInput<MessageOf<A, B, C>>) -> Option<ProtocolInput<MessageOf<A, B, C>>> {
        match input {
            ProtocolInput::Message { from, message } => {
                self.on_message(from, message).map(|message| ProtocolInput::Message { from, message })
            }
            // Lease grants end with their era, and a protocol may let followers learn of a commit before the leader.
            ProtocolInput::ReadIndex { context, mode: ReadMode::Lease } if self.is_sealed() => {
                Some(ProtocolInput::ReadIndex { context, mode: ReadMode::Index })
            }
            ProtocolInput::Persisted { write } => {
                self.persisted = write;
                Some(input)
            }
            ProtocolInput::EntriesRead { id, entries } if LaggingPeers::owns(id) => {
                self.on_entries_read(id, entries);
                None
            }
            ProtocolInput::SnapshotInstalled { base, ref membership, .. } => {
                self.on_snapshot_installed(base, membership).then_some(input)
            }
            ProtocolInput::Trimmed { base } => {
                self.compacted = self.compacted.max(base.index);
                (base.index > self.era_base()).then_some(input)
            }
            input => Some(input),
        }
    }

    /// Returns the message if it is for the protocol.
    fn on_message(&mut self, from: NodeId, message: MessageOf<A, B, C>) -> Option<MessageOf<A, B, C>> {
        match message {
            EraMessage::Protocol { era, .. } if era == self.era() => return Some(message),
            EraMessage::Protocol { era, .. } | EraMessage::EraNotice { era } if era > self.era() => {
                self.on_later_era(from);
                if self.deferred.is_none() || matches!(message, EraMessage::Protocol { .. }) {
                    self.deferred = Some((from, message));
                }
            }
            EraMessage::Protocol { .. } => self.send(from, EraMessage::EraNotice { era: self.era() }),
            EraMessage::EraNotice { .. } => {}
            EraMessage::Fetch { request, wanted } => self.on_fetch(from, request, wanted),
            EraMessage::Fetched { request, entries } => self.on_fetched(from, request, &entries),
        }
        None
    }

    /// Returns whether the snapshot concerns the protocol that was running.
    fn on_snapshot_installed(&mut self, base: LogId, membership: &AppliedMembership) -> bool {
        let is_later = membership.era > self.era();
        self.compacted = self.compacted.max(base.index);
        self.catch_up = None;
        self.log.install(membership.clone(), base.index);
        if is_later {
            let unissued = self.output.write.take();
            self.enter_era(base, unissued);
        }
        !is_later && base.index > self.era_base()
    }

    /// Ends the era at the StopSign that was just committed. `write` is the protocol's last write, and `fetched` holds
    /// the entries between the protocol's commit index and the StopSign.
    fn end_era(&mut self, write: Option<Write>, fetched: Vec<SharedEntry>) {
        let (base, was_leader) = (self.era_base(), self.leadership().role == Role::Leader);
        let mut write = write.unwrap_or_else(|| self.running.empty_write());
        let end = fetched.first().map_or(base.next(), |entry| entry.index);
        write.entries = write.entries.iter().filter(|entry| entry.index < end).cloned().chain(fetched).collect();
        write.slot_states.retain(|index, _| *index < end);
        self.enter_era(self.log.era_start(), Some(write));
        // Campaign at once, since the others would wait for an election timeout. A leader that had to fetch the
        // StopSign is out of date.
        if was_leader && end > base {
            self.running.step(self.now, ProtocolInput::Campaign);
        }
    }

    /// Starts the protocol of the log's era with no entries after `base`, and extends `write` to the write of rule 2.
    fn enter_era(&mut self, base: LogId, write: Option<Write>) {
        let write = write.unwrap_or_else(|| self.running.empty_write());
        let void_from = base.index.next();
        self.log.written(Some(void_from), &Default::default());
        let recovered = self.log.empty_after(base);
        let base_round = recovered.base.ballot.round;
        self.output.connected_peers = Some(recovered.membership.latest.clone());
        self.running.replace(&self.config, recovered, self.now);
        // A protocol whose leaders' ballots are unrelated to those of its entries may start below the round of `base`.
        let round = base_round.min(self.leadership().ballot.round);
        self.output.write = Some(Write {
            hard_state: Some(encode_ballot(Ballot::new(round, NodeId::NONE))),
            remove_from: Some(write.remove_from.map_or(void_from, |from| from.min(void_from))),
            commit: Some(base.index),
            ..write
        });
        (self.sealed_in, self.catch_up) = (None, None);
        if let Some((from, message)) = self.deferred.take() {
            self.step(self.now, ProtocolInput::Message { from, message });
        }
    }
}
