//! Recovers an engine from the disk.
//!
//! ```text
//!   tables: applied 70 ─────┐
//!   log: base 40, 41…90 ────┼──▶ Recovered ──▶ Engine::recover ──▶ applies 71… once they are known to be committed
//!   hard state ─────────────┘
//! ```

use std::sync::Arc;

use consensus_api::{
    AppliedMembership, Engine, EngineConfig, EngineError, EngineSet, LogId, LogStore, Membership, MonoTime, Recovered,
    StateMachine, WriteQuorum,
};

use crate::core::Core;
use crate::error::ReplicaError;
use crate::holes::StoredIndexes;

/// Recovers an engine from a log and a state machine. `founders` are the members until the tables name others.
///
/// Entries are applied only once they are durable in this node's log. So the log can lack the last applied entry, or
/// hold another entry there, in two cases only: a snapshot was `installed` above the log's base and the node stopped
/// before it had trimmed the log; or a power failure lost writes that were not synced. Then the log's base moves up to
/// the applied index. Later entries stay, because this node may have acknowledged them; the engine learns which ballot
/// the log had at the base, and decides whether they are valid.
///
/// # Errors
/// Returns [`ReplicaError::LogBehindTables`] for any other mismatch, because the disk has lost confirmed writes. Also
/// fails if the log or the state machine fails, or if the engine rejects its settings or the recovered state.
pub fn recover<E: Engine, L: LogStore, S: StateMachine>(
    config: EngineConfig,
    founders: Membership,
    log: &L,
    machine: &S,
    installed: Option<LogId>,
    now: MonoTime,
) -> Result<Core<E>, ReplicaError> {
    recover_with_indexes(config, founders, log, machine, installed, now).map(|(core, _)| core)
}

/// Works like [`recover`], and also returns which indexes the log holds.
pub(crate) fn recover_with_indexes<E: Engine, L: LogStore + ?Sized, S: StateMachine + ?Sized>(
    config: EngineConfig,
    founders: Membership,
    log: &L,
    machine: &S,
    installed: Option<LogId>,
    now: MonoTime,
) -> Result<(Core<E>, StoredIndexes), ReplicaError> {
    let (recovered, stored) = read_stores(&config, E::ENGINES, founders, log, machine, installed)?;
    let applied = recovered.applied.index;
    Ok((Core::new(E::recover(config, recovered, now)?, applied), stored))
}

/// Returns what an engine of this set recovers from, and the indexes that the log holds.
fn read_stores<L: LogStore + ?Sized, S: StateMachine + ?Sized>(
    config: &EngineConfig,
    engines: EngineSet,
    founders: Membership,
    log: &L,
    machine: &S,
    installed: Option<LogId>,
) -> Result<(Recovered, StoredIndexes), ReplicaError> {
    let first = config.order(engines).first();
    if config.write_quorum != WriteQuorum::Majority && !first.has_flexible_quorums {
        return Err(EngineError::WriteQuorum { engine: first.name, found: config.write_quorum }.into());
    }
    let applied = machine.applied().map_err(ReplicaError::Machine)?;
    let log_error = ReplicaError::Log;
    let tail_bytes_max = config.limits.cache_bytes_max;
    let mut recovered = log.recover(tail_bytes_max).map_err(log_error)?;
    let at = applied.position.index;
    let base = log.base().index;
    let is_installed = installed.is_some_and(|installed| base < installed.index && installed.index <= at);
    let own = recovered.ballots.get(at);
    let is_other = at == base && log.base().ballot != applied.position.ballot;
    let behind = at < base || (at > base && own != Some(applied.position.ballot));
    if is_other || behind && (at < base || (log.is_synced() && !is_installed)) {
        let last = recovered.ballots.last().unwrap_or(base);
        return Err(ReplicaError::LogBehindTables { applied: at, last, base });
    }
    if behind || is_installed {
        tracing::warn!(applied = at.0, base = base.0, "tables ahead of log, base moved");
        log.trim(applied.position).map_err(log_error)?;
        recovered = log.recover(tail_bytes_max).map_err(log_error)?;
        if let Some(own) = own {
            recovered.ballots.set(at, own);
        }
    }
    let stored = StoredIndexes::new(log.base().index, recovered.ballots.clone());
    let recovered = Recovered {
        base: log.base(),
        applied: applied.position,
        log_time: applied.log_time,
        membership: applied.membership.unwrap_or_else(|| AppliedMembership::initial(Arc::new(founders))),
        duplicates: applied.duplicates,
        log: recovered,
    };
    Ok((recovered, stored))
}
