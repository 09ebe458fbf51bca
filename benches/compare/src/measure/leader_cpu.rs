//! Turns two readings of a node's process into its CPU time per operation, in total and by thread.

use std::collections::BTreeMap;

use compare::machine::ProcessUse;

use crate::figure::Figure;
use crate::results::{Point, ThreadsCpu};

/// The readings of a process before and after the window.
type Readings<'a> = (&'a ProcessUse, &'a ProcessUse);

/// Adds the leader's figures and threads to a point, and the threads of the busiest follower. A thread that has ended between
/// the readings counts only in the total.
pub(super) fn add<'a>(
    point: &mut Point,
    leader: Readings<'_>,
    followers: impl Iterator<Item = Readings<'a>>,
    operations: f64,
) {
    let cpu_s = |(before, after): Readings<'_>| after.cpu_s - before.cpu_s;
    let follower = followers.max_by(|one, other| cpu_s(*one).total_cmp(&cpu_s(*other)));
    point.follower_threads = follower.map(|it| threads(it, operations)).unwrap_or_default();
    point.leader_threads = threads(leader, operations);
    let busiest_us = point.leader_threads.values().map(|named| named.busiest_us).reduce(f64::max);
    point.figures.insert(Figure::LeaderCpuPerOperationUs, per_operation_us(cpu_s(leader), operations));
    point.figures.extend(busiest_us.map(|us| (Figure::BusiestThreadCpuPerOperationUs, us)));
}

fn threads((before, after): Readings<'_>, operations: f64) -> BTreeMap<String, ThreadsCpu> {
    let mut threads = BTreeMap::<_, ThreadsCpu>::new();
    for (id, thread) in &after.threads {
        let us =
            per_operation_us(thread.cpu_s - before.threads.get(id).map_or(0.0, |earlier| earlier.cpu_s), operations);
        if us > 0.0 {
            let named = threads.entry(thread.name.clone()).or_default();
            (named.total_us, named.busiest_us) = (named.total_us + us, named.busiest_us.max(us));
        }
    }
    threads
}

/// Nanoseconds are precise enough, and keep the results short.
fn per_operation_us(cpu_s: f64, operations: f64) -> f64 {
    (cpu_s * 1e9 / operations).round() / 1e3
}

#[cfg(test)]
mod tests {
    use compare::machine::ThreadUse;

    use super::*;

    fn process(cpu_s: f64, threads: &[(&str, f64)]) -> ProcessUse {
        let threads = threads.iter().map(|(name, cpu_s)| ThreadUse { name: (*name).to_owned(), cpu_s: *cpu_s });
        ProcessUse { cpu_s, threads: (1..).zip(threads).collect(), ..ProcessUse::default() }
    }

    #[test]
    fn the_busiest_thread_is_one_thread_and_not_the_sum_of_a_pool() {
        let before = process(11.0, &[("main", 1.0), ("idle", 9.0), ("native", 1.0)]);
        let after = process(21.0, &[("main", 5.0), ("idle", 9.0), ("native", 4.0), ("native", 2.0)]);
        let mut point = Point::default();
        let relay = process(12.0, &[("main", 2.0)]);
        add(&mut point, (&before, &after), [(&before, &relay), (&before, &before)].into_iter(), 1e6);
        assert_eq!(point.follower_threads["main"].total_us, 1.0);
        let figures = [(Figure::LeaderCpuPerOperationUs, 10.0), (Figure::BusiestThreadCpuPerOperationUs, 4.0)];
        assert_eq!(point.figures, figures.into());
        assert_eq!(point.leader_threads["native"], ThreadsCpu { total_us: 5.0, busiest_us: 3.0 });
        assert!(!point.leader_threads.contains_key("idle"));
    }
}
