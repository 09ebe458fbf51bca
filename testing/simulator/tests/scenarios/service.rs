//! Random schedules of the profile `service`: multi-version commands, etcd leases, user changes and the fast path.

use simulator::trace::Counts;
use simulator::{Case, Profile, SimulatedEngine, run_case};

use crate::random_schedules::seeds_or;

fn the_service_profile_passes_all_seeds<P: SimulatedEngine>() {
    let (mut counts, mut runs) = (Counts::default(), 0);
    for seed in seeds_or(1..41) {
        let case = Case { profile: Profile::Service, ..Case::of_seed(seed) };
        let report = run_case::<P>(&case).unwrap_or_else(|failure| panic!("{failure}"));
        counts.add(&report.counts);
        runs += 1;
        assert!(!report.was_searched, "{case}: the order of the log is no witness");
    }
    let minimums = [
        (counts.mvcc_operations, 50 * runs, "multi-version operations"),
        (counts.mvcc_transactions, 20 * runs, "multi-version transactions"),
        (counts.mvcc_reads, 20 * runs, "multi-version gets"),
        (counts.historical_reads, 20 * runs, "historical reads"),
        (counts.historical_reads_compacted, 10 * runs, "historical reads rejected as compacted"),
        (counts.compactions, runs, "compactions"),
        (counts.leases_granted, 3 * runs, "granted leases"),
        (counts.leases_renewed, 3 * runs, "renewed leases"),
        (counts.leases_revoked, runs, "revoked leases"),
        (counts.leases_expired, 2 * runs, "expired leases"),
        (counts.keys_revoked, runs / 4, "keys deleted with a revoked lease"),
        (counts.keys_expired, runs, "keys deleted with an expired lease"),
        (counts.user_changes, 2 * runs, "changes of the users"),
        (counts.entries_outdated, 5 * runs, "entries authorised under outdated users"),
        (counts.fast_path_entries, 20 * runs, "entries on the fast path"),
        (counts.restarts, runs, "restarts"),
        (counts.snapshots_installed, runs / 4, "installed snapshots"),
    ];
    for (count, minimum, what) in minimums {
        assert!(count > minimum, "too few {what}: {count} in {runs} runs");
    }
}

mod long {
    use super::*;

    scenarios! {
        long { the_service_profile_passes_all_seeds }
    }
    scenarios!(@long switch simulator::Switching, the_service_profile_passes_all_seeds);
}
