//! Reads the CPU time and memory of the machine and of processes from `/proc`. CPU time is counted in ticks of 10 ms.

use std::fs;
use std::time::Duration;

use crate::BoxError;

/// `USER_HZ`, the same on every supported architecture.
const TICKS_PER_S: f64 = 100.0;
const PAGE_BYTES: u64 = 4096;

/// Ticks of all cores since the machine started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MachineTime {
    pub busy: u64,
    pub total: u64,
}

impl MachineTime {
    pub fn read() -> Result<MachineTime, BoxError> {
        parse_machine(&fs::read_to_string("/proc/stat")?).ok_or_else(|| "/proc/stat has no line of all cores".into())
    }

    /// Returns the busy share since an earlier reading; 1.0 means all cores.
    pub fn share_since(self, earlier: MachineTime) -> f64 {
        let total = self.total.saturating_sub(earlier.total);
        if total == 0 { 0.0 } else { self.busy.saturating_sub(earlier.busy) as f64 / total as f64 }
    }

    pub async fn share_over(span: Duration) -> Result<f64, BoxError> {
        let earlier = MachineTime::read()?;
        tokio::time::sleep(span).await;
        Ok(MachineTime::read()?.share_since(earlier))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessUse {
    /// The CPU time since the process started, in seconds.
    pub cpu_s: f64,
    /// The resident memory.
    pub memory_bytes: u64,
    /// The bytes written to disk since the process started, or zero if the kernel does not count them.
    pub written_bytes: u64,
}

impl ProcessUse {
    /// Reads the usage of a process. The `pid` `self` means this process.
    pub fn read(pid: &str) -> Result<ProcessUse, BoxError> {
        let text = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let used = parse_process(&text).ok_or_else(|| format!("/proc/{pid}/stat is not of the known form"))?;
        let io = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
        Ok(ProcessUse { written_bytes: parse_written(&io).unwrap_or_default(), ..used })
    }
}

/// Parses `cpu  user nice system idle iowait irq softirq steal …`. Waiting for the disk counts as idle, time taken by other
/// virtual machines (steal) as busy.
fn parse_machine(text: &str) -> Option<MachineTime> {
    let line = text.lines().find_map(|line| line.strip_prefix("cpu "))?;
    let ticks: Vec<u64> = line.split_whitespace().take(8).map(str::parse).collect::<Result<_, _>>().ok()?;
    let total = ticks.iter().sum();
    let idle: u64 = ticks.get(3)? + ticks.get(4).unwrap_or(&0);
    Some(MachineTime { busy: total - idle, total })
}

/// Parses the fields after the name, which is in brackets and may contain brackets: utime is field 14, stime 15, rss 24.
fn parse_process(text: &str) -> Option<ProcessUse> {
    let (_, after) = text.rsplit_once(')')?;
    let fields: Vec<&str> = after.split_whitespace().collect();
    let number = |place: usize| fields.get(place - 3)?.parse::<u64>().ok();
    let cpu_s = (number(14)? + number(15)?) as f64 / TICKS_PER_S;
    Some(ProcessUse { cpu_s, memory_bytes: number(24)? * PAGE_BYTES, written_bytes: 0 })
}

/// Parses a line such as `write_bytes: 4096`.
fn parse_written(text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix("write_bytes: "))?.parse().ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn waiting_for_the_disk_is_idle_and_stolen_time_is_busy() {
        let earlier = parse_machine("cpu  100 0 50 800 50 0 0 0 0 0\ncpu0 1 2 3 4\n").unwrap();
        assert_eq!(earlier, MachineTime { busy: 150, total: 1000 });
        let later = parse_machine("cpu  110 0 60 850 70 0 0 10 0 0\n").unwrap();
        assert_eq!(later.share_since(earlier), 0.3);
        assert_eq!(earlier.share_since(earlier), 0.0);
    }

    #[test]
    fn a_process_with_brackets_in_its_name_is_read() {
        let text =
            "7 (kv (x) y) S 1 7 7 0 -1 4194304 100 0 0 0 250 50 0 0 20 0 9 0 12345 99999999 2048 18446744073709551615";
        let used = parse_process(text).unwrap();
        assert_eq!(used, ProcessUse { cpu_s: 3.0, memory_bytes: 2048 * 4096, written_bytes: 0 });
        assert_eq!(parse_process("nothing of the kind"), None);
        assert_eq!(parse_written("wchar: 7\nwrite_bytes: 8192\ncancelled_write_bytes: 1\n"), Some(8192));
    }

    #[test]
    fn this_process_can_be_read() {
        assert!(ProcessUse::read("self").unwrap().memory_bytes > 0);
        assert!(MachineTime::read().unwrap().total > 0);
    }
}
