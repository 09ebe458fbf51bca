//! Latencies by kind of operation and by second, and errors by kind.
//!
//! ```text
//!   operation ──▶ histograms of this second ──┬─ at its end ──▶ histograms of the run
//!                                             ├──────────────▶ a row for the second
//!                                             └──────────────▶ the interval log (--hdr)
//! ```
//!
//! The memory does not depend on the number of operations.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use hdrhistogram::serialization::V2DeflateSerializer;
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};
use runtime::time::Instant;

use super::latencies::{Ended, Latencies, latencies, micros, quantile_us};
use super::outcome::Failure;
use super::pacing::Phases;
use super::timeline::Timeline;
use crate::error::CliError;

/// Later operations count for the last second.
const SECONDS_MAX: u64 = 100_000;
/// The maximum number of kinds of errors that are distinguished. A node has fewer.
const ERRORS_MAX: usize = 100;

/// Operations that ended within one second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Second {
    pub(super) operations: u64,
    pub(super) p99_us: u64,
    pub(super) errors: u64,
}

pub(super) struct Stats {
    from: Instant,
    /// The latencies of the current second, by kind.
    current: BTreeMap<&'static str, Latencies>,
    /// The latencies of all earlier seconds, by kind.
    pub(super) total: BTreeMap<&'static str, Latencies>,
    /// The latencies of all kinds together, counted from when an operation was sent.
    pub(super) service: Latencies,
    /// The latencies of failed operations.
    pub(super) failed: Latencies,
    /// The number of failed operations, by kind of operation.
    pub(super) failed_kinds: BTreeMap<&'static str, u64>,
    pub(super) errors: BTreeMap<Cow<'static, str>, u64>,
    pub(super) seconds: Vec<Second>,
    errors_current: u64,
    last_error: Cow<'static, str>,
    /// The longest delay caused by the generator.
    pub(super) lag_max: Duration,
    /// The operations that ended within the measured time, whenever they began.
    pub(super) timeline: Timeline,
    pub(super) last_end: Instant,
    log: Option<OutputFile>,
}

impl Stats {
    /// Creates statistics whose first second begins at `from`. Histograms go into the interval log, if there is one.
    pub(super) fn new(from: Instant, timeline: Timeline, mut log: Option<OutputFile>) -> Stats {
        if let Some(log) = &mut log {
            let at = SystemTime::now() + from.saturating_duration_since(Instant::now());
            log.write(|out| {
                IntervalLogWriterBuilder::new()
                    .add_comment("[Histogram log format version 1.3]")
                    .add_comment("[values in microseconds]")
                    .with_start_time(at)
                    .with_base_time(at)
                    .begin_log_with(out, &mut V2DeflateSerializer::new())
                    .map(drop)
            });
        }
        Stats {
            from,
            current: BTreeMap::new(),
            total: BTreeMap::new(),
            service: latencies(),
            failed: latencies(),
            failed_kinds: BTreeMap::new(),
            errors: BTreeMap::new(),
            seconds: Vec::new(),
            errors_current: 0,
            last_error: "none was sent".into(),
            lag_max: Duration::ZERO,
            timeline,
            last_end: from,
            log,
        }
    }

    /// Records an operation in the timeline if it has ended within the measured time, and in the latencies if it has
    /// begun there.
    pub(super) fn record_if_measured(
        &mut self,
        phases: &Phases,
        is_measured: bool,
        ended: Ended,
        outcome: Result<(), Failure>,
    ) {
        if phases.covers_end(ended.at, is_measured) {
            self.timeline.record(ended, outcome.is_ok());
        }
        if is_measured {
            self.record(ended, outcome);
        }
    }

