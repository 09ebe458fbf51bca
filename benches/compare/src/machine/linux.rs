//! Reads the figures of the machine and of processes from `/proc`.

use std::fs;
use std::path::Path;

use procfs::prelude::*;
use procfs::process::{Process, Stat, Task};
use procfs::{CpuInfo, CpuTime, KernelStats, Meminfo, MountEntry};

use super::{MachineTime, ProcessUse, ThreadUse};
use crate::BoxError;

pub(super) fn machine_time() -> Result<MachineTime, BoxError> {
    Ok(ticks_of(&KernelStats::current()?.total))
}

/// Waiting for the disk counts as idle, and the time that other virtual machines take (steal) counts as busy.
fn ticks_of(time: &CpuTime) -> MachineTime {
    let interrupts_and_steal: u64 = [time.irq, time.softirq, time.steal].into_iter().flatten().sum();
    let busy = time.user + time.nice + time.system + interrupts_and_steal;
    MachineTime { busy, total: busy + time.idle + time.iowait.unwrap_or(0) }
}

pub(super) fn process_use(pid: u32) -> Result<ProcessUse, BoxError> {
    let process = Process::new(pid.try_into()?)?;
    let stat = process.stat()?;
    Ok(ProcessUse {
        cpu_s: cpu_s(&stat),
        memory_bytes: stat.rss * procfs::page_size(),
        peak_memory_bytes: process.status()?.vmhwm.unwrap_or(0) << 10,
        written_bytes: process.io().map_or(0, |io| io.write_bytes),
        threads: process.tasks()?.flatten().filter_map(|task| Some((task.tid, thread_use(&task)?))).collect(),
    })
}

/// Returns `None` if the thread has ended meanwhile.
fn thread_use(task: &Task) -> Option<ThreadUse> {
    let stat = task.stat().ok()?;
    // Ticks are too coarse for a short window, but a kernel may lack the scheduler's statistics.
    let cpu_s = task.schedstat().map_or_else(|_| cpu_s(&stat), |times| times.sum_exec_runtime as f64 / 1e9);
    Some(ThreadUse { name: if task.tid == task.pid { "main".to_owned() } else { stat.comm }, cpu_s })
}

fn cpu_s(stat: &Stat) -> f64 {
    (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64
}

/// Returns the model of the CPU.
pub fn processor() -> Option<String> {
    CpuInfo::current().ok()?.model_name(0).map(str::to_owned)
}

/// Returns the size of the machine's memory.
pub fn memory_bytes() -> Option<u64> {
    Some(Meminfo::current().ok()?.mem_total)
}

/// Returns the kernel's whole release, such as `6.1.0-18-amd64`. `procfs` would drop the part after the version.
pub fn kernel() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/osrelease").ok()?.trim().to_owned())
}

/// Returns the file system and the device of a directory.
pub fn disk(directory: &Path) -> Option<String> {
    let directory = fs::canonicalize(directory).unwrap_or_else(|_| directory.to_owned());
    mount_of(&procfs::mounts().ok()?, &directory)
}

fn mount_of(mounts: &[MountEntry], directory: &Path) -> Option<String> {
    let above = mounts.iter().filter(|mount| directory.starts_with(&mount.fs_file));
    above.max_by_key(|mount| mount.fs_file.len()).map(|mount| format!("{} on {}", mount.fs_vfstype, mount.fs_spec))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn machine_time_of(ticks: &str) -> MachineTime {
        let text = format!("cpu  {ticks}\ncpu0 1 2 3 4\nctxt 1\nbtime 1\nprocesses 1\n");
        ticks_of(&KernelStats::from_read(text.as_bytes(), procfs::current_system_info()).unwrap().total)
    }

    #[test]
    fn waiting_for_the_disk_is_idle_and_stolen_time_is_busy() {
        let earlier = machine_time_of("100 0 50 800 50 0 0 0 0 0");
        assert_eq!(earlier, MachineTime { busy: 150, total: 1000 });
        let later = machine_time_of("110 0 60 850 70 0 0 10 0 0");
        assert_eq!(later.share_since(earlier), 0.3);
        assert_eq!(earlier.share_since(earlier), 0.0);
    }

    #[test]
    fn this_process_can_be_read() {
        assert!(ProcessUse::read(std::process::id()).unwrap().memory_bytes > 0);
        assert!(MachineTime::read().unwrap().total > 0);
    }

    #[test]
    fn the_disk_is_that_of_the_nearest_mount_above() {
        let text = "/dev/vda / ext4 rw 0 0\ntmpfs /tmp tmpfs rw 0 0\n/dev/vdb /tmpfoo xfs rw 0 0\n";
        let mounts = <Vec<MountEntry> as FromRead>::from_read(text.as_bytes()).unwrap();
        assert_eq!(mount_of(&mounts, Path::new("/tmp/a")).unwrap(), "tmpfs on tmpfs");
        assert_eq!(mount_of(&mounts, Path::new("/home/a")).unwrap(), "ext4 on /dev/vda");
        assert_eq!(mount_of(&[], Path::new("/home/a")), None);
    }
}
