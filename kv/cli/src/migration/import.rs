//! `kv-service import`: copies one revision of etcd into an empty cluster, with all versions and revisions.
//!
//! The cluster makes the keys visible only with the [last step](ImportStep::Finish). So the command needs no cleanup,
//! and may be killed at any point.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::Args;
use kv_api::mvcc::LEASE_TTL_S_MIN;
use kv_api::{IMPORT_ITEMS_MAX, ImportReply, ImportRequest, ImportStep, ImportedLease, KvLimits, ScanPage};
use kv_client::protocol::{Consistency, ErrorCode};
use kv_client::{HttpError, ScanRequest};

use super::checksums::Checksums;
use super::etcd::Etcd;
use super::flags::SourceArgs;
use super::report::{Progress, Report, note};
use super::source::{Pages, current_revision, key_after, read_leases, split};
use crate::commands::connection::Connection;
use crate::commands::context::CommandContext;
use crate::error::CliError;

/// The maximum size of the items in one step, unless it has a single item.
const STEP_BYTES_MAX: usize = 2 << 20;
const SCAN_ITEMS_MAX: u32 = 1000;
/// How long a request is repeated while the cluster is unavailable, for example because its nodes restart.
const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

// This struct has no doc comment, because clap would use it to describe the command.
#[derive(Args, Clone, Debug)]
pub struct ImportArgs {
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Imports all keys and leases, verifies the copy, and prints the result. Succeeds without a change if the cluster
/// already holds the copy.
///
/// # Errors
/// [`CliError::Usage`] for a wrong flag, and another [`CliError`] if the copy or its verification fails. The cluster
/// then has either none or all of the source's keys.
pub async fn run(arguments: ImportArgs) -> Result<(), CliError> {
    let (source, context) = (arguments.source.client()?, CommandContext::new(arguments.connection)?);
    context.check_one_cluster().await?;
    match import(&source, &context).await {
        Ok(report) => report.print(context.connection.json),
        Err(error) => Err(context.explain(error).await),
    }
}

async fn import(source: &Etcd, context: &CommandContext) -> Result<Report, CliError> {
    let first = ScanRequest { limit: Some(1), ..ScanRequest::default() };
    let is_empty = context.client.scan(&first, context.read(Consistency::Linearizable)).await?.items.is_empty();
    let pages = Pages::start(source).await?;
    if !is_empty {
        return check_earlier_import(source, pages, context).await;
    }
    let import = Import { context, id: rand::random() };
    import.send(ImportStep::Begin).await?;
    let (sums, report) = match import.copy(source, pages).await {
        Ok(copied) => copied,
        Err(error) => {
            // This only frees disk space. Otherwise the next import or the first write does that.
            let cancel = ImportRequest { id: import.id, step: ImportStep::Cancel };
            let _ = context.client.import(&cancel, context.timeout()).await;
            return Err(error);
        }
    };
    let (copy, revision) = read_back(context, sums.keys).await?;
    let has_changed = revision != report.revision;
    if !sums.has_same_items(&copy, |_| has_changed) {
        let text = match has_changed {
            true => "the import is complete, but a client wrote before it was verified; start the clients later",
            false => "the imported keys differ from the source; do not use this cluster, and import into a new one",
        };
        return Err(CliError::Failed(text.to_owned()));
    }
    Ok(Report { source_revision_now: current_revision(source).await?, ..report })
}

/// Succeeds if the cluster holds the source's keys, as it does if an earlier attempt was killed after its last step.
async fn check_earlier_import(
    source: &Etcd,
    mut pages: Pages<'_>,
    context: &CommandContext,
) -> Result<Report, CliError> {
    let (mut sums, mut progress) = (Checksums::default(), Progress::new(pages.keys, "read from the source"));
    while let Some(items) = pages.next_page().await? {
        sums.add(&items);
        progress.set(sums.keys);
    }
    drop(progress);
    let (copy, revision) = read_back(context, sums.keys).await?;
    // An imported lease expires with its original. So the keys of a lease that lives on in the source must be there.
    let leases = read_leases(source, sums.leases()).await?;
    let living: BTreeSet<i64> = leases.iter().filter(|lease| lease.remaining_s > 1).map(|lease| lease.id).collect();
    if revision < pages.revision || !sums.has_same_items(&copy, |id| !living.contains(&id)) {
        return Err(CliError::Failed(format!(
            "the cluster is not empty, and its {} keys differ from the source; import into an empty cluster",
            copy.keys
        )));
    }
    note("the cluster already holds this copy, so nothing was changed");
    let (source_revision, source_revision_now) = (pages.revision, current_revision(source).await?);
    let (keys, bytes, leases) = (copy.keys, copy.bytes, leases.len());
    Ok(Report { keys, bytes, leases, source_revision, source_revision_now, revision })
}

struct Import<'a> {
    context: &'a CommandContext,
    id: u64,
}