    pub(super) fn record(&mut self, ended: Ended, outcome: Result<(), Failure>) {
        self.close_seconds(ended.at);
        self.last_end = ended.at;
        match outcome {
            Ok(()) => {
                self.current.entry(ended.kind).or_insert_with(latencies).saturating_record(micros(ended.latency));
                self.service.saturating_record(micros(ended.service));
            }
            Err(failure) => {
                let kind = failure.kind();
                self.failed.saturating_record(micros(ended.latency));
                *self.failed_kinds.entry(ended.kind).or_default() += 1;
                self.errors_current += 1;
                let is_known = self.errors.contains_key(&kind) || self.errors.len() < ERRORS_MAX;
                *self.errors.entry(if is_known { kind.clone() } else { "others".into() }).or_default() += 1;
                self.last_error = kind;
            }
        }
    }

    /// Closes the seconds that are over.
    pub(super) fn close_seconds(&mut self, now: Instant) {
        let past = now.saturating_duration_since(self.from).as_secs().min(SECONDS_MAX);
        while (self.seconds.len() as u64) < past {
            self.close_second();
        }
    }

    /// Closes the last second, which may not be full, and the interval log.
    pub(super) fn finish(&mut self) -> Result<(), CliError> {
        if self.errors_current > 0 || self.current.values().any(|latencies| !latencies.is_empty()) {
            self.close_second();
        }
        self.log.take().map_or(Ok(()), OutputFile::finish)
    }

    fn close_second(&mut self) {
        let mut all = latencies();
        for (kind, current) in self.current.iter_mut().filter(|(_, latencies)| !latencies.is_empty()) {
            if let Some(log) = &mut self.log {
                let second = Duration::from_secs(self.seconds.len() as u64);
                log.write(|out| log_interval(out, kind, current, second));
            }
            add(&mut all, current);
            add(self.total.entry(kind).or_insert_with(latencies), current);
            current.reset();
        }
        let errors = std::mem::take(&mut self.errors_current);
        self.seconds.push(Second { operations: all.len(), p99_us: quantile_us(&all, 0.99), errors });
    }

    /// Returns the latencies of all kinds together.
    pub(super) fn all(&self) -> Latencies {
        let mut all = latencies();
        self.total.values().for_each(|total| add(&mut all, total));
        all
    }

    pub(super) fn errors_total(&self) -> u64 {
        self.errors.values().sum()
    }

    /// Returns the error of a run in which no operation succeeded.
    pub(super) fn nothing_measured(&self) -> CliError {
        CliError::Failed(format!(
            "no operation succeeded ({} failed, the last: {}); check the cluster with 'kv-service status'",
            self.errors_total(),
            self.last_error
        ))
    }
}

fn add(sum: &mut Latencies, other: &Latencies) {
    // Fails only if the bounds differ.
    let _ = sum.add(other);
}

/// Writes a line of the interval log: the histogram of one second and one kind of operation.
fn log_interval(out: &mut BufWriter<File>, kind: &str, latencies: &Latencies, second: Duration) -> io::Result<()> {
    let mut serializer = V2DeflateSerializer::new();
    // Write no header, because the log already has one.
    let mut log = IntervalLogWriterBuilder::new().begin_log_with(out, &mut serializer)?;
    let written = log.write_histogram(latencies, second, Duration::from_secs(1), Tag::new(kind));
    written.map_err(|error| io::Error::other(error.to_string()))
}

/// A file that is written while the load runs. Writing stops at the first error, which is reported at the end.
pub(super) struct OutputFile {
    path: PathBuf,
    writer: BufWriter<File>,
    error: Option<io::Error>,
}

impl OutputFile {
    /// Creates the file, and replaces an existing file.
    pub(super) fn create(path: &Path) -> Result<OutputFile, CliError> {
        let file = File::create(path).map_err(cannot_write(path))?;
        Ok(OutputFile { path: path.to_owned(), writer: BufWriter::with_capacity(256 << 10, file), error: None })
    }

    pub(super) fn write(&mut self, write: impl FnOnce(&mut BufWriter<File>) -> io::Result<()>) {
        if self.error.is_none() {
            self.error = write(&mut self.writer).err();
        }
    }

    pub(super) fn finish(mut self) -> Result<(), CliError> {
        self.error.take().map_or_else(|| self.writer.flush(), Err).map_err(cannot_write(&self.path))
    }
}

