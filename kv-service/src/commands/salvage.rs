//! `kv-service salvage DIR… --output FILE`: makes a backup of what is readable in damaged data directories.
//!
//! ```text
//!   tables and snapshots of each DIR ─▶ new tables beside FILE ─▶ the rest of the logs applied ─▶ FILE
//! ```
//!
//! The directories are only read. [`kv_machine::salvage`] chooses the items.

mod sources;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use consensus_api::{
    AppliedMembership, EngineName, LogIndex, Membership, NodeId, SnapshotStore, StateMachine, Store, StoreOwner,
    TableRead,
};
use kv_cli::commands::output;
use kv_machine::{KvError, KvMachine, Salvaged, count_keys, read_applied, schema};

use super::snapshot::{partial, put_in_place, refuse_existing};
use crate::error::ServiceError;
use crate::store::disk::{self, RocksStore, StoreOptions, TemporaryPath};
use crate::store::keep_files_private;
use sources::{Replayed, Source, apply_logs};

const LOST_USERS: &str = "changes of the users are lost, so the backup may grant access that was taken away";

#[derive(Args, Clone, Debug)]
pub(crate) struct SalvageArgs {
    /// The data directories of stopped nodes of one cluster. They are not changed
    #[arg(required = true, value_name = "DIR")]
    dirs: Vec<PathBuf>,
    /// The backup to write. Its directory needs free space for twice the data
    #[arg(long, value_name = "FILE")]
    output: PathBuf,
    /// Write the backup even if changes of the users are lost. It may then grant access that was taken away
    #[arg(long)]
    allow_lost_users: bool,
}

pub(crate) fn run(SalvageArgs { dirs, output: file, allow_lost_users }: &SalvageArgs) -> Result<(), ServiceError> {
    refuse_existing(file)?;
    let sources = Source::open_all(dirs.iter().map(PathBuf::as_path))?;
    refuse_output_within(dirs, file)?;
    keep_files_private();
    let (work, cannot) = (partial(file), |what: &str| ServiceError::io(format!("cannot {what} {}", file.display())));
    fs::create_dir(&work).map_err(cannot("create a directory beside"))?;
    let _temporary = TemporaryPath::register(&work);
    let backup = work.join("backup");
    let report = File::create(&backup).map_err(cannot("write")).and_then(|mut out| {
        let report = write_backup(&sources, &work.join("store"), *allow_lost_users, &mut out)?;
        out.sync_all().map_err(cannot("write"))?;
        put_in_place(&backup, file).map(|()| report)
    });
    // If the removal fails, the directory's suffix still marks it as temporary.
    let _ = fs::remove_dir_all(&work);
    report?.iter().try_for_each(|line| output::line(line))?;
    Ok(output::line(&format!(
        "next: start a new cluster with kv-service snapshot restore {}\n\
         it has no history, and a restore ends all sessions and leases, and deletes their keys",
        file.display()
    ))?)
}

fn refuse_output_within(dirs: &[PathBuf], file: &Path) -> Result<(), ServiceError> {
    let parent = std::path::absolute(file).ok().and_then(|file| file.parent()?.canonicalize().ok()).unwrap_or_default();
    dirs.iter().find(|dir| dir.canonicalize().is_ok_and(|dir| parent.starts_with(dir))).map_or(Ok(()), |dir| {
        Err(ServiceError::Failed(format!(
            "{} is inside {}; choose another place for it",
            file.display(),
            dir.display()
        )))
    })
}

