//! Random schedules for each engine. `make sim` runs more seeds, and `QUORATE_SEEDS=A..B` selects others here.

use std::ops::Range;
use std::thread;

use clap::ValueEnum;
use consensus_api::ReadMode;
use engine_multipaxos::MultiPaxos;
use engine_quepaxa::QuePaxa;
use engine_raft::Raft;
use simulator::faults::plan::{FaultKind, FaultPlan};
use simulator::schedule::{AvailabilityCounts, Knobs, Regional, replay};
use simulator::trace::Counts;
use simulator::{Case, Family, Profile, Report, SimulatedEngine, Switching, run_case};

/// Returns the seeds that `QUORATE_SEEDS` selects, or else the default.
pub(crate) fn seeds_or(default: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("QUORATE_SEEDS") else { return default };
    let (first, end) = text.split_once("..").expect("QUORATE_SEEDS is FIRST..END");
    first.parse().expect("a number")..end.parse().expect("a number")
}

/// Returns the profiles that a bare seed can select. The remaining profile has its own tests, in `service.rs`.
fn rotating_profiles() -> impl Iterator<Item = &'static Profile> {
    Profile::value_variants().iter().filter(|profile| **profile != Profile::Service)
}

/// Runs the seeds from 1 to `last` in two threads.
fn run_all<P: SimulatedEngine>(last: u64) -> Vec<Report> {
    let run = |seed| run_case::<P>(&Case::of_seed(seed));
    let work =
        |half: u64| move || seeds_or(1..last + 1).filter(|seed| seed / 8 % 2 == half).map(run).collect::<Vec<_>>();
    let halves = [thread::spawn(work(0)), thread::spawn(work(1))];
    let outcomes = halves.into_iter().flat_map(|half| half.join().expect("a run ends in a report or a failure"));
    let (reports, failures): (Vec<_>, Vec<_>) = outcomes.partition(Result::is_ok);
    if let Some(Err(failure)) = failures.first() {
        panic!("{failure}\n{} of {} seeds failed", failures.len(), failures.len() + reports.len());
    }
    reports.into_iter().flatten().collect()
}

/// Runs seeds with an option for clusters across regions, and returns the events of all runs.
pub(crate) fn run_with<P: SimulatedEngine>(option: Regional, seeds: Range<u64>) -> Counts {
    let mut counts = Counts::default();
    for seed in seeds_or(seeds) {
        let report = run_case::<P>(&Case { with: Some(option), ..Case::of_seed(seed) });
        counts.add(&report.unwrap_or_else(|failure| panic!("{failure}")).counts);
    }
    counts
}

/// The leader trims its log 35 ms after the follower has restarted.
#[test]
fn the_time_limit_allows_for_a_snapshot_that_becomes_necessary_after_the_restart() {
    run_case::<Raft>(&Case::of_seed(1564)).unwrap_or_else(|failure| panic!("{failure}"));
}

/// Five of seven nodes crash while hundreds of their writes wait at a leader that commits one at a time.
#[test]
fn the_time_limit_allows_for_the_writes_of_crashed_nodes() {
    run_case::<MultiPaxos>(&Case::of_seed(1789)).unwrap_or_else(|failure| panic!("{failure}"));
}

