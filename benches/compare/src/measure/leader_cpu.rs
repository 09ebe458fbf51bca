//! Turns two readings of the leader's process into its CPU time per operation, in total and by thread.

use compare::machine::ProcessUse;

use crate::figure::Figure;
use crate::results::Point;

/// Adds the leader's figures and threads to a point. A thread that has ended between the readings counts only in the
/// total.
pub(super) fn add(point: &mut Point, before: &ProcessUse, after: &ProcessUse, operations: f64) {
    // Nanoseconds are precise enough, and keep the results short.
    let per_operation_us = |cpu_s: f64| (cpu_s * 1e9 / operations).round() / 1e3;
    for (id, thread) in &after.threads {
        let us = per_operation_us(thread.cpu_s - before.threads.get(id).map_or(0.0, |earlier| earlier.cpu_s));
        if us > 0.0 {
            let named = point.leader_threads.entry(thread.name.clone()).or_default();
            (named.total_us, named.busiest_us) = (named.total_us + us, named.busiest_us.max(us));
        }
    }
    let busiest_us = point.leader_threads.values().map(|named| named.busiest_us).reduce(f64::max);
    point.figures.insert(Figure::LeaderCpuPerOperationUs, per_operation_us(after.cpu_s - before.cpu_s));
    point.figures.extend(busiest_us.map(|us| (Figure::BusiestThreadCpuPerOperationUs, us)));
}

#[cfg(test)]
mod tests {
    use compare::machine::ThreadUse;

    use super::*;
    use crate::results::ThreadsCpu;

    fn process(cpu_s: f64, threads: &[(&str, f64)]) -> ProcessUse {
        let threads = threads.iter().map(|(name, cpu_s)| ThreadUse { name: (*name).to_owned(), cpu_s: *cpu_s });
        ProcessUse { cpu_s, threads: (1..).zip(threads).collect(), ..ProcessUse::default() }
    }

    #[test]
    fn the_busiest_thread_is_one_thread_and_not_the_sum_of_a_pool() {
        let before = process(11.0, &[("main", 1.0), ("idle", 9.0), ("native", 1.0)]);
        let after = process(21.0, &[("main", 5.0), ("idle", 9.0), ("native", 4.0), ("native", 2.0)]);
        let mut point = Point::default();
        add(&mut point, &before, &after, 1e6);
        let figures = [(Figure::LeaderCpuPerOperationUs, 10.0), (Figure::BusiestThreadCpuPerOperationUs, 4.0)];
        assert_eq!(point.figures, figures.into());
        assert_eq!(point.leader_threads["native"], ThreadsCpu { total_us: 5.0, busiest_us: 3.0 });
        assert!(!point.leader_threads.contains_key("idle"));
    }
}