impl Import<'_> {
    /// Adds all pages, and finishes the import.
    async fn copy(&self, source: &Etcd, mut pages: Pages<'_>) -> Result<(Checksums, Report), CliError> {
        let (mut sums, mut progress) = (Checksums::default(), Progress::new(pages.keys, "copied"));
        while let Some(page) = pages.next_page().await? {
            for items in split(page, IMPORT_ITEMS_MAX, STEP_BYTES_MAX) {
                let offset = sums.keys;
                sums.add(&items);
                self.send(ImportStep::Add { offset, items }).await?;
                progress.set(sums.keys);
            }
        }
        let all_leases = leases_to_import(source, &sums).await?;
        let (source_revision, source_revision_now) = (pages.revision, current_revision(source).await?);
        // A client may have seen changes that the copy lacks. Its watch must fail, so skip beyond their revisions.
        let revision = source_revision_now + u64::from(source_revision_now != source_revision);
        let (keys, bytes, leases) = (sums.keys, sums.bytes, all_leases.len());
        let reply = self.send(ImportStep::Finish { keys, revision, leases: all_leases }).await?;
        let revision = reply.revision.unwrap_or(revision);
        Ok((sums, Report { keys, bytes, leases, source_revision, source_revision_now, revision }))
    }

    async fn send(&self, step: ImportStep) -> Result<ImportReply, CliError> {
        // A node checks this too, but only if the step fits into a request.
        step.check(&KvLimits::APPLIED).map_err(|error| CliError::Failed(error.to_string()))?;
        let request = ImportRequest { id: self.id, step };
        repeat(|| self.context.client.import(&request, self.context.timeout())).await
    }
}

/// Reads the leases last, so that their remaining times are current. A lease that has ended since the copied revision
/// gets the shortest time, so that its keys are deleted in the copy too.
async fn leases_to_import(source: &Etcd, sums: &Checksums) -> Result<Vec<ImportedLease>, CliError> {
    let mut ended = sums.leases();
    let mut leases = read_leases(source, ended.clone()).await?;
    for lease in &leases {
        ended.remove(&lease.id);
    }
    leases.extend(ended.into_iter().map(|id| ImportedLease { id, ttl_s: LEASE_TTL_S_MIN, remaining_s: 1 }));
    Ok(leases)
}

/// Reads all keys of the cluster. Returns their checksums, and the revision of the last page.
async fn read_back(context: &CommandContext, keys: u64) -> Result<(Checksums, u64), CliError> {
    let (mut sums, mut progress) = (Checksums::default(), Progress::new(keys, "verified"));
    let mut request = ScanRequest { limit: Some(SCAN_ITEMS_MAX), ..ScanRequest::default() };
    loop {
        let page: ScanPage = repeat(|| context.client.scan(&request, context.read(Consistency::Linearizable))).await?;
        sums.add(&page.items);
        progress.set(sums.keys);
        match page.items.last() {
            Some(last) if page.more => request.start = Some(key_after(&last.key)),
            _ => return Ok((sums, page.revision)),
        }
    }
}

/// Repeats an idempotent request while the cluster is unavailable.
async fn repeat<R, F: Future<Output = Result<R, HttpError>>>(request: impl Fn() -> F) -> Result<R, CliError> {
    let since = Instant::now();
    loop {
        match request().await {
            Err(error) if is_transient(&error) && since.elapsed() < UNAVAILABLE_TIMEOUT => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            outcome => return Ok(outcome?),
        }
    }
}

fn is_transient(error: &HttpError) -> bool {
    matches!(error, HttpError::Unreachable { .. } | HttpError::Timeout { .. })
        || error.code().is_some_and(ErrorCode::is_transient)
}
