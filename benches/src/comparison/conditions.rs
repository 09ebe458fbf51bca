//! The machine, the program and the disk of a comparison.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use sha2::{Digest, Sha256};

use super::machine;
use super::results::Conditions;
use crate::BoxError;

const SYNCS: usize = 200;
const SYNC_BYTES: usize = 4096;

/// Returns the current time in UTC, as in RFC 3339.
fn now() -> String {
    humantime::format_rfc3339_seconds(SystemTime::now()).to_string()
}

impl Conditions {
    /// Collects the conditions for this program and data directory.
    pub fn find(program: &Path, directory: &Path) -> Result<Conditions, BoxError> {
        let version = output_of(Command::new(program).arg("--version"));
        Ok(Conditions {
            began: now(),
            commit: commit(program),
            program: version.unwrap_or_else(|| program.display().to_string()),
            program_digest: digest(program).unwrap_or_default(),
            processor: machine::processor().unwrap_or_else(|| std::env::consts::ARCH.to_owned()),
            cores: std::thread::available_parallelism()?.get() as u64,
            memory_bytes: machine::memory_bytes().unwrap_or(0),
            kernel: machine::kernel().unwrap_or_else(|| "unknown".to_owned()),
            disk: machine::disk(directory).unwrap_or_else(|| "unknown".to_owned()),
            fsync_us: fsync(directory)?.as_micros() as u64,
        })
    }
}

/// Returns the commit of the program's checkout, with `+` if there are uncommitted changes.
fn commit(program: &Path) -> String {
    let Some(place) = program.parent() else { return "unknown".to_owned() };
    let git = |arguments: &[&str]| output_of(Command::new("git").arg("-C").arg(place).args(arguments));
    match git(&["rev-parse", "--short=12", "HEAD"]) {
        Some(commit) if git(&["status", "--porcelain", "--untracked-files=no"]).is_some_and(|text| text.is_empty()) => {
            commit
        }
        Some(commit) => commit + "+",
        None => "unknown".to_owned(),
    }
}

fn digest(path: &Path) -> Option<String> {
    let mut hash = Sha256::new();
    io::copy(&mut File::open(path).ok()?, &mut hash).ok()?;
    Some(hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Returns the output of a successful command.
fn output_of(command: &mut Command) -> Option<String> {
    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Returns the median time of an fsync of 4 KiB.
fn fsync(directory: &Path) -> Result<Duration, BoxError> {
    let path = directory.join("fsync");
    let mut file = File::create(&path)?;
    let mut took = Vec::new();
    for _ in 0..SYNCS {
        file.write_all(&[7; SYNC_BYTES])?;
        let since = Instant::now();
        file.sync_data()?;
        took.push(since.elapsed());
    }
    fs::remove_file(path)?;
    took.sort_unstable();
    Ok(took[took.len() / 2])
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn conditions_are_found_on_this_machine() {
        let directory = tempfile::tempdir().unwrap();
        let conditions = Conditions::find(Path::new("no-such-program"), directory.path()).unwrap();
        assert!(conditions.cores > 0 && conditions.memory_bytes > 0 && conditions.began.ends_with('Z'));
        assert_eq!(conditions.program, "no-such-program");
    }
}
