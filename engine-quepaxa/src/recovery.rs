//! Restart: validates the state on disk and continues from it.
//!
//! ```text
//!   commit index · applied index · last entry that is marked as decided ──▶ the decided prefix, its members and epoch
//!   entries and slot states above it ─────────────────────────────────────▶ the registers
//! ```
//!
//! QuePaxa has no hard state. A node starts without a leader, and never as the leader: the log names a process by its
//! boot id, and this process does not know what an earlier one has proposed with the leader's priority.

use std::collections::BTreeMap;

use consensus_api::{
    AppliedMembership, Ballot, EngineConfig, EngineError, LogIndex, LogTime, MonoTime, NodeId, Recovered, RecoveredLog,
    WriteId, codec,
};

use crate::QuePaxaProtocol;
use crate::catch_up::CatchUp;
use crate::hedging_delay::HedgingDelay;
use crate::log::Log;
use crate::membership::Changes;
use crate::options;
use crate::proposal::Value;
use crate::register::StoredRegister;

impl QuePaxaProtocol {
    pub(crate) fn from_recovered(
        config: EngineConfig,
        recovered: Recovered,
        now: MonoTime,
    ) -> Result<QuePaxaProtocol, EngineError> {
        let log = recover_log(recovered, (config.node, config.boot)).map_err(|reason| EngineError::Log { reason })?;
        let mut protocol = QuePaxaProtocol {
            now,
            persisted: WriteId(0),
            ballot: log.epoch(),
            handled_through: log.decided_through(),
            changes: Changes::recovered(log.members()),
            log,
            recorder: Default::default(),
            proposer: Default::default(),
            learner: Default::default(),
            values: Default::default(),
            leader: None,
            large_commands: Default::default(),
            displaced: Default::default(),
            commands: Default::default(),
            fence_wait: None,
            delay: HedgingDelay::new(options::hedging_delay(&config.options), &config.timing),
            election: Default::default(),
            disk: Default::default(),
            is_disk_stalled: false,
            log_time: LogTime::default(),
            peers: BTreeMap::new(),
            leader_expires_at: now,
            leader_heard_in: Ballot::ZERO,
            heartbeat_at: now,
            queries: 0,
            quorum_reads: Default::default(),
            read_wait: None,
            catch_up: CatchUp::new(now),
            served: BTreeMap::new(),
            last_log_read: Default::default(),
            snapshots_requested: BTreeMap::new(),
            output: Default::default(),
            config,
        };
        protocol.output.connected_peers = Some(protocol.changes.connected());
        protocol.activate_config();
        protocol.update_membership();
        Ok(protocol)
    }
}

/// Returns the reason if QuePaxa cannot have written this state.
fn recover_log(recovered: Recovered, process: (NodeId, u64)) -> Result<Log, String> {
    let Recovered { base, applied, membership, mut log, .. } = recovered;
    if applied.index < base.index {
        return Err(format!("trimmed through {}, but applied only through {}", base.index, applied.index));
    }
    // After a snapshot the log may still know its own entry at the base.
    log.ballots.trim(base.index);
    let decided_through = decided_through(&log, applied.index);
    let hole = log.ballots.first_hole(base.index.next());
    if hole <= decided_through {
        return Err(format!("no entry at {hole}, but everything through {decided_through} was decided"));
    }
    let members = members_after(membership, &log, applied.index, decided_through);
    let stored = log.slot_states.range(decided_through.next()..);
    let registers = stored.map(|(slot, state)| Ok((*slot, restore_register(&log, *slot, state)?)));
    let registers = registers.collect::<Result<_, String>>()?;
    Ok(Log::recovered((base, decided_through), (log.ballots, log.tail), registers, members, process))
}

/// Returns the last slot that the disk shows to be decided; see [`crate::log`].
fn decided_through(log: &RecoveredLog, applied: LogIndex) -> LogIndex {
    let known = log.commit.max(applied);
    let ranges = log.ballots.iter_from(known.next()).filter(|range| range.ballot.node == NodeId::NONE);
    let mut slots = ranges.flat_map(|range| range.first.0..=range.last.0).map(LogIndex);
    slots.rfind(|slot| !log.slot_states.contains_key(slot)).unwrap_or(known)
}

/// Applies the entries in `applied + 1..=decided_through` that end an epoch.
fn members_after(
    mut members: AppliedMembership,
    log: &RecoveredLog,
    applied: LogIndex,
    decided_through: LogIndex,
) -> AppliedMembership {
    let is_wanted = |slot: &LogIndex| applied < *slot && *slot <= decided_through;
    let mut leaders = log.leaders.iter().filter(|(slot, _)| is_wanted(slot)).peekable();
    for (slot, config) in log.memberships.iter().filter(|(slot, _)| is_wanted(slot)) {
        while let Some((_, epoch)) = leaders.next_if(|(named_at, _)| named_at < slot) {
            members.epoch = Some(*epoch);
        }
        members.apply(*slot, config);
    }
    members.epoch = leaders.last().map(|(_, epoch)| *epoch).or(members.epoch);
    members
}

fn restore_register(log: &RecoveredLog, slot: LogIndex, state: &[u8]) -> Result<StoredRegister, String> {
    log.ballots.get(slot).ok_or_else(|| format!("{slot} has a register, but no entry"))?;
    let stored: StoredRegister = codec::decode(state).map_err(|error| format!("the register of {slot}: {error}"))?;
    // The entry need not be in memory, and any value in its place shows whether the other values are there.
    stored.restore(&Value::NOOP).map(|_| stored).ok_or_else(|| format!("the register of {slot} lacks a value"))
}
