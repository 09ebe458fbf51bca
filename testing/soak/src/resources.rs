//! Checks that the memory use and the number of file descriptors of a process do not keep growing.
//!
//! Caches fill in the first third of a run. The median of the last third is compared with the median of the second
//! third, so peaks during faults do not count.
//!
//! The number of the store's files follows the data, which grows and shrinks in a run. So one descriptor for each of these
//! files does not count here; [`live_data`](crate::live_data) limits them. A deleted file that is still open counts.
//!
//! The open connections of clients vary with the faults: about 14 follow the leader, and an HTTP client opens more during an
//! outage. So their lower quartiles are compared instead, which a leak raises just as much. A connection that its client has closed
//! counts as an ordinary descriptor.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use procfs::net::TcpState;
use procfs::process::{FDTarget, Process};

use crate::findings::Findings;

/// The maximum growth allowed. It is above zero, because write buffers fill and are flushed, and connections open and
/// close.
const GROWTH_MAX: Usage = Usage { resident_mb: 8, descriptors: 8, connections: 16 };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) resident_mb: u64,
    /// The descriptors of everything but data files and `connections`.
    pub(crate) descriptors: u64,
    /// The connections that the process has accepted, and that neither end has closed.
    pub(crate) connections: u64,
}

impl Usage {
    /// Returns the usage of a process, or `None` if it has exited.
    pub(crate) fn of(pid: u32) -> Option<Usage> {
        let process = Process::new(pid.cast_signed()).ok()?;
        let resident_kb = process.status().ok()?.vmrss?;
        let targets = Vec::from_iter(process.fd().ok()?.flatten().map(|descriptor| descriptor.target));
        let connections = count_connections(&process, &targets)?;
        let descriptors = count_beyond_data_files(targets.into_iter()) - connections;
        Some(Usage { resident_mb: resident_kb >> 10, descriptors, connections })
    }
}

fn count_connections(process: &Process, targets: &[FDTarget]) -> Option<u64> {
    let mut sockets = process.tcp().ok()?;
    sockets.retain(|socket| targets.iter().any(|it| matches!(it, FDTarget::Socket(inode) if *inode == socket.inode)));
    let in_state = |state| sockets.iter().filter(move |socket| socket.state == state);
    let ports = BTreeSet::from_iter(in_state(TcpState::Listen).map(|socket| socket.local_address.port()));
    let accepted = in_state(TcpState::Established).filter(|socket| ports.contains(&socket.local_address.port()));
    // The table changes while it is read, so it may list a socket twice.
    Some(BTreeSet::from_iter(accepted.map(|socket| socket.inode)).len() as u64)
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
            let connections = sorted_thirds(samples, |usage| usage.connections).map(|values| values[values.len() / 4]);
            let line = format!(
                "node {id}, by thirds of the run: {memory:?} MiB resident, {descriptors:?} descriptors, \
                 {connections:?} connections"
            );
            if memory[2] > memory[1] + GROWTH_MAX.resident_mb
                || descriptors[2] > descriptors[1] + GROWTH_MAX.descriptors
                || connections[2] > connections[1] + GROWTH_MAX.connections
            {
                findings.add(format!("not flat: {line}"));
            }
            lines.push(line);
        }
        lines
    }
}

fn medians(samples: &[Usage], value: fn(&Usage) -> u64) -> [u64; 3] {
    sorted_thirds(samples, value).map(|values| values[values.len() / 2])
}

fn sorted_thirds(samples: &[Usage], value: fn(&Usage) -> u64) -> [Vec<u64>; 3] {
    [0, 1, 2].map(|third| {
        let part = &samples[samples.len() * third / 3..samples.len() * (third + 1) / 3];
        let mut values: Vec<u64> = part.iter().map(value).collect();
        values.sort_unstable();
        values
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    fn is_flat(usage: fn(u64) -> (u64, u64, u64)) -> bool {
        let (mut resources, findings) = (Resources::default(), Findings::new());
        for (resident_mb, descriptors, connections) in (0..300).map(usage) {
            resources.add(1, Some(Usage { resident_mb, descriptors, connections }));
        }
        resources.check(&findings);
        findings.take().is_empty()
    }

    #[test]
    fn connections_may_move_between_nodes_but_must_not_grow() {
        assert!(is_flat(|step| (50, 50, if step < 230 { 10 } else { 40 })));
        assert!(!is_flat(|step| (50, 50, step / 5 + step % 3 * 30)));
    }

    #[test]
    fn a_connection_ends_when_its_client_closes_it() {
        let connections = || Usage::of(std::process::id()).unwrap().connections;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut accepted, _) = listener.accept().unwrap();
        // A reading may miss a socket while other processes change the table.
        assert!((0..10).any(|_| connections() == 1));
        drop(client);
        assert_eq!((accepted.read(&mut [0]).unwrap(), connections()), (0, 0));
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
        assert!(is_flat(|step| (step.min(100), if step == 290 { 500 } else { 30 }, 0)));
        assert!(!is_flat(|step| (step / 10, 30, 0)));
        assert!(!is_flat(|step| (50, step / 10, 0)));
    }
}
