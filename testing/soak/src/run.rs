//! Runs one cluster with clients and faults for a given time, and then checks the results.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use linearizability::{CheckResult, Limits, Model, Operation, check_with_retry, page, write_history};
use local_cluster::Access;

use crate::BoxError;
use crate::clients::{Clients, PREFIX, REQUEST_TIMEOUT, Recorded, load};
use crate::cluster::{Cluster, PERMANENT};
use crate::data_check::DataCheck;
use crate::faults::{DISK_FULL, DISK_HAS_SPACE, RECOVERY_LIMIT, SERVICE_LIMIT, TABLES_DAMAGED, TABLES_INTACT, perform};
use crate::findings::{Finding, Findings};
use crate::resources::{Resources, Usage};
use crate::schedule::{Profile, steps};
use crate::watches::Watches;

const CHECK_LIMITS: Limits = Limits { states_max: 2_000_000, time_max: Some(Duration::from_secs(60)) };
/// The maximum number of lines of a log that become findings.
const LOG_FINDINGS_MAX: usize = 5;

/// The parameters of one cluster's run.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    pub(crate) engine: &'static str,
    pub(crate) seed: u64,
    pub(crate) duration: Duration,
    pub(crate) profile: Profile,
    /// The factor by which the clients' pauses are lengthened.
    pub(crate) throttle: u32,
    /// The size of the bulk client's keys and values in a long run.
    pub(crate) store_mb: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Report {
    /// The number of faults of each kind.
    pub(crate) faults: BTreeMap<String, u64>,
    /// The number of operations for each API.
    pub(crate) operations: BTreeMap<&'static str, u64>,
    /// The average rate of successful operations in a long run.
    pub(crate) operations_per_second: Option<f64>,
    /// The longest time from a fault until a write succeeded.
    pub(crate) longest_outage: Duration,
    /// The resources that the nodes of a long run have used.
    pub(crate) resources: Vec<String>,
    pub(crate) findings: Vec<Finding>,
    /// The directory with the logs and the history. It is kept only if there are findings.
    pub(crate) directory: Option<PathBuf>,
}

impl Run {
    /// Runs the cluster in its own directory below `out`. The directory is kept if there are findings.
    pub(crate) async fn execute(&self, program: &Path, out: &Path) -> Result<Report, BoxError> {
        let directory = out.join(format!("{}-seed-{}", self.engine, self.seed));
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        fs::create_dir_all(&directory)?;
        eprintln!("{}, seed {}, {:.0} s", self.engine, self.seed, self.duration.as_secs_f64());
        let findings = Arc::new(Findings::new());
        let mut report = Report::default();
        if let Err(error) = self.run(program, &directory, &findings, &mut report).await {
            findings.add(format!("the run ended early: {error}"));
        }
        // Scan the logs after the cluster has stopped, so that their last lines are included.
        scan_logs(&directory, &findings)?;
        report.findings = findings.take();
        if report.findings.is_empty() {
            fs::remove_dir_all(&directory)?;
        } else {
            report.directory = Some(directory);
        }
        Ok(report)
    }

    async fn run(
        &self,
        program: &Path,
        directory: &Path,
        findings: &Arc<Findings>,
        report: &mut Report,
    ) -> Result<(), BoxError> {
        let mut cluster = Cluster::start(program, self, directory).await?;
        let data = match self.profile {
            Profile::Long => Some(DataCheck::start(self, &cluster, findings).await?),
            Profile::Changing => None,
        };
        cluster.copy_limit = data.as_ref().map_or(Duration::ZERO, |_| DataCheck::copy_limit(self));
        let access = Access::new(&cluster.processes, &cluster.founders, REQUEST_TIMEOUT);
        let (client, http) = (access.native().connect().await?, access.http()?);
        let mut watches = Watches::start(client, http, PREFIX, findings.clone()).await?;
        let mut clients = Clients::start(access, self.throttle, findings.clone());
        if self.profile == Profile::Long {
            clients.fill_caches();
            clients.add_load();
        }
        let mut resources = Resources::default();
        let end = Instant::now() + self.duration;
        let mut outcome = Ok(());
        for step in steps(self.seed, self.profile) {
            if Instant::now() >= end {
                break;
            }
            PERMANENT.into_iter().for_each(|id| resources.add(id, cluster.processes.pid(id).and_then(Usage::of)));
            data.iter().try_for_each(|data| data.bounds.follow(&cluster))?;
            let step = step.for_voters(cluster.members().len());
            *report.faults.entry(step.fault.to_string()).or_default() += 1;
            match perform(&mut cluster, &step, findings).await {
                Ok(outage) => report.longest_outage = report.longest_outage.max(outage),
                Err(error) => {
                    outcome = Err(error);
                    break;
                }
            }
        }
        // Check the history even if the cluster cannot be used any more.
        let Recorded { history, counts, operations_per_second } = clients.finish(outcome.is_ok()).await;
        report.operations = counts;
        check_history(history, directory, findings).await?;
        if self.profile == Profile::Long {
            report.resources = resources.check(findings);
            report.operations_per_second = Some(operations_per_second);
            if let Some(finding) = load::check_rate(operations_per_second, self.throttle) {
                findings.add(finding);
            }
        }
        outcome?;
        let Some(mut data) = data else { return check_end(&cluster, &mut watches, findings).await };
        let bulk = data.stop_writes().await?;
        check_end(&cluster, &mut watches, findings).await?;
        // The compaction would end the watches.
        drop(watches);
        report.resources.extend(data.finish(bulk, &cluster).await?);
        Ok(())
    }
}

