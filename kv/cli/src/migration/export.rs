//! `kv-service export`: copies one revision of a cluster into an empty etcd.
//!
//! etcd's API cannot set a revision, so each key gets a new one. The etcd must therefore already be beyond the source's
//! revision, with the older revisions compacted. Then no revision goes down, and an old watch gets an error.
//! A marker key makes the copy all or nothing.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::Args;
use etcd_proto::{LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest};
use kv_api::{ImportedLease, ScanItem};

use super::checksums::Checksums;
use super::etcd::Etcd;
use super::flags::{SourceArgs, TargetArgs};
use super::marker::{self, Marker};
use super::report::{Progress, Report};
use super::source::{Pages, current_revision, is_readable, lease_of, read_leases, split};
use crate::error::CliError;
use crate::grpc::{GrpcError, Method};
use crate::stop::Stop;

/// The limits of a transaction, which are within the defaults of etcd. One more put is the marker's.
const TXN_PUTS_MAX: usize = 127;
const TXN_BYTES_MAX: usize = 1 << 20;
/// How far the suggested revision is ahead of the source, whose revision still grows when leases expire.
const REVISION_MARGIN: u64 = 1_000_000;
/// The gRPC code for a lease that exists, for example because its grant was repeated.
const FAILED_PRECONDITION: u32 = 9;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The granted leases, each as the time of its next renewal, its id and the time between its renewals.
type Renewals = RefCell<BTreeSet<(Instant, i64, Duration)>>;

// This struct has no doc comment, because clap would use it to describe the command.
#[derive(Args, Clone, Debug)]
pub struct ExportArgs {
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    target: TargetArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Exports all keys and leases, verifies the copy, and prints the result.
///
/// # Errors
/// [`CliError::Usage`] for a wrong flag, and [`CliError::Failed`] if the target is not prepared, or if the copy or its
/// verification fails. The copied keys are then deleted, if the target can be reached.
pub async fn run(arguments: ExportArgs) -> Result<(), CliError> {
    let (source, target) = (arguments.source.client()?, arguments.target.client()?);
    let pages = Pages::start(&source).await?;
    marker::undo(&target, None).await?;
    check_target(&target, pages.revision).await?;
    let (marker, renewals, mut stop) = (Marker::new(&target), Renewals::default(), Stop::listen_in_terminal()?);
    let copied = tokio::select! {
        copied = copy(&source, pages, &marker, &renewals) => copied,
        error = renew_leases(&target, &renewals) => Err(error),
        _ = stop.requested() => Err(CliError::Failed("the export was interrupted".to_owned())),
    };
    let error = match copied {
        Ok(report) => return marker.commit().await.and_then(|()| report.print(arguments.json)),
        Err(error) => error,
    };
    let outcome = tokio::select! {
        rolled_back = marker.roll_back() => rolled_back.ok(),
        _ = stop.requested() => None,
    };
    Err(CliError::Failed(match outcome {
        Some(true) => format!("{error}; the copied keys were deleted from the target"),
        Some(false) => error.to_string(),
        None => format!("{error}; the target still has a part of the keys, so export again before you use it"),
    }))
}

async fn check_target(target: &Etcd, source_revision: u64) -> Result<(), CliError> {
    let Pages { keys, revision, .. } = Pages::start(target).await?;
    if keys > 0 {
        return Err(CliError::Failed(format!("the target has {keys} keys; export into an empty etcd")));
    }
    // A watch that has seen everything in the source continues at the next revision.
    let next = source_revision + 1;
    if revision <= next || is_readable(target, next).await? {
        return Err(CliError::Failed(format!(
            "the target has not compacted revision {next}, so old watches would miss changes; create it from the \
             snapshot of an empty etcd, with 'etcdutl snapshot restore --bump-revision {} --mark-compacted'",
            source_revision + REVISION_MARGIN
        )));
    }
    Ok(())
}

async fn copy(
    source: &Etcd,
    mut pages: Pages<'_>,
    marker: &Marker<'_>,
    renewals: &Renewals,
) -> Result<Report, CliError> {
    let (target, leases) = (marker.target, read_leases(source, BTreeSet::new()).await?);
    marker.begin().await?;
    for lease in &leases {
        grant(target, *lease, renewals).await?;
    }
    let granted: BTreeSet<i64> = leases.iter().map(|lease| lease.id).collect();
    let (mut sums, mut progress) = (Checksums::default(), Progress::new(pages.keys, "copied"));
    while let Some(mut page) = pages.next_page().await? {
        // A lease that has ended since the copied revision has deleted its keys in the source too.
        page.retain(|found| found.item.session.is_none() || granted.contains(&lease_of(&found.item)));
        for items in split(page, TXN_PUTS_MAX, TXN_BYTES_MAX) {
            sums.add(&items);
            put_keys(marker, items).await?;
            progress.set(sums.keys);
        }
    }
    drop(progress);
    let revision = verify(target, &sums).await?;
    let (source_revision, source_revision_now) = (pages.revision, current_revision(source).await?);
    let (keys, bytes, leases) = (sums.keys, sums.bytes, leases.len());
    Ok(Report { keys, bytes, leases, source_revision, source_revision_now, revision })
}

async fn put_keys(marker: &Marker<'_>, items: Vec<ScanItem>) -> Result<(), CliError> {
    if items.iter().any(|found| found.key.0 == marker::KEY) {
        let key = marker::KEY.escape_ascii().to_string();
        return Err(CliError::Failed(format!("the source has the key '{key}', which the export needs; delete it")));
    }
    let first_key = items.first().map(|found| found.key.clone()).unwrap_or_default();
    match marker.put_keys(items.into_iter().map(put_of)).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(CliError::Failed("another export has taken over the target; run one at a time".to_owned())),
        Err(error) => Err(put_failed(marker.target, error, &first_key)),
    }
}

