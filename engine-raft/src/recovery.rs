//! Restart: validates the state on disk and continues from it.
//!
//! ```text
//!   hard state ──▶ term and vote           base ≤ applied ≤ commit ≤ last, no holes,
//!   log        ──▶ ballots, recent entries    terms never decrease and never exceed the term,
//!                  configurations             each has the next version
//! ```
//!
//! Everything recovered is durable. The commit index on disk may be lower than the last known commit index; the next
//! leader sends it again. A node starts as a follower without a leader, with the last configuration of its log.

use consensus_api::{
    Ballot, BallotIndex, EngineConfig, EngineError, HardState, LogIndex, MonoTime, NodeId, ProtocolOutput, Recovered,
    WriteId,
};
use engine_core::ElectionGuard;
use engine_core::lease::LeaseGrant;
use engine_core::membership_log::MembershipLog;
use engine_core::quorum_reads::QuorumReads;

use crate::RaftProtocol;
use crate::extensions::catch_up::CatchUp;
use crate::log::Log;
use crate::log_reads::LogReads;
use crate::options::Options;
use crate::role::{FollowerState, RoleState};

impl RaftProtocol {
    pub(crate) fn from_recovered(
        config: EngineConfig,
        mut recovered: Recovered,
        now: MonoTime,
    ) -> Result<RaftProtocol, EngineError> {
        let HardState { ballot: stored, lease_grant } = HardState::decode(recovered.log.hard_state.as_deref())?;
        let applied = recovered.applied.index;
        let conflicts = suffix_conflicts(&recovered);
        if conflicts {
            // Only the entries that the snapshot covers are committed. The rest of this log is discarded.
            recovered.base = recovered.applied;
            recovered.log.commit = applied;
            recovered.log.ballots = BallotIndex::default();
            recovered.log.tail.clear();
            recovered.log.memberships.clear();
        }
        recovered.log.ballots.trim(recovered.base.index);
        let commit = recovered.log.commit.max(applied);
        validate(&recovered, stored, commit).map_err(|reason| EngineError::Log { reason })?;
        let base = recovered.base;
        let configs = MembershipLog::recovered(recovered.membership, applied, &recovered.log);
        let mut log = Log::new(base, recovered.log.ballots, recovered.log.tail, commit, configs);
        let ballot = if base.ballot.round > stored.round {
            // A snapshot was installed, but the term of its last entry was not written yet.
            Ballot::new(base.ballot.round, NodeId::NONE)
        } else if conflicts {
            // The removed entries may have been acknowledged to the leader of this term, which is over.
            Ballot::new(stored.round + 1, NodeId::NONE)
        } else {
            stored
        };
        if conflicts {
            log.writer.remove_from(base.index.next());
        }
        if ballot != stored {
            log.writer.set_hard_state(HardState { ballot, lease_grant }.encode());
        }
        let membership = log.configs().latest().1.clone();
        let is_single_voter = has_been_single_voter(config.node, &log);
        let lease_grant = LeaseGrant::recovered(&config.timing, lease_grant, is_single_voter, now);
        Ok(RaftProtocol {
            now,
            connected_peers: membership.clone(),
            peers_changed: true,
            membership,
            ballot,
            rollback: None,
            ballot_write: log.dependency(),
            persisted: WriteId(0),
            follower: FollowerState {
                verified: commit,
                recovered_through: log.last_index(),
                ..FollowerState::default()
            },
            role: RoleState::Follower { leader: None },
            guard: ElectionGuard::new(&config, lease_grant, now),
            refusals: 0,
            quorum_reads: QuorumReads::default(),
            catch_up: CatchUp::default(),
            log_reads: LogReads::default(),
            output: ProtocolOutput::default(),
            options: Options::of(&config.options),
            log,
            config,
        })
    }
}

/// Returns whether this node is the only voter in every configuration that the log contains. If so, no other node can
/// hold a lease.
fn has_been_single_voter(me: NodeId, log: &Log) -> bool {
    let previous = log.configs().committed().previous.iter();
    log.configs().iter().chain(previous).all(|membership| membership.all_voters().eq([me]))
}

/// Returns whether the node stopped after it had installed a snapshot and before it had removed entries that conflict
/// with it.
///
/// One case remains undetected (figure 8). S1 writes 19 at term 3 to itself alone. S5 leads in term 5 and writes 19 and
/// 20. S1 returns in term 7 and commits its 19 by committing its 20. S5 installs a snapshot that ends in that 19 and
/// stops before the removal: its 20 of term 5 stays, after a 19 of term 3. That is harmless. Leaders from the
/// committing term on have the snapshot's 19 (Leader Completeness), so the suffix is of earlier terms, wins no election
/// against a quorum that contains a voter of the committing term, and is removed by the first `Append`.
fn suffix_conflicts(recovered: &Recovered) -> bool {
    recovered.log.ballots.conflicts_with(recovered.applied)
}

/// Checks that Raft could have written this state. Returns the reason if it could not.
fn validate(recovered: &Recovered, ballot: Ballot, commit: LogIndex) -> Result<(), String> {
    let (base, runs) = (recovered.base, &recovered.log.ballots);
    let last = runs.last().unwrap_or(base.index);
    let applied = recovered.applied.index;
    if applied < base.index {
        return Err(format!("trimmed through {}, but applied only through {applied}", base.index));
    }
    if commit > last {
        return Err(format!("committed or applied through {commit}, but the log ends at {last}"));
    }
    if runs.first().is_some_and(|first| first <= base.index) {
        return Err(format!("entries at or below {}, where the log was trimmed", base.index));
    }
    let hole = runs.first_hole(base.index.next());
    if hole <= last {
        return Err(format!("no entry at {hole}, but the log ends at {last}"));
    }
    let mut term = base.ballot.round;
    for run in runs.iter_from(base.index.next()) {
        if run.ballot.round < term {
            return Err(format!("term {} after term {term} at {}", run.ballot.round, run.first));
        }
        term = run.ballot.round;
    }
    let mut version = recovered.membership.latest.version;
    for (index, membership) in recovered.log.memberships.iter().filter(|(index, _)| *index > applied) {
        if membership.version != version + 1 {
            return Err(format!("members of version {} after version {version} at {index}", membership.version));
        }
        version = membership.version;
    }
    if term > ballot.round.max(base.ballot.round) {
        return Err(format!("an entry of term {term}, but the hard state says term {}", ballot.round));
    }
    Ok(())
}
