//! Stores the durable state of the rules, and restores a node from its disk.
//!
//! The state is stored with the index of the membership change that it belongs to. A store may lose its commit index, and a
//! node that fell back behind that change would show votes of the new configuration to the old voters.

use consensus_api::{
    Ballot, EngineConfig, EngineError, HardState, LogIndex, MonoTime, ProtocolOutput, Recovered, SeededRandom,
    SharedEntry, WriteId, codec, decode_ballot,
};

use super::Kit;
use super::election::Election;
use super::membership::Members;
use crate::context::{Context, Rules};
use crate::peers::Peers;
use crate::slots::Slots;

impl<R: Rules> Kit<R> {
    /// Adds the hard state to the next write, if it has changed.
    pub(super) fn store_state(&mut self) {
        if std::mem::take(&mut self.cx.is_state_changed) {
            let extension = codec::encode(&(self.members.applied.since, &self.cx.state));
            let extension = extension.unwrap_or_else(|error| panic!("cannot encode the durable state: {error}"));
            let hard_state = HardState { ballot: self.election.ballot, ..HardState::default() };
            self.cx.slots.writer.set_hard_state(hard_state.encode_with(&extension));
        }
    }

    pub(super) fn from_disk(config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Self, EngineError> {
        let Recovered { base, applied, mut membership, log, .. } = recovered;
        let stored =
            log.hard_state.as_deref().and_then(HardState::extension).map(codec::decode::<(LogIndex, R::State)>);
        let (since, state) =
            stored.transpose().map_err(|error| EngineError::HardState { reason: error.to_string() })?.unzip();
        // A node that enters an era by a snapshot gets the round of an entry, which the rules have chosen. As a coordinator's
        // round, it could depose a healthy coordinator.
        let ballot = if state.is_some() { decode_ballot(log.hard_state.as_deref())? } else { Ballot::ZERO };
        let ballot = ballot.max(membership.era.first_ballot());

        let commit = applied.index.max(log.commit).max(since.unwrap_or_default());
        let hole = log.ballots.first_hole(applied.index.next());
        if hole <= commit {
            return Err(EngineError::Log { reason: format!("entry {hole} is committed, but missing") });
        }
        for (index, members) in log.memberships.iter().filter(|(index, _)| applied.index < *index && *index <= commit) {
            membership.apply(*index, members);
        }

        let (slots, election) = (Slots::new(commit, membership.era), Election::new(&config, ballot, now));
        let mut kit = Kit::new(config, Members::new(membership, WriteId(0)), election, slots, now);
        (kit.base, kit.cx.is_state_changed, kit.cx.state) = (base.index, state.is_none(), state.unwrap_or_default());
        if since.is_some_and(|since| since < kit.members.applied.since) {
            // The node has stopped after it applied a change or installed a snapshot, and before the write that followed.
            kit.enter_config(kit.members.applied.clone());
        } else if log.tail.first().is_some_and(|first| first.index <= commit.next()) {
            log.tail.iter().for_each(|entry| kit.cx.slots.load(entry));
        } else {
            kit.load(commit.next(), log.ballots.last().unwrap_or_default());
        }
        Ok(kit)
    }

    fn new(config: EngineConfig, members: Members, election: Election, slots: Slots, now: MonoTime) -> Kit<R> {
        let cx = Context {
            now,
            voters: members.applied.latest.all_voters().collect(),
            coordinator: None,
            peers: Peers::new(config.timing.election_timeout),
            slots,
            state: R::State::default(),
            is_state_changed: false,
            held: Default::default(),
            ready: Default::default(),
            persisted: WriteId(0),
            random: SeededRandom::new(config.seed ^ SeededRandom::new(config.boot).next_u64()),
            config,
        };
        Kit {
            rules: R::default(),
            cx,
            output: ProtocolOutput { connected_peers: Some(members.connected.clone()), ..ProtocolOutput::default() },
            members,
            election,
            proposals: Default::default(),
            links: Default::default(),
            inbox: Default::default(),
            catch_up: Default::default(),
            reads: Default::default(),
            stall: Default::default(),
            disk: Default::default(),
            unsynced: Default::default(),
            unsynced_bytes: 0,
            loading: None,
            base: LogIndex::ZERO,
            has_stopped: false,
            heartbeat_at: now,
            heartbeat_count: 0,
            read_count: 0,
        }
    }

    fn load(&mut self, first: LogIndex, last: LogIndex) {
        self.loading = (first <= last).then(|| self.read_log(first, last));
    }

    /// Takes over a page of open slots, and reads the next page.
    pub(super) fn on_loaded(&mut self, entries: &[SharedEntry], last: LogIndex) {
        entries.iter().for_each(|entry| self.cx.slots.load(entry));
        self.load(entries.last().map_or(last, |entry| entry.index).next(), last);
    }
}
