//! What a supervisor finds out on its machine: the hardware, the logs, and whether a history is linearizable.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use compare::{BoxError, machine};
use linearizability::{CheckResult, Limits, Model, check_with_retry, read_history};

use super::protocol::{HistoryCheck, Machine};

/// The files in the directory of a process.
pub(super) const LOG_FILE: &str = "log";
pub(crate) const HISTORY_FILE: &str = "history.jsonl";
/// Only the end of a longer file is collected.
const FILE_BYTES_MAX: u64 = 4 << 20;
const SYNCS: usize = 200;
const SYNC_BYTES: usize = 4096;
const LIMITS: Limits = Limits { states_max: 2_000_000, time_max: Some(Duration::from_secs(60)) };
/// The length at which a counterexample is truncated.
const COUNTEREXAMPLE_CHARS_MAX: usize = 2_000;

/// Describes this machine, with the disk of a directory.
pub(super) fn describe(directory: &Path) -> Result<Machine, BoxError> {
    Ok(Machine {
        name: String::new(),
        processor: machine::processor().unwrap_or_else(|| std::env::consts::ARCH.to_owned()),
        cores: std::thread::available_parallelism()?.get() as u64,
        memory_bytes: machine::memory_bytes().unwrap_or(0),
        kernel: machine::kernel().unwrap_or_else(|| "unknown".to_owned()),
        disk: machine::disk(directory).unwrap_or_else(|| "unknown".to_owned()),
        fsync_us: fsync(directory)?.as_micros() as u64,
    })
}

/// Returns the median time of an fsync of 4 KiB.
fn fsync(directory: &Path) -> io::Result<Duration> {
    let (mut file, mut took) = (tempfile::tempfile_in(directory)?, Vec::new());
    for _ in 0..SYNCS {
        file.write_all(&[7; SYNC_BYTES])?;
        let since = Instant::now();
        file.sync_data()?;
        took.push(since.elapsed());
    }
    took.sort_unstable();
    Ok(took[SYNCS / 2])
}

/// Fails if the history is empty, or if the checker reaches a limit.
pub(super) fn check_history(path: &Path) -> Result<HistoryCheck, BoxError> {
    let operations = read_history(BufReader::new(File::open(path)?))?;
    if operations.is_empty() {
        return Err("the load generator recorded no history".into());
    }
    match check_with_retry(&operations, Model::Kv, &LIMITS) {
        CheckResult::Linearizable => Ok(HistoryCheck::Linearizable),
        CheckResult::NotLinearizable(counterexample) => {
            let description = counterexample.describe(&operations);
            Ok(HistoryCheck::NotLinearizable(description.chars().take(COUNTEREXAMPLE_CHARS_MAX).collect()))
        }
        CheckResult::Unknown(_) => {
            Err("the history is too hard to check; use more keys or fewer clients, or set history_keys = 0".into())
        }
    }
}

/// Returns the logs and the histories of a cluster's processes, by names such as `node1.log`.
pub(super) fn collect(cluster: &Path) -> Result<BTreeMap<String, String>, BoxError> {
    let mut files = BTreeMap::new();
    // The directory does not exist on a host without a process of this cluster.
    for process in fs::read_dir(cluster).into_iter().flatten() {
        let process = process?;
        for name in [LOG_FILE, HISTORY_FILE] {
            let text = read_end(&process.path().join(name)).ok();
            files.extend(text.map(|text| (format!("{}.{name}", process.file_name().display()), text)));
        }
    }
    Ok(files)
}

/// Returns the end of a file.
pub(super) fn read_end(path: &Path) -> io::Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(FILE_BYTES_MAX)))?;
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn check_lines(lines: &[&str]) -> Result<HistoryCheck, BoxError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), lines.join("\n")).unwrap();
        check_history(file.path())
    }

    #[test]
    fn a_read_of_a_value_that_was_never_written_is_not_linearizable() {
        let put = r#"{"client":0,"op":"put","key":"k","value":"a","call":0,"return":5,"outcome":"ok"}"#;
        let get = r#"{"client":1,"op":"get","key":"k","value":"b","call":10,"return":15,"outcome":"ok"}"#;
        assert_eq!(check_lines(&[put]).unwrap(), HistoryCheck::Linearizable);
        assert!(matches!(check_lines(&[put, get]).unwrap(), HistoryCheck::NotLinearizable(why) if why.contains('k')));
        check_lines(&[]).unwrap_err();
    }
}
