//! Stores the durable state of the rules, and restores a node from its disk.
//!
//! The state is stored with the version of the rules, and the index at which they have begun. A store may lose its commit
//! index, and a node that fell back behind that index would show the votes of these rules to the previous rules.

use consensus_api::{
    Ballot, EngineConfig, EngineError, HardState, LogIndex, MonoTime, ProtocolOutput, Recovered, SeededRandom,
    SharedEntry, WriteId, codec, decode_ballot,
};

use super::Kit;
use super::election::Election;
use super::epoch::{epoch_round, version_of};
use super::membership::Members;
use crate::context::{Context, Rules};
use crate::peers::Peers;
use crate::slots::Slots;

/// Decodes the extension of the hard state. In a directory of format 18, it ends before the version.
fn decode_state<R: Rules>(extension: &[u8]) -> Result<(LogIndex, R::State, Option<u64>), codec::CodecError> {
    let current = codec::decode(extension).map(|(since, state, version)| (since, state, Some(version)));
    current.or_else(|_| codec::decode(extension).map(|(since, state)| (since, state, None)))
}

impl<R: Rules> Kit<R> {
    /// Adds the hard state to the next write, if it has changed.
    pub(super) fn store_state(&mut self) {
        if std::mem::take(&mut self.cx.is_state_changed) {
            let extension = codec::encode(&(self.rules_since, &self.cx.state, self.version()));
            let extension = extension.unwrap_or_else(|error| panic!("cannot encode the durable state: {error}"));
            let hard_state = HardState { ballot: self.election.ballot, ..HardState::default() };
            self.cx.slots.writer.set_hard_state(hard_state.encode_with(&extension));
        }
    }

    pub(super) fn from_disk(config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Self, EngineError> {
        let Recovered { base, applied, mut membership, log, .. } = recovered;
        let stored = log.hard_state.as_deref().and_then(HardState::extension).map(decode_state::<R>);
        let stored = stored.transpose().map_err(|error| EngineError::HardState { reason: error.to_string() })?;
        let (began, state) = stored.map(|(since, state, version)| ((since, version), state)).unzip();
        let since = began.map_or(membership.since, |(since, _)| since);
        // A node that enters an era by a snapshot gets the round of an entry, which the rules have chosen. As a coordinator's
        // round, it could depose a healthy coordinator.
        let ballot = if state.is_some() { decode_ballot(log.hard_state.as_deref())? } else { Ballot::ZERO };
        let ballot = ballot.max(membership.era.first_ballot());

        let commit = applied.index.max(log.commit).max(since);
        let hole = log.ballots.first_hole(applied.index.next());
        if hole <= commit {
            return Err(EngineError::Log { reason: format!("entry {hole} is committed, but missing") });
        }
        let is_unapplied = |index: &LogIndex| applied.index < *index && *index <= commit;
        let mut leaders = log.leaders.iter().filter(|(index, _)| is_unapplied(index)).peekable();
        for (index, members) in log.memberships.iter().filter(|(index, _)| is_unapplied(index)) {
            while let Some((_, epoch)) = leaders.next_if(|(at, _)| at < index) {
                membership.epoch = Some(*epoch);
            }
            membership.apply(*index, members);
        }
        membership.epoch = leaders.last().map(|(_, epoch)| *epoch).or(membership.epoch);

        // The node has stopped after it applied a stop sign or installed a snapshot, and before the write that followed.
        let is_outdated = since < membership.since
            || began.is_some_and(|(_, version)| version.is_some_and(|version| version < version_of(&membership)));
        let (slots, election) = (Slots::new(commit, epoch_round(&membership)), Election::new(&config, ballot, now));
        let mut kit = Kit::new(config, Members::new(membership, WriteId(0)), election, slots, now);
        (kit.base, kit.cx.is_state_changed, kit.cx.state) = (base.index, state.is_none(), state.unwrap_or_default());
        kit.rules_since = since;
        if is_outdated {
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
            rules_since: LogIndex::ZERO,
            election,
            commands: Default::default(),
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
