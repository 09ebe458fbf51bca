//! `kv-service inspect DIR`: shows the data directory of a stopped node, and changes nothing.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use consensus_api::{
    AppliedMembership, Ballot, BallotRange, Era, LogIndex, Member, Membership, NodeId, REPLACE_NODE, StoreIdent,
};
use kv_cli::commands::display::hex;
use kv_cli::commands::output;
use kv_machine::{read_applied, schema};
use serde_json::{Value, json};

use super::log_tail::LogTail;
use crate::engines;
use crate::error::ServiceError;
use crate::store::disk::{self, InspectedSnapshot, Inspection};

/// The maximum number of ballot ranges to list. A range is a run of entries with the same ballot; the latest are
/// listed.
const RUNS_MAX: usize = 20;

#[derive(Args, Clone, Debug)]
pub(crate) struct InspectArgs {
    /// The data directory
    dir: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Prints the contents of the data directory, including any damage. Fails afterwards if there is damage.
pub(crate) fn run(arguments: &InspectArgs) -> Result<(), ServiceError> {
    let stores = stores_in(&arguments.dir);
    if !stores.is_empty() {
        let names: Vec<String> = stores.iter().map(|store| store.display().to_string()).collect();
        return Err(ServiceError::Usage(format!(
            "{} has the data directories of several nodes; inspect one of them: {}",
            arguments.dir.display(),
            names.join(", ")
        )));
    }
    let found = disk::inspect(&arguments.dir, &schema::TABLES, read_applied).map_err(ServiceError::storage)?;
    output::line(&if arguments.json { object(&found).to_string() } else { text(&found) })?;
    if found.damage.is_empty() {
        return Ok(());
    }
    if let Some(refusal) = found.refusal {
        return Err(ServiceError::Failed(refusal));
    }
    Err(ServiceError::Failed(format!(
        "{} is damaged in {} places, listed above; if only the tables or snapshots are damaged, start the node, which \
         repairs them; otherwise {REPLACE_NODE}",
        arguments.dir.display(),
        found.damage.len()
    )))
}

/// Returns the data directories one or two levels below `dir`, in order, or nothing if `dir` is itself a data
/// directory. `kv-service cluster` creates a folder for each engine and size, with a data directory for each node.
pub(crate) fn stores_in(dir: &Path) -> Vec<PathBuf> {
    let is_store = |path: &Path| path.join("lock").is_file() && path.join("log").is_dir();
    let below = |path: &Path| -> Vec<PathBuf> {
        fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
    };
    if is_store(dir) {
        return Vec::new();
    }
    let folders = below(dir);
    let deeper = folders.iter().filter(|path| !is_store(path)).flat_map(|path| below(path));
    let mut stores: Vec<PathBuf> = deeper.collect();
    stores.extend(folders);
    stores.retain(|path| is_store(path));
    // `node-10` comes after `node-9`.
    stores.sort_by_key(|path| (path.parent().map(Path::to_owned), path.as_os_str().len(), path.clone()));
    stores
}

fn text(found: &Inspection) -> String {
    let mut lines: Vec<(&str, String)> = Vec::new();
    match &found.ident {
        Some(ident) => identity(ident, found.era(), &mut lines),
        None => lines.push(("identity", "none: the node stopped before it wrote one".into())),
    }
    lines.push(("hard state", hard_state(found)));
    lines.push(("log", log(found)));
    lines.push(("committed", format!("through {} as far as the log knows", found.commit)));
    for run in latest_runs(found) {
        lines.push(("  entries", format!("{} to {} under ballot {}", run.first, run.last, run.ballot)));
    }
    if !found.slot_states.is_empty() {
        lines.push(("slot states", format!("{} above the commit index", found.slot_states.len())));
    }
    lines.push(("holes", LogTail::of(found).describe_holes()));
    lines.push(("batches", batches(found)));
    lines.push(("tables", if found.tables.is_empty() { "none".into() } else { found.tables.join(", ") }));
    lines.push(("applied", format!("through {}", found.applied)));
    match &found.members {
        Some(members) => applied_members(members, &mut lines),
        None => lines.push(("members", "none: the node has not applied its first membership".into())),
    }
    let named = found.membership_entries.iter().filter(|(index, _)| *index > found.applied);
    lines.extend(named.map(|(index, members)| ("  pending", format!("{} by entry {index}", of(members)))));
    if let Some(installed) = found.installed {
        lines.push(("installed", format!("from a snapshot at {}, ballot {}", installed.index, installed.ballot)));
    }
    lines.extend(found.snapshots.iter().map(|snapshot| ("snapshot", describe(snapshot))));
    match found.damage.is_empty() {
        true => lines.push(("damage", "none".into())),
        false => lines.extend(found.damage.iter().map(|damage| ("damage", damage.clone()))),
    }
    lines.into_iter().map(|(name, text)| format!("{name:<12}{text}\n")).collect()
}

fn identity(ident: &StoreIdent, era: Era, lines: &mut Vec<(&'static str, String)>) {
    lines.push(("node", ident.owner.node.to_string()));
    lines.push(("engine", engines::catalog().in_era(ident.owner.engine, era).to_string()));
    lines.push(("era", format!("{}, bootstrapped with {}", era.number, ident.owner.engine)));
    lines.push(("cluster", ident.cluster.map_or_else(|| "none yet".into(), |cluster| cluster.to_string())));
    lines.push(("store", ident.store.to_string()));
    lines.push(("starts", ident.boots.to_string()));
    let founder = |(node, member): &(NodeId, Member)| {
        ("founder", format!("node {node}, {}, store {}", member.address, member.store))
    };
    lines.extend(ident.initial.founders.iter().map(founder));
    lines.extend(ident.initial.write_quorum.fixed_size().map(|size| ("write quorum", size.to_string())));
    lines.extend(ident.initial.options.assignments().into_iter().map(|assignment| ("option", assignment)));
}

/// Describes the members in the tables, and the previous members, which may still be in force.
fn applied_members(told: &AppliedMembership, lines: &mut Vec<(&'static str, String)>) {
    let since = match told.since {
        LogIndex::ZERO => "since the bootstrap".into(),
        since => format!("by entry {since}"),
    };
    lines.push(("members", format!("{} {since}", of(&told.latest))));
    let member = |(node, member): (&NodeId, &Member)| {
        let part = if told.latest.is_voter(*node) { "votes" } else { "learns" };
        ("  member", format!("node {node} {part}, {}, store {}", member.address, member.store))
    };
    lines.extend(told.latest.members.iter().map(member));
    lines.extend(told.previous.iter().map(|previous| ("  before", of(previous))));
    lines.extend(told.epoch.map(|epoch| ("epoch", format!("ballot {}", epoch.ballot))));
}

/// Returns the version, the voters and the learners.
fn of(members: &Membership) -> String {
    let list = |nodes: &BTreeSet<NodeId>| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
    let mut text = format!("version {}: voters {}", members.version, list(&members.voters));
    if members.is_joint() {
        text += &format!(", in place of {}", list(&members.outgoing));
    }
    if !members.learners.is_empty() {
        text += &format!(", learners {}", list(&members.learners));
    }
    text
}

fn hard_state(found: &Inspection) -> String {
    match (&found.hard_state, found.promised()) {
        (None, _) if found.entries > 0 => "none: the engine has not needed one".into(),
        (None, _) => "none: the node has not voted yet".into(),
        (Some(_), Ok(ballot)) => format!("ballot {ballot}"),
        (Some(bytes), Err(error)) => format!("{} ({error})", hex(bytes)),
    }
}

fn log(found: &Inspection) -> String {
    let base = found.base;
    match (found.ballots.first(), found.ballots.last()) {
        (Some(first), Some(last)) => {
            format!("{} entries, {first} to {last}, above {} at ballot {}", found.entries, base.index, base.ballot)
        }
        _ => format!("no entries above {} at ballot {}", base.index, base.ballot),
    }
}

fn batches(found: &Inspection) -> String {
    match found.torn_batches {
        0 => format!("the last one is {}", found.last_batch),
        torn => format!(
            "the last one is {}; {torn} torn batches after it will be removed at the next start",
            found.last_batch
        ),
    }
}

fn describe(snapshot: &InspectedSnapshot) -> String {
    let InspectedSnapshot { id, position, bytes, sound } = snapshot;
    let checked = if *sound { "checked" } else { "damaged" };
    format!("{id} through {} at ballot {}, {bytes} bytes, {checked}", position.index, position.ballot)
}

fn latest_runs(found: &Inspection) -> Vec<BallotRange> {
    let runs: Vec<_> = found.ballot_ranges().collect();
    runs[runs.len().saturating_sub(RUNS_MAX)..].to_vec()
}

fn object(found: &Inspection) -> Value {
    let identity = found.ident.as_ref().map(|ident| {
        let founder = |(node, member): &(NodeId, Member)| {
            json!({"node": node.0, "address": member.address, "store": member.store.to_string()})
        };
        json!({
            "node": ident.owner.node.0,
            "engine": engines::catalog().in_era(ident.owner.engine, found.era()).to_string(),
            "era": found.era().number,
            "first_engine": ident.owner.engine.to_string(),
            "cluster": ident.cluster.map(|cluster| cluster.to_string()),
            "store": ident.store.to_string(),
            "boots": ident.boots,
            "write_quorum": ident.initial.write_quorum.fixed_size(),
            "engine_options": ident.initial.options.assignments(),
            "founders": ident.initial.founders.iter().map(founder).collect::<Vec<_>>(),
        })
    });
    let nodes = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    let membership = |members: &Membership| {
        let place = |(node, member): (&NodeId, &Member)| json!({"node": node.0, "address": member.address, "store": member.store.to_string()});
        json!({
            "version": members.version,
            "voters": nodes(&members.voters),
            "outgoing": nodes(&members.outgoing),
            "learners": nodes(&members.learners),
            "members": members.members.iter().map(place).collect::<Vec<_>>(),
        })
    };
    let ballot =
        |ballot: Ballot| json!({"era": ballot.era().number, "round": ballot.round_in_era(), "node": ballot.node.0});
    let members = found.members.as_ref().map(|told| {
        json!({
            "latest": membership(&told.latest),
            "since": told.since.0,
            "epoch": told.epoch.map(|epoch| ballot(epoch.ballot)),
            "previous": told.previous.as_deref().map(membership),
        })
    });
    let named =
        |(index, members): &(LogIndex, Arc<Membership>)| json!({"index": index.0, "members": membership(members)});
    let run = |run: &BallotRange| json!({"first": run.first.0, "last": run.last.0, "ballot": ballot(run.ballot)});
    let snapshot = |snapshot: &InspectedSnapshot| {
        json!({
            "id": snapshot.id.to_string(),
            "index": snapshot.position.index.0,
            "ballot": ballot(snapshot.position.ballot),
            "bytes": snapshot.bytes,
            "sound": snapshot.sound,
        })
    };
    let tail = LogTail::of(found);
    json!({
        "identity": identity,
        "hard_state": found.hard_state.as_ref().map(|bytes| hex(bytes)),
        "promised": found.promised().ok().map(ballot),
        "base": {"index": found.base.index.0, "ballot": ballot(found.base.ballot)},
        "commit_index": found.commit.0,
        "entries": found.entries,
        "slot_states": found.slot_states.len(),
        "latest_runs": latest_runs(found).iter().map(run).collect::<Vec<_>>(),
        "holes": {
            "complete_through": tail.complete_through.0,
            "missing": tail.missing,
            "possibly_replaced": tail.possibly_replaced,
        },
        "last_batch": found.last_batch,
        "torn_batches": found.torn_batches,
        "tables": found.tables,
        "applied_index": found.applied.0,
        "members": members,
        "named_in_log": found.membership_entries.iter().map(named).collect::<Vec<_>>(),
        "installed_index": found.installed.map(|installed| installed.index.0),
        "snapshots": found.snapshots.iter().map(snapshot).collect::<Vec<_>>(),
        "damage": found.damage,
    })
}
