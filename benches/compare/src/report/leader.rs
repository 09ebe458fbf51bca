//! The table of the leader's CPU time, with the throughput that this time allows on a node with more cores.
//!
//! A thread has one second of CPU time per second. So the ceiling is set by the longest of three times per operation:
//! the leader's time divided by the cores, a pool's time divided by its threads, and the time of any other thread.
//! The same holds for the busiest follower, which may be the limit if followers propose or relay.

use std::collections::BTreeMap;

use compare::units::Unit;

use super::document::{Document, Text};
use super::tables::Runs;
use super::words;
use crate::figure::Figure;
use crate::plan::{Case, Subject};
use crate::results::{Experiment, Point, ThreadsCpu};

const CORES: [u32; 2] = [8, 32];
/// The names of the thread pools that serve clients, each with the cores for which a node starts one such thread.
const POOLS: [(&str, u32); 3] = [("native", 2), ("etcd", 2), ("http", 1)];
/// A thread is listed if it has at least this share of the leader's CPU time.
const LISTED_SHARE_MIN: f64 = 0.01;
const EXPLANATION: &str = "Times are CPU time per operation. A ceiling is a calculation, not a measurement: it is the \
    throughput at which the named thread, the named pool of client threads, or all cores would be fully busy. It assumes \
    that an operation costs the same on a larger node, and that the disk and the network keep up.";

type Threads<'a> = BTreeMap<&'a str, ThreadsCpu>;

/// Writes the table, unless no point has the leader's figures.
pub(super) fn write(runs: &Runs<'_>, document: &mut Document) {
    let (plan, mut rows) = (&runs[0].1.plan, Vec::new());
    for case in &plan.cases {
        for (prefix, run) in runs {
            rows.extend(plan.subjects.iter().filter_map(|subject| row(prefix, run, case, subject)));
        }
    }
    if rows.is_empty() {
        return;
    }
    let [few, many] = CORES.map(|cores| format!("ceiling with {cores} cores"));
    document.details("The leader's CPU time, and the ceiling of a node", true, |document| {
        document.paragraph(Text::new(EXPLANATION));
        document.table(&["case and subject", "leader", "busiest thread", &few, &many], rows);
    });
}

fn row(prefix: &str, run: &Experiment, case: &Case, subject: &Subject) -> Option<Vec<Text>> {
    let of = (subject.name.as_str(), case.name.as_str());
    let (leader_us, threads) =
        (run.summary(Figure::LeaderCpuPerOperationUs, of)?.center()?, mean_threads(run, of, |it| &it.leader_threads));
    let (busiest, busiest_us) = busiest_thread(run, of)?;
    let mut listed = Vec::from_iter(threads.iter().filter(|(_, cpu)| cpu.total_us >= LISTED_SHARE_MIN * leader_us));
    listed.sort_by(|one, other| other.1.total_us.total_cmp(&one.1.total_us));
    let listed = Vec::from_iter(listed.iter().map(|(name, cpu)| format!("{name} {}", Unit::Time.show(cpu.total_us))));
    let mut row = vec![
        Text::new(&format!("{prefix}{}: {}", case.name, subject.name)).note(&words::load(run, of)),
        Text::new(&Unit::Time.show(leader_us)).note(&listed.join(", ")),
        Text::new(&Unit::Time.show(busiest_us)).note(busiest),
    ];
    let follower = mean_threads(run, of, |it| &it.follower_threads);
    row.extend(CORES.map(|cores| match with_follower(ceiling(leader_us, &threads, cores), &follower, cores) {
        // Go moves goroutines between threads, and ZooKeeper has pools, so their threads do not show the serial work.
        _ if !subject.is_engine() => Text::new("–"),
        (limit, us) => Text::new(&Unit::Rate.show(1e6 / us)).note(&limit),
    }));
    Some(row)
}

/// Returns the name of the leader's busiest thread, and its mean CPU time per operation.
pub(super) fn busiest_thread<'a>(run: &'a Experiment, of: (&'a str, &'a str)) -> Option<(&'a str, f64)> {
    let threads = mean_threads(run, of, |it| &it.leader_threads).into_iter().map(|(name, cpu)| (name, cpu.busiest_us));
    threads.max_by(|one, other| one.1.total_cmp(&other.1))
}

/// Returns the arithmetic means over the rounds, because a background thread may be idle in some rounds.
fn mean_threads<'a>(
    run: &'a Experiment,
    of: (&'a str, &'a str),
    node: fn(&Point) -> &BTreeMap<String, ThreadsCpu>,
) -> Threads<'a> {
    let mut threads = Threads::new();
    for (name, cpu) in run.points_of(of).flat_map(node) {
        let sum = threads.entry(name).or_default();
        (sum.total_us, sum.busiest_us) = (sum.total_us + cpu.total_us, sum.busiest_us + cpu.busiest_us);
    }
    let rounds = run.points_of(of).count() as f64;
    for sum in threads.values_mut() {
        (sum.total_us, sum.busiest_us) = (sum.total_us / rounds, sum.busiest_us / rounds);
    }
    threads
}

/// Returns the [ceiling] of the leader, or that of the follower if it is lower.
fn with_follower(leader: (String, f64), follower: &Threads<'_>, cores: u32) -> (String, f64) {
    let (limit, us) = ceiling(follower.values().map(|cpu| cpu.total_us).sum(), follower, cores);
    if us > leader.1 { (format!("{limit} of a follower"), us) } else { leader }
}

/// Returns what limits a node with these cores, and the time between two operations at that limit.
fn ceiling(leader_us: f64, threads: &Threads<'_>, cores: u32) -> (String, f64) {
    let limits = threads.iter().map(|(name, cpu)| match POOLS.iter().find(|(pool, _)| pool == name) {
        Some((_, cores_per_thread)) => {
            let count = cores / cores_per_thread;
            (format!("{count} {name} threads"), cpu.total_us / f64::from(count))
        }
        None => ((*name).to_owned(), cpu.busiest_us),
    });
    let all_cores = ("all cores".to_owned(), leader_us / f64::from(cores));
    limits.fold(all_cores, |longest, limit| if limit.1 > longest.1 { limit } else { longest })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_sets_the_ceiling_if_it_is_busier_than_the_leader() {
        let follower = Threads::from([("main", ThreadsCpu { total_us: 3.0, busiest_us: 3.0 })]);
        let limits = [2.0, 4.0].map(|leader_us| with_follower(("main".to_owned(), leader_us), &follower, 8).0);
        assert_eq!(limits, ["main of a follower", "main"]);
    }
}
