//! Restart: validates the state on disk and continues from it.
//!
//! ```text
//!   hard state ──▶ the promise             base ≤ applied ≤ chosen, no hole up to there (above it there may be),
//!   log        ──▶ ballots, recent entries    nothing accepted above the promise
//! ```
//!
//! Everything recovered is durable. The commit index on disk may be lower than the last known commit index; the next
//! leader sends it again. A node starts as a follower without a leader.

use std::collections::BTreeMap;

use consensus_api::{
    Ballot, EngineConfig, EngineError, HardState, LogIndex, MonoTime, ProtocolOutput, Recovered, WriteId,
};
use engine_core::ElectionGuard;
use engine_core::lease::LeaseGrant;
use engine_core::membership_log::MembershipLog;
use engine_core::quorum_reads::QuorumReads;

use crate::MultiPaxosProtocol;
use crate::inherited::CollectedValues;
use crate::log::Log;
use crate::log_reads::LogReads;
use crate::membership::ActiveConfigs;
use crate::message::NewLeader;
use crate::options::Options;
use crate::role::{FollowerState, RecordedConfig, RoleState};

impl MultiPaxosProtocol {
    pub(crate) fn from_recovered(
        config: EngineConfig,
        mut recovered: Recovered,
        now: MonoTime,
    ) -> Result<MultiPaxosProtocol, EngineError> {
        let HardState { ballot, lease_grant } = HardState::decode(recovered.log.hard_state.as_deref())?;
        let new_leader = NewLeader::stored_in(recovered.log.hard_state.as_deref())
            .map_err(|error| EngineError::HardState { reason: error.to_string() })?;
        let applied = recovered.applied.index;
        let chosen_through = recovered.log.commit.max(applied);
        // After a snapshot the log may still know its own entry at the base. That does not matter for the slots above.
        recovered.log.ballots.trim(recovered.base.index);
        validate(&recovered, ballot, chosen_through).map_err(|reason| EngineError::Log { reason })?;
        let configs = MembershipLog::recovered(recovered.membership, applied, &recovered.log);
        let options = Options::of(&config.options);
        let configs = (configs, options, config.write_quorum);
        let log = Log::recovered(recovered.base, recovered.log.ballots, recovered.log.tail, chosen_through, configs);
        let active = ActiveConfigs::of(&log);
        let is_single_voter = active.has_election_quorum(|node| node == config.node);
        let lease_grant = LeaseGrant::recovered(&config.timing, lease_grant, is_single_voter, now);
        let mut protocol = MultiPaxosProtocol {
            now,
            connected_peers: active.current.clone(),
            recorded: RecordedConfig { version: active.current.version, write: WriteId(0), chosen_through },
            active,
            voters_from: log.effective_from(),
            removed_peers: Default::default(),
            ballot,
            ballot_write: WriteId(0),
            new_leader,
            new_leader_write: WriteId(0),
            persisted: WriteId(0),
            round_seen: ballot.round.max(recovered.base.ballot.round),
            follower: FollowerState::default(),
            log,
            role: RoleState::Follower { leader: None },
            earlier_grants_expire_at: lease_grant.expires_at(),
            guard: ElectionGuard::new(&config, lease_grant, now),
            // The last grant may have gone to an earlier leader than the leader whose ballot is promised.
            quorum_reads: QuorumReads::default(),
            catch_up: None,
            learn_round: 0,
            silent_sources: BTreeMap::new(),
            collected: CollectedValues::default(),
            pre_votes: 0,
            log_reads: LogReads::default(),
            snapshots_requested: Default::default(),
            output: ProtocolOutput::default(),
            options,
            config,
        };
        protocol.refresh_connected_peers();
        Ok(protocol)
    }
}

/// Checks that Multi-Paxos could have written this state. Returns the reason if it could not.
fn validate(recovered: &Recovered, ballot: Ballot, chosen_through: LogIndex) -> Result<(), String> {
    let (base, runs) = (recovered.base, &recovered.log.ballots);
    let applied = recovered.applied.index;
    if applied < base.index {
        return Err(format!("trimmed through {}, but applied only through {applied}", base.index));
    }
    if runs.first().is_some_and(|first| first <= base.index) {
        return Err(format!("entries at or below {}, where the log was trimmed", base.index));
    }
    let hole = runs.first_hole(base.index.next());
    if hole <= chosen_through {
        return Err(format!("no entry at {hole}, but everything through {chosen_through} was committed or applied"));
    }
    if let Some(run) = runs.iter_from(base.index.next()).find(|run| run.ballot > ballot) {
        return Err(format!("{} accepted under {}, but the hard state says {ballot}", run.first, run.ballot));
    }
    Ok(())
}