fn check_all_seeds<P: SimulatedEngine>() {
    let reports = run_all::<P>(500);
    let runs = reports.len() as u64;
    let mut counts = Counts::default();
    reports.iter().for_each(|report| counts.add(&report.counts));
    println!("{runs} runs: {counts:?}");
    // Some kinds of events are too rare for every run, but must occur in all runs together.
    for kind in FaultKind::value_variants().iter().copied() {
        assert!(counts.of(kind) > 0, "no run had a {kind}");
    }
    let total = |count: fn(&Report) -> u64| reports.iter().map(count).sum::<u64>();
    let enough = [
        (counts.lossy_crashes, runs / 2, "crashes that lose a write"),
        (counts.tails_truncated, runs / 20, "truncated logs"),
        (counts.disk_failures, runs / 4, "disk failures"),
        (counts.starts_failed, runs / 100, "failed starts on a faulty disk"),
        (counts.unconnected_drops, runs / 10, "messages rejected between unconnected nodes"),
        (counts.overflows, 0, "full links"),
        (counts.entries_read, runs, "log reads"),
        (counts.trims, 10 * runs, "trimmed logs"),
        (counts.entries_trimmed, 200 * runs, "trimmed entries"),
        (counts.snapshots_taken, 10 * runs, "snapshots"),
        (counts.snapshots_without_space, runs / 5, "snapshots without space"),
        (counts.transfers, runs / 4, "snapshot transfers"),
        (counts.snapshots_installed, runs / 4, "installed snapshots"),
        (counts.chunks_corrupted, runs / 50, "corrupted chunks"),
        (counts.lease_reads, 5 * runs, "lease reads"),
        (counts.log_reads, 5 * runs, "reads through the log"),
        (counts.sessions_opened, runs, "opened sessions"),
        (counts.sessions_expired, runs / 2, "expired sessions"),
        (counts.duplicates, 5 * runs, "duplicate requests"),
        (counts.forgotten, 0, "forgotten requests"),
        (counts.members_changed, 3 * runs, "membership changes"),
        (counts.learners_promoted, runs, "promoted learners"),
        (counts.changes_interrupted, runs / 5, "crashes during membership changes"),
        (counts.changes_outdated, runs / 2, "outdated membership changes"),
        (counts.transfers_done, runs, "leader transfers"),
        (counts.transfers_failed, runs / 10, "failed leader transfers"),
        (counts.ticks, 2 * runs, "ticks"),
        (counts.changes_watched, 100 * runs, "changes delivered to watches"),
        (counts.watches_compacted, runs / 10, "watches rejected as compacted"),
        (total(|report| report.operations.done), 200 * runs, "completed operations"),
        (total(|report| report.operations.unknown), 5 * runs, "unknown operations"),
    ];
    if P::FAMILY == Family::Raft {
        assert!(
            counts.members_joint > runs / 5,
            "too few joint configurations: {} in {runs} runs",
            counts.members_joint
        );
    }
    let by_quorums = (counts.quorum_reads, 5 * runs, "quorum reads");
    let by_quorums = P::ENGINES.first().reads.contains(&ReadMode::Quorum).then_some(by_quorums);
    for (count, least, what) in enough.into_iter().chain(by_quorums) {
        assert!(count > least, "too few {what}: {count} in {runs} runs");
    }
    check_availability_is_in_force(&reports);
    assert_eq!(total(|report| u64::from(report.was_searched)), 0, "the order of the log is no witness");
}