fn cannot_write(path: &Path) -> impl FnOnce(io::Error) -> CliError {
    CliError::io(format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use hdrhistogram::serialization::Deserializer;
    use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};

    use super::*;

    fn put(from: Instant, at_ms: u64, latency_ms: u64) -> Ended {
        let latency = Duration::from_millis(latency_ms);
        Ended { kind: "put", latency, service: latency / 2, at: from + Duration::from_millis(at_ms) }
    }

    fn rejected(kind: impl Into<Cow<'static, str>>) -> Result<(), Failure> {
        Err(Failure::Rejected(kind.into()))
    }

    #[test]
    fn quantiles_are_those_of_the_latencies_recorded() {
        let from = Instant::now();
        let mut stats = Stats::new(from, Timeline::new(from, None, true), None);
        (1..=1000).for_each(|millis| stats.record(put(from, millis, millis), Ok(())));
        stats.finish().unwrap();
        let puts = &stats.total["put"];
        assert_eq!((puts.len(), stats.total.len(), stats.all().len()), (1000, 1, 1000));
        assert!(quantile_us(puts, 0.5).abs_diff(500_000) < 1000 && quantile_us(puts, 0.99).abs_diff(990_000) < 1000);
        assert!(quantile_us(&stats.service, 1.0).abs_diff(500_000) < 1000, "the service time is another");
    }

    #[test]
    fn each_second_has_a_row_and_a_histogram_per_kind_in_the_log() {
        let (from, directory) = (Instant::now(), tempfile::tempdir().unwrap());
        let path = directory.path().join("run.hlog");
        let mut stats = Stats::new(from, Timeline::new(from, None, true), Some(OutputFile::create(&path).unwrap()));
        stats.record(put(from, 100, 5), Ok(()));
        stats.record(put(from, 900, 5), Ok(()));
        stats.record(Ended { kind: "get", ..put(from, 2500, 1500) }, Ok(()));
        stats.record(put(from, 2600, 9), Err(Failure::Unknown));
        stats.finish().unwrap();
        let rows: Vec<_> = stats.seconds.iter().map(|second| (second.operations, second.errors)).collect();
        assert_eq!(rows, [(2, 0), (0, 0), (1, 1)]);
        assert!(stats.seconds[2].p99_us.abs_diff(1_500_000) < 2000);

        let mut logged = Vec::new();
        for entry in IntervalLogIterator::new(&std::fs::read(&path).unwrap()) {
            if let LogEntry::Interval(interval) = entry.unwrap() {
                let encoded = serde_json::Value::from(interval.encoded_histogram());
                let encoded: kv_client::Data = serde_json::from_value(encoded).unwrap();
                let histogram: Latencies = Deserializer::new().deserialize(&mut &encoded.0[..]).unwrap();
                let tag = interval.tag().unwrap().as_str().to_owned();
                logged.push((tag, interval.start_timestamp().as_secs(), histogram.len()));
            }
        }
        assert_eq!(logged, [("put".to_owned(), 0, 2), ("get".to_owned(), 2, 1)]);
    }

    #[test]
    fn failures_are_counted_by_a_bounded_number_of_kinds_and_the_last_is_named() {
        let from = Instant::now();
        let mut stats = Stats::new(from, Timeline::new(from, None, true), None);
        for kind in ["timeout", "503 no_leader", "timeout"] {
            stats.record(put(from, 1, 1), rejected(kind));
        }
        assert_eq!((stats.errors["timeout"], stats.failed.len()), (2, 3));
        let message = stats.nothing_measured().to_string();
        assert!(message.contains("3 failed") && message.contains("timeout"), "{message}");
        (0..1000).for_each(|code| stats.record(put(from, 1, 1), rejected(code.to_string())));
        assert_eq!((stats.errors.len(), stats.errors_total()), (ERRORS_MAX + 1, 1003));
    }

    #[test]
    fn a_file_that_cannot_be_written_is_named() {
        let error = OutputFile::create(Path::new("/nowhere/run.hlog")).err().unwrap();
        assert!(error.to_string().contains("/nowhere/run.hlog"), "{error}");
    }
}