/// Converts the error of a transaction. A large value is the only key of its transaction.
fn put_failed(target: &Etcd, error: GrpcError, first_key: &[u8]) -> CliError {
    match error {
        GrpcError::Status { message, .. } if message.ends_with("request is too large") => CliError::Failed(format!(
            "the value of '{}' is too large for the target; raise its --max-request-bytes, and export again",
            first_key.escape_ascii()
        )),
        error => target.failed(error),
    }
}

fn put_of(ScanItem { key, item }: ScanItem) -> PutRequest {
    let lease = lease_of(&item);
    PutRequest { key: key.0, value: item.value.0, lease, ..PutRequest::default() }
}

/// Compares the target's keys with the checksums, and returns its revision.
async fn verify(target: &Etcd, sums: &Checksums) -> Result<u64, CliError> {
    let mut pages = Pages::start(target).await?;
    let (mut copy, mut progress) = (Checksums::default(), Progress::new(sums.keys, "verified"));
    while let Some(mut items) = pages.next_page().await? {
        items.retain(|found| found.key.0 != marker::KEY);
        copy.add(&items);
        progress.set(copy.keys);
    }
    if sums.has_same_values(&copy) {
        return Ok(pages.revision);
    }
    Err(CliError::Failed(format!(
        "the target's {} keys differ from the {} exported keys; stop its clients, delete its keys, and export again",
        copy.keys, sums.keys
    )))
}

async fn grant(target: &Etcd, lease: ImportedLease, renewals: &Renewals) -> Result<(), CliError> {
    let request = LeaseGrantRequest { id: lease.id, ttl: lease.ttl_s.cast_signed() };
    let interval = Duration::from_secs(lease.ttl_s) / 3;
    let due = match target.call::<LeaseGrantResponse>(Method::LeaseGrant, &request).await {
        Ok(_) => Instant::now() + interval,
        Err(GrpcError::Status { code: FAILED_PRECONDITION, .. }) => Instant::now(),
        Err(error) => return Err(target.failed(error)),
    };
    renewals.borrow_mut().insert((due, lease.id, interval));
    Ok(())
}

/// Keeps the leases alive, since the copy may take longer than their time to live. Returns only if a renewal fails.
async fn renew_leases(target: &Etcd, renewals: &Renewals) -> CliError {
    loop {
        let first = renewals.borrow().first().copied();
        let Some((due, id, interval)) = first.filter(|(due, ..)| *due <= Instant::now()) else {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        let request = LeaseKeepAliveRequest { id };
        if let Err(error) = target.call::<LeaseKeepAliveResponse>(Method::LeaseKeepAlive, &request).await {
            return target.failed(error);
        }
        renewals.borrow_mut().remove(&(due, id, interval));
        renewals.borrow_mut().insert((Instant::now() + interval, id, interval));
    }
}
