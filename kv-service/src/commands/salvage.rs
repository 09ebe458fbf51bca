//! `kv-service salvage DIR… --output FILE`: makes a backup of what is readable in damaged data directories.
//!
//! ```text
//!   tables and snapshots of each DIR ─▶ new tables beside FILE ─▶ the rest of the logs applied ─▶ FILE
//! ```
//!
//! The directories are only read. [`kv_machine::salvage`] chooses the items.

use std::cell::Cell;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use clap::Args;
use consensus_api::{
    Ballot, EngineName, LogIndex, NodeId, SharedEntry, SnapshotStore, StateMachine, Store, StoreOwner, TableRead,
};
use kv_cli::commands::output;
use kv_machine::{KvError, KvMachine, Salvaged, count_keys, read_applied, schema};

use super::log_tail::LogTail;
use super::replay::apply_log;
use super::snapshot::{partial, put_in_place, refuse_existing};
use crate::error::ServiceError;
use crate::store::disk::{self, Inspection, Remains, RocksStore, StoreOptions, TemporaryPath};
use crate::store::keep_files_private;

#[derive(Args, Clone, Debug)]
pub(crate) struct SalvageArgs {
    /// The data directories of stopped nodes of one cluster. They are not changed
    #[arg(required = true, value_name = "DIR")]
    dirs: Vec<PathBuf>,
    /// The backup to write. Its directory needs free space for twice the data
    #[arg(long, value_name = "FILE")]
    output: PathBuf,
}

struct Source<'a> {
    dir: &'a Path,
    found: Inspection,
    remains: Remains,
    /// The highest ballot in the log, and its last index. The greatest pair marks the most complete log.
    log_end: (Ballot, LogIndex),
}