/// Checks that, once the faults have stopped, all watches reach the last change and all members have the same tables.
async fn check_end(cluster: &Cluster, watches: &mut Watches, findings: &Findings) -> Result<(), BoxError> {
    let client = cluster.client(&cluster.members())?;
    let written = client.put(format!("{PREFIX}last").as_bytes(), "last".into(), Default::default()).await?;
    watches.missing(written.revision, SERVICE_LIMIT).await.into_iter().for_each(|missing| findings.add(missing));
    let limit = RECOVERY_LIMIT + cluster.copy_limit;
    match cluster.digests(limit).await {
        None => findings.add(format!("the members do not reach the same applied index within {limit:?}")),
        Some(digests) if digests.values().any(|digest| Some(digest) != digests.values().next()) => {
            findings.add(format!("the members' tables differ: {digests:?}"));
        }
        Some(_) => {}
    }
    Ok(())
}

/// Checks the history. A history that the check cannot decide is a finding too.
async fn check_history(history: Vec<Operation>, directory: &Path, findings: &Findings) -> Result<(), BoxError> {
    write_history(BufWriter::new(File::create(directory.join("history.jsonl"))?), &history)?;
    let since = Instant::now();
    let checked = tokio::task::spawn_blocking(move || (check_with_retry(&history, Model::Kv, &CHECK_LIMITS), history));
    let (result, history) = checked.await?;
    eprintln!("  {} operations checked in {:.2} s", history.len(), since.elapsed().as_secs_f64());
    match &result {
        CheckResult::Linearizable => {}
        CheckResult::NotLinearizable(counterexample) => {
            fs::write(directory.join("history.html"), page(&history, &result, "soak"))?;
            findings.add(format!("the history is not linearizable: {}", counterexample.describe(&history)));
        }
        CheckResult::Unknown(reason) => findings.add(format!("the history is undecided: {reason}")),
    }
    Ok(())
}

/// Checks that no node panicked, logged an error, or exited with an error.
pub(crate) fn scan_logs(directory: &Path, findings: &Findings) -> Result<(), BoxError> {
    for item in fs::read_dir(directory)? {
        let path = item?.path();
        if path.extension().is_none_or(|extension| extension != "log") {
            continue;
        }
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let log = fs::read(&path)?;
        for line in unexpected_errors(&String::from_utf8_lossy(&log)).take(LOG_FINDINGS_MAX) {
            findings.add(format!("{name}: {line}"));
        }
    }
    Ok(())
}

/// Returns the unexpected errors in a log. While its disk is full, a node may log errors and exit, but not panic. While
/// its tables are damaged, it may log errors, but neither exit nor panic.
fn unexpected_errors(log: &str) -> impl Iterator<Item = &str> {
    let (mut is_full, mut is_damaged) = (false, false);
    log.lines().filter(move |line| {
        is_full = (is_full || *line == DISK_FULL) && *line != DISK_HAS_SPACE;
        is_damaged = (is_damaged || *line == TABLES_DAMAGED) && *line != TABLES_INTACT;
        match (is_full, is_damaged) {
            (true, _) => line.contains("panicked at"),
            (false, true) => is_panic_or_exit(line),
            (false, false) => is_error(line),
        }
    })
}

fn is_error(line: &str) -> bool {
    is_panic_or_exit(line) || line.contains(" ERROR ")
}

fn is_panic_or_exit(line: &str) -> bool {
    line.contains("panicked at") || line.starts_with("kv-service: ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_expected_only_while_the_disk_is_full() {
        let log = [" ERROR 1", DISK_FULL, " ERROR 2", "panicked at 3", DISK_HAS_SPACE, " ERROR 4"].join("\n");
        assert_eq!(unexpected_errors(&log).collect::<Vec<_>>(), [" ERROR 1", "panicked at 3", " ERROR 4"]);
    }

    #[test]
    fn a_node_with_damaged_tables_may_log_errors_but_neither_exit_nor_panic() {
        let log = [TABLES_DAMAGED, " ERROR 1", "kv-service: 2", "panicked at 3", TABLES_INTACT, " ERROR 4"].join("\n");
        assert_eq!(unexpected_errors(&log).collect::<Vec<_>>(), ["kv-service: 2", "panicked at 3", " ERROR 4"]);
    }

    #[test]
    fn panics_and_errors_are_found_in_a_log() {
        for (line, expected) in [
            ("thread 'main' panicked at src/main.rs:1:2:", true),
            ("2026-01-01T00:00:00.000001Z ERROR replica: replica stopped", true),
            ("kv-service: the node has stopped: no space left", true),
            ("2026-01-01T00:00:00.000001Z  WARN replica: ERRORS are rare", false),
        ] {
            assert_eq!(is_error(line), expected, "{line}");
        }
    }
}