/// Builds a store in `dir`, and exports it. Returns the lines of the report.
fn write_backup(
    sources: &[Source<'_>],
    dir: &Path,
    allows_lost_users: bool,
    out: &mut File,
) -> Result<Vec<String>, ServiceError> {
    let memory_bytes = disk::MEMORY_BYTES_DEFAULT;
    let options = StoreOptions { sync: true, tables: &schema::TABLES, applied: read_applied, memory_bytes };
    let owner = StoreOwner::new(NodeId(1), EngineName::new("salvage"));
    let store = RocksStore::open(dir, owner, options).map_err(ServiceError::storage)?;
    let copies: Vec<&dyn TableRead> = sources.iter().flat_map(|source| source.remains.tables()).collect();
    let log_continues = |index: LogIndex| {
        sources.iter().any(|source| source.read_log(index.next(), 0).is_some_and(|entries| !entries.is_empty()))
    };
    let salvaged = kv_machine::salvage(&copies, log_continues, &*store.tables())?;
    let salvaged = salvaged.map_or_else(|| without_metadata(sources, &store), Ok)?;
    let mut machine = KvMachine::open(store.tables())?;
    if salvaged.lacks_sessions {
        machine.assume_lost_sessions();
    }
    let replayed = apply_logs(sources, salvaged.position, &mut machine)?;
    let has_lost_users = sources.iter().any(|source| source.found.users_version > machine.reader().auth().version);
    if has_lost_users && !allows_lost_users {
        return Err(ServiceError::Failed(format!(
            "{LOST_USERS}; add the directory of another node, or pass --allow-lost-users and keep clients away from the restored \
             cluster until you have set up its users"
        )));
    }
    machine.flush().map_err(KvError::from)?;
    let snapshot = store.snapshots().take().map_err(ServiceError::storage)?;
    store.snapshots().export(snapshot.id, out).map_err(ServiceError::storage)?;
    let kept = format!("kept {} keys at revision {}", count_keys(&*store.tables())?, machine.revision());
    Ok([kept].into_iter().chain(losses(sources, &salvaged, &replayed, has_lost_users)).collect())
}

/// Salvages the keys of the first directory that has tables and a log. Its tables reach at least the start of its log.
fn without_metadata(sources: &[Source<'_>], target: &RocksStore) -> Result<Salvaged, ServiceError> {
    let usable =
        sources.iter().find_map(|it| Some((it.remains.tables().next()?, it.found.ident.as_ref()?, it.found.base)));
    let Some((tables, ident, base)) = usable else {
        let problem = "neither the tables nor a snapshot are readable";
        return Err(ServiceError::Failed(format!("{problem}; add the directory of another node, or restore a backup")));
    };
    let founders = AppliedMembership::initial(Arc::new(Membership::of_voters(ident.initial.founders.clone())));
    let members = AppliedMembership { era: base.ballot.era(), ..founders };
    Ok(kv_machine::salvage_without_metadata(tables, base, &members, &*target.tables())?)
}

fn losses(sources: &[Source<'_>], salvaged: &Salvaged, replayed: &Replayed, has_lost_users: bool) -> Vec<String> {
    let (Replayed { last, lost, ends_at_damage, contested }, index) = (replayed, salvaged.position.index);
    let revisions = salvaged.lost_revisions.iter().map(|lost| {
        let (first, last) = (lost.start(), lost.end());
        format!("lost: changes of the revisions {first} to {last}; their keys are missing, or have an earlier value")
    });
    let uncertain = salvaged.uncertain_keys.iter().map(|key| format!("possibly outdated: {}", key.escape_ascii()));
    let mut lines = Vec::from_iter(uncertain.chain(revisions));
    lines.extend(
        salvaged
            .lost_keys
            .iter()
            .map(|key| format!("lost: the value as of entry {index} of the key {}", key.escape_ascii())),
    );
    if salvaged.lacks_sessions {
        lines.push(
            "lost: the sessions and leases, with their keys; a retry in the log may have been applied twice".into(),
        );
    }
    if salvaged.lacks_metadata {
        lines.push(format!("lost: the applied index, so the entries after {index} may have been applied twice"));
    }
    if has_lost_users {
        lines.push(format!("{LOST_USERS}; set up the users again after the restore"));
    } else if !sources.iter().any(|source| source.remains.is_log_complete()) {
        // The version of the users is stored with the log.
        lines.push("lost: possibly changes of the users; check 'kv-service auth status' after the restore".into());
    }
    let entries = last.0 - index.0;
    if !salvaged.is_complete() && entries > 0 {
        lines.push(format!(
            "{entries} later entries were applied; a command that depends on a lost key may have had another result"
        ));
    }
    lines.extend(lost.iter().map(|lost| {
        let (first, last) = (lost.start(), lost.end());
        format!("lost: the committed entries {first} to {last} of the log; a later command may have had another result")
    }));
    if *ends_at_damage {
        lines.push(format!("lost: the entries from {} on, because that entry is damaged", last.next()));
    }
    if let Some(first) = contested {
        lines.push(format!("proposals have competed for the entries from {first} on; a write among them may be lost"));
    }
    lines.extend(sources.iter().filter(|source| !source.remains.is_log_complete()).map(|source| {
        format!(
            "{} has a damaged log; a write after entry {last} that only this node had is lost",
            source.dir.display()
        )
    }));
    if lines.is_empty() { vec!["no key or write was lost".into()] } else { lines }
}
