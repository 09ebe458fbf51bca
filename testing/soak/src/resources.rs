//! Checks that the memory use and the number of file descriptors of a process do not keep growing.
//!
//! Caches fill in the first third of a run. The median of the last third is compared with the median of the second
//! third, so peaks during faults do not count.
//!
//! The number of the store's files follows the data, which grows and shrinks in a run. So one descriptor for each of these
//! files does not count here; [`live_data`](crate::live_data) limits them. A deleted file that is still open counts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use procfs::process::{FDTarget, Process};

use crate::findings::Findings;

/// The maximum growth allowed. It is above zero, because write buffers fill and are flushed, and connections open and
/// close.
const GROWTH_MAX: Usage = Usage { resident_mb: 8, descriptors: 16 };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) resident_mb: u64,
    pub(crate) descriptors: u64,
}

impl Usage {
    /// Returns the usage of a process, or `None` if it has exited.
    pub(crate) fn of(pid: u32) -> Option<Usage> {
        let process = Process::new(pid.cast_signed()).ok()?;
        let resident_kb = process.status().ok()?.vmrss?;
        let targets = process.fd().ok()?.flatten().map(|descriptor| descriptor.target);
        Some(Usage { resident_mb: resident_kb >> 10, descriptors: count_beyond_data_files(targets) })
    }
}

fn count_beyond_data_files(targets: impl Iterator<Item = FDTarget>) -> u64 {
    // The name of a deleted file ends with " (deleted)".
    let is_data_file =
        |path: &Path| path.extension().is_some_and(|extension| extension == "sst" || extension == "blob");
    let mut seen = BTreeSet::<PathBuf>::new();
    let is_first_of_file =
        |target: FDTarget| matches!(target, FDTarget::Path(it) if is_data_file(&it) && seen.insert(it.clone()));
    targets.map(is_first_of_file).filter(|is_first| !is_first).count() as u64
}

/// The samples of each node, one per step.
#[derive(Debug, Default)]
pub(crate) struct Resources(BTreeMap<u64, Vec<Usage>>);

impl Resources {
    pub(crate) fn add(&mut self, id: u64, usage: Option<Usage>) {
        self.0.entry(id).or_default().extend(usage);
    }

    /// Returns a summary line for each node with at least three samples. Adds a finding if the growth exceeds
    /// [`GROWTH_MAX`].
    pub(crate) fn check(&self, findings: &Findings) -> Vec<String> {
        let mut lines = Vec::new();
        for (id, samples) in self.0.iter().filter(|(_, samples)| samples.len() >= 3) {
            let memory = medians(samples, |usage| usage.resident_mb);
            let descriptors = medians(samples, |usage| usage.descriptors);
            let line = format!("node {id}, by thirds of the run: {memory:?} MiB resident, {descriptors:?} descriptors");
            if memory[2] > memory[1] + GROWTH_MAX.resident_mb
                || descriptors[2] > descriptors[1] + GROWTH_MAX.descriptors
            {
                findings.add(format!("not flat: {line}"));
            }
            lines.push(line);
        }
        lines
    }
}

fn medians(samples: &[Usage], value: fn(&Usage) -> u64) -> [u64; 3] {
    [0, 1, 2].map(|third| {
        let part = &samples[samples.len() * third / 3..samples.len() * (third + 1) / 3];
        let mut values: Vec<u64> = part.iter().map(value).collect();
        values.sort_unstable();
        values[values.len() / 2]
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_flat(usage: fn(u64) -> (u64, u64)) -> bool {
        let (mut resources, findings) = (Resources::default(), Findings::new());
        for (resident_mb, descriptors) in (0..300).map(usage) {
            resources.add(1, Some(Usage { resident_mb, descriptors }));
        }
        resources.check(&findings);
        findings.take().is_empty()
    }

    #[test]
    fn a_running_process_has_memory_and_descriptors() {
        assert!(Usage::of(std::process::id()).is_some_and(|usage| usage.resident_mb > 0 && usage.descriptors >= 3));
    }

    #[test]
    fn a_data_file_counts_only_if_it_is_deleted_or_open_twice() {
        let count = |names: &[&str]| count_beyond_data_files(names.iter().map(|name| FDTarget::Path(name.into())));
        assert_eq!(count(&["1.sst", "2.blob"]), 0);
        assert_eq!(count(&["1.sst", "1.sst", "2.blob (deleted)", "3.log"]), 3);
    }

    #[test]
    fn steady_growth_is_a_finding_but_a_cache_that_fills_and_a_peak_are_not() {
        assert!(is_flat(|step| (step.min(100), if step == 290 { 500 } else { 30 })));
        assert!(!is_flat(|step| (step / 10, 30)));
        assert!(!is_flat(|step| (50, step / 5)));
    }
}
