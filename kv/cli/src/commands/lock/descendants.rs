//! Finds and signals all processes that a command has started, also those that have left its process group or lost their parent.
//!
//! This process adopts the orphans, so every such process stays its descendant. That needs Linux; other systems have only the
//! process group.

use std::fs;
use std::io;

use rustix::process::{Pid, Signal, getpid, kill_process};

/// Makes this process the parent of its descendants whose parent ends.
pub(super) fn adopt_orphans() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(getpid()))?;
    Ok(())
}

/// Returns the running descendants of this process, without the processes in `spared` and their descendants.
pub(super) fn list(spared: &[Pid]) -> Vec<Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut others = Vec::from_iter(entries.filter_map(|entry| with_parent(entry.file_name().to_str()?)));
    others.retain(|(process, _)| !spared.contains(process));
    let (mut found, mut parents) = (Vec::new(), vec![getpid()]);
    while let Some(next) = parents.pop() {
        for (child, _) in others.extract_if(.., |(_, parent)| *parent == next) {
            found.push(child);
            parents.push(child);
        }
    }
    found
}

/// Sends a signal to these processes. Skips a process that has ended, or that belongs to another user.
pub(super) fn signal(processes: &[Pid], signal: Signal) {
    for process in processes {
        let _ = kill_process(*process, signal);
    }
}

/// Returns the process with this name in `/proc` and its parent, unless the process has ended.
fn with_parent(name: &str) -> Option<(Pid, Pid)> {
    let pid = |text: &str| Pid::from_raw(text.parse().ok()?);
    let (process, stat) = (pid(name)?, fs::read(format!("/proc/{name}/stat")).ok()?);
    // The fields follow the program's name in parentheses, which may contain any byte.
    let fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
    let [state, parent, ..] = Vec::from_iter(fields.split_whitespace())[..] else { return None };
    // A process whose first thread has ended looks like a zombie, although its other threads run.
    let has_ended = state == "Z" && fs::read_dir(format!("/proc/{name}/task")).ok()?.count() == 1;
    Some((process, pid(parent)?)).filter(|_| !has_ended)
}