impl<'a> Source<'a> {
    fn open(dir: &'a Path) -> Result<Source<'a>, ServiceError> {
        let found = disk::inspect(dir, &schema::TABLES, read_applied).map_err(ServiceError::storage)?;
        let remains = Remains::open(dir, &schema::TABLES).map_err(ServiceError::storage)?;
        let ballot = found.ballot_ranges().map(|range| range.ballot).fold(found.base.ballot, Ord::max);
        Ok(Source { dir, log_end: (ballot, LogTail::of(&found).last), found, remains })
    }

    fn read_log(&self, first: LogIndex, bytes_max: usize) -> Option<Vec<SharedEntry>> {
        self.remains.read_log(self.found.ident.as_ref()?.store, first, bytes_max)
    }
}

pub(crate) fn run(SalvageArgs { dirs, output: file }: &SalvageArgs) -> Result<(), ServiceError> {
    refuse_existing(file)?;
    let mut sources = dirs.iter().map(|dir| Source::open(dir)).collect::<Result<Vec<_>, _>>()?;
    check_one_cluster(&sources)?;
    sources.sort_by_key(|source| std::cmp::Reverse(source.log_end));
    keep_files_private();
    let (work, cannot) = (partial(file), |what: &str| ServiceError::io(format!("cannot {what} {}", file.display())));
    fs::create_dir(&work).map_err(cannot("create a directory beside"))?;
    let _temporary = TemporaryPath::register(&work);
    let backup = work.join("backup");
    let report = File::create(&backup).map_err(cannot("write")).and_then(|mut out| {
        let report = write_backup(&sources, &work.join("store"), &mut out)?;
        out.sync_all().map_err(cannot("write"))?;
        put_in_place(&backup, file).map(|()| report)
    });
    // If the removal fails, the directory's suffix still marks it as temporary.
    let _ = fs::remove_dir_all(&work);
    report?.iter().try_for_each(|line| output::line(line))?;
    Ok(output::line(&format!("next: start a new cluster with kv-service snapshot restore {}", file.display()))?)
}

fn check_one_cluster(sources: &[Source<'_>]) -> Result<(), ServiceError> {
    let mut known =
        sources.iter().filter_map(|source| Some((source.dir.display(), source.found.ident.as_ref()?.cluster?)));
    let Some((first, cluster)) = known.next() else { return Ok(()) };
    known.find(|(_, other)| *other != cluster).map_or(Ok(()), |(other, _)| {
        Err(ServiceError::Failed(format!(
            "{first} and {other} belong to different clusters; name the nodes of one cluster"
        )))
    })
}

/// Builds a store in `dir`, and exports it. Returns the lines of the report.
fn write_backup(sources: &[Source<'_>], dir: &Path, out: &mut File) -> Result<Vec<String>, ServiceError> {
    let memory_bytes = disk::MEMORY_BYTES_DEFAULT;
    let options = StoreOptions { sync: true, tables: &schema::TABLES, applied: read_applied, memory_bytes };
    let owner = StoreOwner::new(NodeId(1), EngineName::new("salvage"));
    let store = RocksStore::open(dir, owner, options).map_err(ServiceError::storage)?;
    let copies: Vec<&dyn TableRead> = sources.iter().flat_map(|source| source.remains.tables()).collect();
    let log_continues = |index: LogIndex| {
        sources.iter().any(|source| source.read_log(index.next(), 0).is_some_and(|entries| !entries.is_empty()))
    };
    let Some(salvaged) = kv_machine::salvage(&copies, log_continues, &*store.tables())? else {
        let problem = "neither the tables nor a snapshot have a readable manifest, members and users";
        return Err(ServiceError::Failed(format!("{problem}; add the directory of another node, or restore a backup")));
    };
    let mut machine = KvMachine::open(store.tables())?;
    let (last, is_log_complete) = apply_logs(sources, &salvaged, &mut machine)?;
    machine.flush().map_err(KvError::from)?;
    let snapshot = store.snapshots().take().map_err(ServiceError::storage)?;
    store.snapshots().export(snapshot.id, out).map_err(ServiceError::storage)?;
    let kept = format!("kept {} keys at revision {}", count_keys(&*store.tables())?, machine.revision());
    Ok([kept].into_iter().chain(losses(&salvaged, last, is_log_complete)).collect())
}

/// Applies the most complete log, and takes the entries that it lacks from the other logs. Returns the last applied index,
/// and whether an intact log ends there.
fn apply_logs(
    sources: &[Source<'_>],
    salvaged: &Salvaged,
    machine: &mut KvMachine,
) -> Result<(LogIndex, bool), ServiceError> {
    // The entries of a log that has missed the leader of the tables' last entry may have been replaced.
    let logs = Vec::from_iter(sources.iter().filter(|source| source.log_end.0.round >= salvaged.position.ballot.round));
    let Some((best, others)) = logs.split_first() else { return Ok((salvaged.position.index, false)) };
    let is_stuck = Cell::new(false);
    let read = |first, bytes_max| {
        let from_other =
            |log: &&Source<'_>| log.read_log(first, 0).filter(|found| found.iter().any(|entry| entry.index == first));
        let entries = best.read_log(first, bytes_max).or_else(|| others.iter().find_map(from_other));
        is_stuck.set(entries.is_none());
        Ok(entries.unwrap_or_default())
    };
    let last = apply_log(&read, machine, best.log_end.1)?;
    Ok((last, !is_stuck.get() && sources.iter().all(|source| source.remains.is_log_complete())))
}

fn losses(salvaged: &Salvaged, last: LogIndex, is_log_complete: bool) -> Vec<String> {
    let revisions = salvaged.lost_revisions.iter().map(|lost| {
        let (first, last) = (lost.start(), lost.end());
        format!("lost: changes of the revisions {first} to {last}; their keys are missing, or have an earlier value")
    });
    let mut lines = Vec::from_iter(revisions);
    lines.extend(salvaged.lost_keys.iter().map(|key| format!("lost: the value of the key {}", key.escape_ascii())));
    if salvaged.lacks_sessions {
        lines.push("lost: the sessions and leases, with their keys and their commands in the log".into());
    }
    let entries = last.0 - salvaged.position.index.0;
    if !salvaged.is_complete() && entries > 0 {
        lines.push(format!(
            "{entries} later entries were applied; a command that depends on a lost key may have had another result"
        ));
    }
    if !is_log_complete {
        lines.push(format!("lost: any entries after {last} that only a damaged log had"));
    }
    if lines.is_empty() { vec!["no key or write was lost; the history is not kept".into()] } else { lines }
}
