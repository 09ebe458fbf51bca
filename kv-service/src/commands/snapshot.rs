//! `kv-service snapshot save | status | restore`: backups of a cluster, and new clusters from them.
//!
//! ```text
//!   save     POST, GET ──▶ FILE.….partial ──synced, checked──▶ FILE      FILE exists only once it is complete
//!   status   FILE ──▶ its index, keys and members
//!   restore  FILE ──▶ the data directory of one node of a new cluster, under any engine
//! ```

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufReader, Read as _, Take, Write as _};
use std::num::NonZeroUsize;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use consensus_api::{Member, NodeId, SnapshotManifest, StoreOwner};
use kv_cli::commands::connection::SlowConnection;
use kv_cli::commands::context::{self, CommandContext};
use kv_cli::commands::display::hex;
use kv_cli::commands::output;
use kv_client::HttpClient;
use kv_client::protocol::{Consistency, SnapshotReply};
use kv_machine::{read_applied, schema};
use serde_json::json;

use super::backup_retention::origin_of;
use super::backup_schedule::{self, Schedule};
use super::final_name::link_or_rename;
use crate::engines;
use crate::error::ServiceError;
use crate::store;
use crate::store::disk::{Restore, StorageError, check_export, read_export};

/// How long a download waits for its next piece.
const PIECE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Take a snapshot of the cluster, and save it into a file
    Save {
        #[command(flatten)]
        arguments: SaveArgs,
        /// Save a backup at this interval until Ctrl-C, for example 30m or 6h; FILE is then a directory
        #[arg(long, value_name = "TIME", value_parser = backup_schedule::interval)]
        every: Option<Duration>,
        /// With --every: how many backups of the cluster stay; backups of other clusters are never removed
        #[arg(long, value_name = "N", default_value = "24", requires = "every")]
        keep: NonZeroUsize,
    },
    /// Check a backup, and show its contents
    Status {
        /// The file
        file: PathBuf,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Make a node's data directory from a backup, for a new cluster
    Restore(RestoreArgs),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct SaveArgs {
    /// The file; it must not exist yet
    file: PathBuf,
    #[command(flatten)]
    flags: SlowConnection,
    /// Save what the first node that responds has: works without a majority, and may lack the last writes
    #[arg(long)]
    stale: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct RestoreArgs {
    /// The file
    file: PathBuf,
    /// The data directory; it must not exist yet
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The consensus engine of the new cluster
    #[arg(long, value_name = "ENGINE")]
    engine: String,
    /// The node whose directory it becomes
    #[arg(long, value_name = "ID", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
}

pub(crate) async fn run(command: SnapshotCommand) -> Result<(), ServiceError> {
    match command {
        SnapshotCommand::Save { arguments, every: None, .. } => {
            save(&CommandContext::new(arguments.flags.connection)?, &arguments.file, arguments.stale, None).await
        }
        SnapshotCommand::Save { arguments, every: Some(every), keep } => {
            let schedule = Schedule { dir: &arguments.file, every, keep: keep.get(), origin_of };
            let context = CommandContext::new(arguments.flags.connection)?;
            let saving = schedule.run(async |file| save(&context, &file, arguments.stale, Some(&schedule)).await);
            context.client.following_members(saving).await
        }
        SnapshotCommand::Status { file, json } => status(&file, json),
        SnapshotCommand::Restore(arguments) => restore(&arguments),
    }
}

async fn save(
    context: &CommandContext,
    file: &Path,
    stale: bool,
    schedule: Option<&Schedule<'_>>,
) -> Result<(), ServiceError> {
    context.check_one_cluster().await?;
    refuse_existing(file)?;
    let consistency = if stale { Consistency::Stale } else { Consistency::Linearizable };
    let taken = match context.client.take_snapshot(consistency, context.timeout()).await {
        Ok(taken) => taken,
        Err(error) => return Err(context.explain(error.into()).await.into()),
    };
    schedule.map_or(Ok(()), |schedule| schedule.check_free_space(taken.bytes))?;
    let partial = partial(file);
    let _temporary = store::disk::TemporaryPath::register(&partial);
    let saved = fetch(&context.client, &taken, &partial).await.and_then(|()| put_in_place(&partial, file));
    // If the removal fails, the file's suffix still marks it as temporary.
    let _ = fs::remove_file(&partial);
    saved?;
    let SnapshotReply { snapshot_index, bytes, id } = &taken;
    Ok(context.print(&taken, || format!("{}: index {snapshot_index}, {bytes} bytes, id {id}", file.display()))?)
}

/// Downloads the snapshot, makes it durable and checks it.
async fn fetch(client: &HttpClient, taken: &SnapshotReply, partial: &Path) -> Result<(), ServiceError> {
    let cannot = |what: &str| ServiceError::io(format!("cannot {what} {}", partial.display()));
    // A backup contains all values, so only its owner may read it.
    let opened = File::options().write(true).create(true).truncate(true).mode(0o600).open(partial);
    let mut out = opened.map_err(cannot("make"))?;
    let mut download = client.download_snapshot(&taken.id, PIECE_TIMEOUT).await?;
    while let Some(piece) = download.next().await? {
        out.write_all(&piece).map_err(cannot("write"))?;
    }
    out.sync_all().map_err(cannot("write"))?;
    let found = in_file(partial, check_export)?.id.to_string();
    if found != taken.id {
        let expected = &taken.id;
        return Err(ServiceError::Failed(format!(
            "snapshot {found} was received instead of {expected}; save again, with one endpoint"
        )));
    }
    Ok(())
}

/// Gives the complete file its final name durably, unless that name has been taken in the meantime.
pub(super) fn put_in_place(partial: &Path, file: &Path) -> Result<(), ServiceError> {
    let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    match link_or_rename(partial, file).and_then(|()| File::open(directory)?.sync_all()) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(exists(file)),
        linked => linked.map_err(ServiceError::io(format!("cannot put {} in place", file.display()))),
    }
}

pub(super) fn refuse_existing(file: &Path) -> Result<(), ServiceError> {
    match fs::symlink_metadata(file) {
        Ok(_) => Err(exists(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(ServiceError::io(format!("cannot look at {}", file.display()))(error)),
    }
}

fn exists(file: &Path) -> ServiceError {
    ServiceError::Failed(format!("{} exists; choose another name, or remove it", file.display()))
}

/// Returns the temporary name of an incomplete file. The name is in the same directory and unique to this process.
pub(super) fn partial(file: &Path) -> PathBuf {
    let mut name = OsString::from(file);
    name.push(format!(".{}.partial", std::process::id()));
    name.into()
}

fn status(file: &Path, json: bool) -> Result<(), ServiceError> {
    let found = in_file(file, |input| {
        read_export(input, &schema::TABLES, read_applied, |snapshot, tables| {
            Ok((snapshot.clone(), kv_machine::count_keys(tables)?, hex(&kv_machine::digest_of(tables)?)))
        })
    })?;
    let found: Result<_, kv_machine::KvError> = found;
    let (snapshot, keys, digest) = found.map_err(|error| bad_file(file, &error))?;
    let member = |(node, member): (&NodeId, &Member)| json!({"id": node.0, "address": member.address});
    let cluster = origin_of(file).map(|origin| origin.cluster.to_string());
    let object = json!({
        "cluster_id": cluster,
        "snapshot_index": snapshot.position.index.0,
        "id": snapshot.id.to_string(),
        "log_time_ms": snapshot.log_time.millis,
        "keys": keys,
        "bytes": snapshot.bytes(),
        "digest": digest,
        "members": snapshot.membership.members.iter().map(member).collect::<Vec<_>>(),
    });
    let cluster = cluster.as_deref().unwrap_or("unknown");
    Ok(context::print(json, &object, || text(&snapshot, cluster, keys, &digest))?)
}

fn text(snapshot: &SnapshotManifest, cluster: &str, keys: u64, digest: &str) -> String {
    let member = |(node, member): (&NodeId, &Member)| format!("{node} ({})", member.address);
    let members: Vec<String> = snapshot.membership.members.iter().map(member).collect();
    let lines = [
        ("id", snapshot.id.to_string()),
        ("cluster", cluster.to_owned()),
        ("index", snapshot.position.index.to_string()),
        ("log time", format!("{} ms", snapshot.log_time.millis)),
        ("keys", keys.to_string()),
        ("bytes", format!("{} in {} files, all checked", snapshot.bytes(), snapshot.files.len())),
        ("digest", digest.to_owned()),
        ("members", members.join(", ")),
    ];
    lines.map(|(name, text)| format!("{name:<10}{text}")).join("\n")
}

fn restore(arguments: &RestoreArgs) -> Result<(), ServiceError> {
    let RestoreArgs { file, data_dir, engine, id } = arguments;
    let engine = engines::parse(engine)?;
    let restore = Restore {
        owner: StoreOwner::new(NodeId(*id), engine),
        tables: &schema::TABLES,
        applied: read_applied,
        strip_cluster_state: |tables| Ok(kv_machine::strip_cluster_state(tables)?),
    };
    store::keep_files_private();
    let snapshot = in_file(file, |input| restore.run(input, data_dir))?;
    let (dir, index) = (data_dir.display(), snapshot.position.index);
    let text = format!(
        "{dir}: node {id} of a new cluster under {engine}, from index {index}, id {}\n\
         next: restore the other nodes from the same file, each with its own --id and --data-dir; then start each with\n  \
         kv-service --engine {engine} --id {id} --data-dir {dir} --listen HOST:PORT --peer ID=HOST:PORT for each other one\n\
         revisions continue far higher: clients of the old cluster must read their keys again before \
         they watch",
        snapshot.id
    );
    Ok(output::line(&text)?)
}

fn bad_file(file: &Path, error: &dyn std::fmt::Display) -> ServiceError {
    ServiceError::Failed(format!("{}: {error}", file.display()))
}

/// etcd's snapshot is a bbolt database, whose first page has this number after its header of 16 bytes.
fn is_snapshot_of_etcd(file: &File) -> bool {
    let mut magic = [0; 4];
    std::os::unix::fs::FileExt::read_exact_at(file, &mut magic, 16).is_ok() && u32::from_le_bytes(magic) == 0xED0C_DAED
}

/// Opens a snapshot file, which `etcdctl` may have saved, and passes it to `read`. Adds the file's name to errors about
/// its contents.
fn in_file<R>(
    file: &Path,
    read: impl FnOnce(BufReader<Take<File>>) -> Result<R, StorageError>,
) -> Result<R, ServiceError> {
    let mut opened = File::open(file).map_err(ServiceError::io(format!("cannot open {}", file.display())))?;
    if is_snapshot_of_etcd(&opened) {
        let remedy =
            "restore it with 'etcdutl snapshot restore', start that etcd, and run 'kv-service import --from-etcd'";
        return Err(bad_file(file, &format!("this is a snapshot of etcd; {remedy}")));
    }
    let bytes = opened.metadata().and_then(|metadata| etcd_api::bytes_before_trailer(&mut opened, metadata.len()));
    let bytes = bytes.map_err(|error| bad_file(file, &error))?.unwrap_or(u64::MAX);
    read(BufReader::new(opened.take(bytes))).map_err(|source| match source {
        StorageError::BadExport { .. } | StorageError::BadManifest { .. } | StorageError::ExportIo { .. } => {
            bad_file(file, &source)
        }
        other => ServiceError::storage(other),
    })
}
