//! `kv-service recover DIR`: makes a stopped node the only member of a new cluster, after its quorum was lost for good.
//!
//! ```text
//!   check ─▶ leave the old cluster ─▶ apply the whole log ─▶ remove members and sessions ─▶ restart the log
//!            ╰──────────── after a crash no node starts, and the same command continues ────────────╯
//! ```
//!
//! etcd's `--force-new-cluster` has the same purpose. Here the cluster gets a new id, so that old members cannot
//! connect to it: see [`successor_cluster`].

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::Args;
use consensus_api::{InitialCluster, LogIndex, LogStore, Member, StateMachine, Store, StoreIdent};
use kv_cli::commands::output;
use kv_machine::{KvError, KvMachine, read_applied, schema};
use quorate::successor_cluster;

use super::log_tail::LogTail;
use super::replay;
use crate::error::ServiceError;
use crate::store::disk::{self, Inspection, RocksStore, StoreOptions};
use crate::store::keep_files_private;

#[derive(Args, Clone, Debug)]
pub(crate) struct RecoverArgs {
    /// The data directory of a stopped node
    dir: PathBuf,
    /// Do it: the other members are lost for good. Without this flag the command only shows what the node has
    #[arg(long)]
    confirm: bool,
    /// Drop the entries from the first hole on: an entry that is missing, or that another leader may have replaced.
    /// A Raft log has no holes
    #[arg(long)]
    stop_at_hole: bool,
    /// Apply the entries beyond the holes too, which may give a state that the old cluster never had
    #[arg(long, conflicts_with = "stop_at_hole")]
    skip_holes: bool,
}

pub(crate) fn run(arguments: &RecoverArgs) -> Result<(), ServiceError> {
    let dir = &arguments.dir;
    let found = disk::inspect(dir, &schema::TABLES, read_applied).map_err(ServiceError::storage)?;
    let ident = disk::read_ident(dir).map_err(ServiceError::storage)?;
    let Some((initial, ident)) = ident.and_then(|ident| Some((new_cluster(&ident, &found)?, ident))) else {
        let dir = dir.display();
        return Err(ServiceError::Failed(format!("{dir} is not the directory of a member; recover another node")));
    };
    let tail = LogTail::of(&found);
    output::line(&describe(&found, &tail))?;
    if !arguments.confirm {
        let choice = if tail.holes() > 0 { ", with --stop-at-hole or --skip-holes" } else { "" };
        let next = format!("if the other members are lost for good, add --confirm on one node{choice}");
        return Ok(output::line(&format!("nothing was changed; {next}"))?);
    }
    if tail.holes() > 0 && !arguments.stop_at_hole && !arguments.skip_holes {
        return Err(ServiceError::Failed(format!(
            "the log is complete only through entry {}; recover a node without holes, or add --stop-at-hole to drop the later \
             entries, which may be acknowledged writes, or --skip-holes to apply them, which may give a state that never existed",
            tail.complete_through
        )));
    }
    check_user(dir)?;
    keep_files_private();
    let (node, cluster, engine) = (initial.founders[0].0, initial.cluster_id(), ident.owner.engine);
    recover(dir, &ident, initial, if arguments.stop_at_hole { tail.complete_through } else { tail.last })?;
    output::line(&format!(
        "node {node} is the only member of the new cluster {cluster}\n\
         next: start it with --engine {engine}, without --peer and --write-quorum; then add blank nodes with --join\n\
         all sessions have ended, and revisions continue far higher: clients must connect and \
         read their keys again"
    ))?;
    Ok(())
}

/// Returns the cluster that the node bootstraps as its only founder, or `None` if the node does not know itself as a
/// member.
fn new_cluster(ident: &StoreIdent, found: &Inspection) -> Option<InitialCluster> {
    if disk::is_between_clusters(ident) {
        return Some(ident.initial.clone());
    }
    let node = ident.owner.node;
    let founder = ident.initial.founders.iter().find(|(id, _)| *id == node).map(|(_, member)| member);
    let has_changed = !found.membership_entries.is_empty() || found.members.iter().any(|it| it.latest.version > 0);
    if founder.is_some() && ident.initial.founders.len() == 1 && ident.initial.restored_from.is_some() && !has_changed {
        // The command has already run. Keep the cluster id, because the old members would not recognise a second new id
        // as the successor of their cluster.
        return Some(ident.initial.clone());
    }
    let address = found.own_member().or(founder)?.address.clone();
    Some(successor_cluster(
        ident.cluster?,
        &ident.initial.options,
        node,
        Member { address, store: ident.store, priority: 0 },
    ))
}

/// Describes the log, so that an operator can choose which of several nodes to recover.
fn describe(found: &Inspection, tail: &LogTail) -> String {
    let ballot = found.ballot_ranges().map(|range| range.ballot).max().unwrap_or(found.base.ballot);
    let (last, in_log, holes) = (tail.last, tail.entries, tail.describe_holes());
    let summary = format!("ballot {ballot}, last index {last}; {in_log} entries are only in the log, {holes}");
    found.damage.iter().fold(summary, |text, damage| format!("{text}\ndamage: {damage}"))
}

/// Checks that the current user owns `dir`. The node could not read files that another user, such as root, has created.
fn check_user(dir: &Path) -> Result<(), ServiceError> {
    let owner = dir.metadata().map_err(ServiceError::io(format!("cannot look at {}", dir.display())))?.uid();
    if owner == rustix::process::geteuid().as_raw() {
        return Ok(());
    }
    Err(ServiceError::Failed(format!("{} belongs to user {owner}; run this command as that user", dir.display())))
}

/// Bootstraps the new cluster with the state after the entry `through`.
fn recover(dir: &Path, ident: &StoreIdent, initial: InitialCluster, through: LogIndex) -> Result<(), ServiceError> {
    let memory_bytes = disk::MEMORY_BYTES_DEFAULT;
    let options = StoreOptions { sync: true, tables: &schema::TABLES, applied: read_applied, memory_bytes };
    let store = RocksStore::open_for_new_cluster(dir, ident.owner, options).map_err(ServiceError::storage)?;
    // Recovering the log and opening the tables read everything, so damage is found before the store leaves its
    // cluster.
    store.log().recover(0).map_err(ServiceError::storage)?;
    let mut machine = KvMachine::open(store.tables())?;
    let (applied, base) = (machine.applied().map_err(KvError::from)?, store.log().base().index);
    if applied.position.index < base {
        return Err(ServiceError::Failed(format!(
            "the tables end at entry {}, but the log begins after {base}; recover another node, or run kv-service salvage",
            applied.position.index
        )));
    }

    let node = initial.founders[0].0;
    store.begin_new_cluster(initial).map_err(ServiceError::storage)?;
    let mut last = applied.position.index;
    // If the tables have no members, an earlier attempt has already applied the log and removed them.
    if applied.membership.is_some() {
        last = replay::apply_log(&replay::reader_of(&*store.log()), &mut machine, through)?;
        machine.flush().map_err(KvError::from)?;
        drop(machine);
        kv_machine::strip_cluster_state(store.tables())?;
    }
    store.finish_new_cluster(node, last).map_err(ServiceError::storage)
}