fn check_quepaxa_seeds(seeds: &[u64]) {
    for seed in seeds {
        run_case::<QuePaxa>(&Case::of_seed(*seed)).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn a_false_crash_hint_starts_no_storm_of_heartbeats() {
    check_quepaxa_seeds(&[100_075]);
}

#[test]
fn copies_of_decided_commands_do_not_stop_the_log_time() {
    check_quepaxa_seeds(&[401_255]);
}

#[test]
fn a_node_that_only_hears_the_leader_writes_through_a_peer() {
    check_quepaxa_seeds(&[403_515]);
}

#[test]
fn a_hedged_command_that_loses_its_slot_keeps_its_place_in_the_queue() {
    check_quepaxa_seeds(&[408_850]);
}

#[test]
fn index_reads_that_are_served_as_quorum_reads_do_not_starve_those() {
    check_quepaxa_seeds(&[407_911]);
}

fn check_raft_and_paxos_seeds(seeds: &[u64]) {
    for case in seeds.iter().copied().map(Case::of_seed) {
        run_case::<Raft>(&case).and(run_case::<MultiPaxos>(&case)).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn new_commands_do_not_starve_a_command_that_was_sent_to_two_leaders() {
    check_raft_and_paxos_seeds(&[102_131, 102_946]);
}

/// With 15 % and 30 % loss, several queries for the same lost entries are lost in a row.
#[test]
fn lost_queries_do_not_stop_replication_or_catch_up() {
    check_raft_and_paxos_seeds(&[200_281, 407_283]);
}

#[test]
fn lost_entries_cross_a_slow_link_only_once_more() {
    check_raft_and_paxos_seeds(&[401_576, 403_940]);
}

#[test]
fn replies_to_earlier_queries_do_not_repeat_a_probe() {
    check_raft_and_paxos_seeds(&[404_102]);
}

#[test]
fn a_lagging_node_catches_up_only_once_for_a_quorum_read() {
    check_raft_and_paxos_seeds(&[401_634, 405_866]);
}

#[test]
fn a_session_does_not_expire_while_its_renewal_waits_for_a_slot() {
    check_raft_and_paxos_seeds(&[402_658, 403_914]);
}

/// With one entry in flight and no cache, a slow link was idle during each read from the log.
#[test]
fn a_slow_link_does_not_wait_for_the_leaders_disk() {
    check_raft_and_paxos_seeds(&[406_748]);
}

/// The availability check says nothing about a time without a working quorum.
fn check_availability_is_in_force(reports: &[Report]) {
    let mut all = AvailabilityCounts::default();
    for profile in rotating_profiles() {
        let mut counts = AvailabilityCounts::default();
        reports.iter().filter(|it| it.case.profile == *profile).for_each(|it| counts.add(&it.availability));
        println!("{profile}: {counts:?}");
        assert!(counts.in_force * 4 > counts.checks, "{profile}: {counts:?}");
        // The faults of the disk profile leave a working quorum in about a sixth of the checks.
        assert!(counts.in_force_during_faults * 10 >= counts.checks_during_faults, "{profile}: {counts:?}");
        all.add(&counts);
    }
    assert!(all.without_election_quorum > 0 && all.frozen > 0 && all.latency_windows > 0, "{all:?}");
}

/// A follower hedges while the leader's 1 MiB is on a link of 10 Mbit/s. Sending the value again in each step of the slow
/// path would stop all writes for more than 20 election timeouts.
#[test]
fn quepaxa_serves_while_a_large_value_takes_the_slow_path_on_slow_links() {
    for seed in [610_040, 611_416, 612_632, 614_424] {
        let case = Case { seed, profile: Profile::Failover, nodes: Some(3), unguarded: false, with: None };
        run_case::<QuePaxa>(&case).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

/// The only quorum includes a node that waits for a slow snapshot, and that has no memory for another register. The
/// cluster must serve again after the snapshot.
#[test]
fn quepaxa_recovers_after_a_lagging_recorder_has_run_out_of_memory() {
    check_quepaxa_seeds(&[611_417]);
}

/// Hedges win although the leader is not slow. In the first two seeds, faults have delayed a few batches of commands. In
/// the third, the hedging delay is far below the round trip.
#[test]
fn quepaxa_keeps_its_leader_after_the_repair() {
    check_quepaxa_seeds(&[666_716, 669_955, 679_390]);
}

/// A former leader catches up after seven seconds, and only then forwards the 2 MiB of a burst over links of 10 Mbit/s.
#[test]
fn quepaxa_serves_after_a_lagging_node_has_forwarded_large_values() {
    check_quepaxa_seeds(&[684_952]);
}

/// A voter with an old membership fetches from a node that sends, but receives nothing.
#[test]
fn quepaxa_catches_up_from_a_member_that_it_does_not_know_yet() {
    check_quepaxa_seeds(&[693_142]);
}

/// After many restarts, two nodes without a leader have more undecided slots than their recorders have memory for.
#[test]
fn quepaxa_decides_a_backlog_that_exceeds_the_memory_of_its_recorders() {
    check_quepaxa_seeds(&[656_617]);
}

/// A leader with a hung disk has no memory for the slot in which it has proposed its successor, and which a hedge has won.
#[test]
fn quepaxa_replaces_a_leader_whose_hung_disk_keeps_it_from_catching_up() {
    check_quepaxa_seeds(&[643_778]);
}

/// The change is decided after the repair has stopped its new learner, which was no member yet.
#[test]
fn a_learner_that_is_added_after_the_repair_is_started_and_catches_up() {
    check_quepaxa_seeds(&[623_692]);
}

/// A damaged record is trimmed before its node reads it. That node counts as lost, so no other disk may be lost.
#[test]
fn a_required_old_copy_hits_the_node_whose_damage_had_no_effect() {
    check_quepaxa_seeds(&[634_249]);
}

/// In the first seed, the node whose sync is to fail writes nothing until the repair. In the second, the fault is
/// attempted several times, on different nodes.
#[test]
fn a_required_fault_that_needs_a_working_quorum_occurs_after_the_repair() {
    check_quepaxa_seeds(&[624_273, 627_897]);
}

/// Runs a seed of every profile twice, and compares all events.
fn replays<P: SimulatedEngine>() {
    for (seed, profile) in (1..).zip(Profile::value_variants().iter().copied()) {
        let case = Case { seed, profile, nodes: Some(3), unguarded: false, with: None };
        let [first, second] = [replay::<P>(&case), replay::<P>(&case)];
        assert_eq!(first.0.map_err(|failure| failure.what), second.0.map_err(|failure| failure.what));
        assert!(first.1.len() > 1000, "{case}: only {} lines", first.1.len());
        assert!(first.1 == second.1, "{case}: the second run differs");
    }
}

#[test]
fn a_seed_gives_the_same_run_under_raft() {
    replays::<Raft>();
}

#[test]
fn a_seed_gives_the_same_run_under_multi_paxos() {
    replays::<MultiPaxos>();
}

#[test]
fn a_seed_gives_the_same_run_under_quepaxa() {
    replays::<QuePaxa>();
}

#[test]
fn both_engines_get_the_same_faults() {
    for seed in 1..9 {
        let case = Case::of_seed(seed);
        let (raft, paxos) = (run_case::<Raft>(&case).unwrap(), run_case::<MultiPaxos>(&case).unwrap());
        let planned = FaultPlan::draw(seed, case.profile, Knobs::draw(&case).nodes).faults;
        for kind in FaultKind::value_variants().iter().copied() {
            let most = planned.iter().filter(|planned| planned.fault.kind() == kind).count() as u64;
            assert!(raft.counts.of(kind) <= most, "{case}: {kind} under Raft");
            assert!(paxos.counts.of(kind) <= most, "{case}: {kind} under Multi-Paxos");
        }
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "make test-long runs it"]
    fn raft_passes_all_seeds() {
        check_all_seeds::<Raft>();
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn multi_paxos_passes_all_seeds() {
        check_all_seeds::<MultiPaxos>();
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn quepaxa_passes_all_seeds() {
        let reports = run_all::<QuePaxa>(160);
        let runs = reports.len() as u64;
        let mut counts = Counts::default();
        reports.iter().for_each(|report| counts.add(&report.counts));
        println!("{runs} runs: {counts:?}");
        let enough = [
            (counts.hedges_won, runs, "slots that did not decide a leader's value"),
            (counts.hedged_copies, runs, "skipped copies of commands"),
            (counts.lossy_crashes, runs / 4, "crashes that lose a write"),
            (counts.snapshots_installed, runs / 8, "installed snapshots"),
            (counts.members_changed, runs, "membership changes"),
            (counts.transfers_done, runs / 2, "leader transfers"),
            (counts.quorum_reads, runs, "quorum reads"),
            (counts.sessions_expired, runs / 4, "expired sessions"),
            (reports.iter().map(|report| report.operations.done).sum(), 200 * runs, "completed operations"),
        ];
        for (count, least, what) in enough {
            assert!(count > least, "too few {what}: {count} in {runs} runs");
        }
        assert!(reports.iter().all(|report| !report.was_searched), "the order of the log is no witness");
    }

    #[test]
    #[ignore = "make test-long runs it"]
    fn switches_of_the_engine_pass_all_seeds() {
        let reports = run_all::<Switching>(500);
        for profile in rotating_profiles() {
            let runs = reports.iter().filter(|report| report.case.profile == *profile);
            // Not every run: a switch is rejected while the members change, which in some runs is all the time.
            let (with, without): (Vec<_>, Vec<_>) = runs.partition(|report| report.counts.stop_signs > 0);
            assert!(
                with.len() > without.len(),
                "{profile}: {} runs with a switch, {} without",
                with.len(),
                without.len()
            );
        }
    }
}
