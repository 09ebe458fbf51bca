//! Observes a node from outside: its log, its memory and its data directory.

use std::fs;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use crate::cli::{program, run};
use crate::harness::{Cluster, poll_every, wait_for};

/// Shorter than the steps of a snapshot transfer, at which tests kill a node.
const LOG_POLL: Duration = Duration::from_millis(1);

/// A position in a node's log file.
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    pub id: u64,
    offset: u64,
}

/// Reads a field of a process's memory use, such as `VmRSS:`.
pub fn memory_bytes(pid: u32, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with(field)).unwrap();
    1024 * line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap()
}

impl Cluster {
    /// The last lines of every node's log.
    pub fn logs(&self) -> String {
        let tail = |id: &u64| {
            let text = self.log_of(*id);
            let lines: Vec<&str> = text.lines().collect();
            format!("--- node {id}\n{}\n", lines[lines.len().saturating_sub(25)..].join("\n"))
        };
        self.nodes.keys().map(tail).collect()
    }

    /// The current end of a node's log.
    pub fn mark(&self, id: u64) -> Mark {
        Mark { id, offset: fs::metadata(self.log_file(id)).map_or(0, |found| found.len()) }
    }

    /// The complete lines that a node has logged since the mark.
    pub fn lines_since(&self, mark: Mark) -> Vec<String> {
        let mut file = fs::File::open(self.log_file(mark.id)).unwrap();
        file.seek(SeekFrom::Start(mark.offset)).unwrap();
        let mut text = String::new();
        file.read_to_string(&mut text).unwrap();
        let whole = text.rfind('\n').map_or(0, |end| end + 1);
        text[..whole].lines().map(str::to_owned).collect()
    }

    /// Waits for a matching line after one of the marks; `None` if `is_over` becomes true first.
    pub async fn find_line(
        &self,
        marks: &[Mark],
        is_match: impl Fn(&str) -> bool,
        is_over: impl AsyncFn() -> bool,
    ) -> Option<(u64, String)> {
        poll_every(LOG_POLL, "a log line", async || {
            // Ask before the search: a line may be logged in between.
            let is_over = is_over().await;
            let line_after =
                |mark: &Mark| Some((mark.id, self.lines_since(*mark).into_iter().find(|line| is_match(line))?));
            let found = marks.iter().find_map(line_after);
            (found.is_some() || is_over).then_some(found)
        })
        .await
    }

    /// Waits until one of these nodes logs a line with these words.
    pub async fn line(&self, marks: &[Mark], words: &str) -> String {
        self.find_line(marks, |line| line.contains(words), async || false).await.unwrap().1
    }

    /// Waits until a node has logged these words at any time.
    pub async fn logged(&self, id: u64, words: &str) {
        wait_for(words, async || self.log_of(id).contains(words).then_some(())).await;
    }

    pub fn resident_bytes(&self, id: u64) -> u64 {
        memory_bytes(self.pid(id), "VmRSS:")
    }

    /// Runs `inspect` on a stopped node's data directory; it must find no damage.
    pub fn inspect(&self, id: u64) -> Value {
        run(program(self.directory.path()).arg("inspect").arg(self.data_dir(id)).arg("--json")).json()
    }
}

/// The number after `field=` in a log line.
pub fn log_field(line: &str, field: &str) -> Option<u64> {
    let rest = line.split(' ').find_map(|word| word.strip_prefix(field)?.strip_prefix('='))?;
    rest.parse().ok()
}

/// The sorted names in a directory; empty if it does not exist.
pub fn file_names(directory: &Path) -> Vec<String> {
    let Ok(items) = fs::read_dir(directory) else { return Vec::new() };
    let mut names: Vec<String> = items.map(|item| item.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// The bytes of all files below a directory. Counts a file with several hard links once.
pub fn disk_usage(directory: &Path) -> u64 {
    let output = std::process::Command::new("du").args(["--summarize", "--bytes"]).arg(directory).output().unwrap();
    String::from_utf8(output.stdout).unwrap().split_whitespace().next().unwrap().parse().unwrap()
}

/// The files with data below a directory, the largest first.
pub fn data_files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for item in fs::read_dir(directory).unwrap() {
        let path = item.unwrap().path();
        match path.is_dir() {
            true => found.extend(data_files(&path)),
            false
                if path.extension().is_some_and(|extension| ["sst", "blob"].iter().any(|data| extension == *data)) =>
            {
                found.push(path)
            }
            false => {}
        }
    }
    found.sort_by_key(|path| std::cmp::Reverse((fs::metadata(path).unwrap().len(), path.clone())));
    found
}

/// The path, length and time of the last change of every file below `directory`.
pub fn file_versions(directory: &Path) -> Vec<(PathBuf, u64, std::time::SystemTime)> {
    let mut versions = Vec::new();
    for path in file_names(directory).iter().map(|name| directory.join(name)) {
        // A running node may have deleted the file.
        let Ok(found) = path.metadata() else { continue };
        match found.is_dir() {
            true => versions.extend(file_versions(&path)),
            false => versions.push((path, found.len(), found.modified().unwrap())),
        }
    }
    versions.sort();
    versions
}
