//! Random schedules. Sixteen consecutive seeds cover every fault.

use std::ops::Range;

use service_simulator::schedule::{ENGINES, run};

fn pass(engine: &str, seeds: Range<u64>) {
    for seed in seeds {
        run(engine, seed, false).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn a_seed_repeats_every_step() {
    for (seed, engine) in (0..16).zip(ENGINES.into_iter().cycle()) {
        let first = run(engine, seed, false).unwrap_or_else(|failure| panic!("{failure}"));
        assert!(first.operations > 100, "seed {seed} with {engine}: {first:?}");
        assert_eq!(run(engine, seed, false), Ok(first), "seed {seed} with {engine}");
    }
}

#[test]
fn a_failure_names_the_command_that_replays_it() {
    let failure = run("none", 7, false).unwrap_err();
    assert!(failure.ends_with("cargo run --bin service-simulator -- --engine none --seeds 7 --trace"), "{failure}");
}

#[test]
fn clients_get_past_a_balancer_that_still_chooses_a_paused_node() {
    for engine in ENGINES {
        pass(engine, 1026..1027);
        pass(engine, 1058..1059);
    }
}

#[test]
fn clients_behind_a_balancer_leave_a_partitioned_node() {
    pass("raft", 10596..10597);
    pass("raft", 10388..10389);
}

#[test]
fn retries_do_not_return_to_a_node_whose_disk_hangs() {
    pass("paxos", 32085..32086);
}

#[test]
fn idle_clients_follow_members_that_all_move_within_seconds() {
    pass("quepaxa", 52409..52410);
}

#[test]
fn an_http_watch_behind_a_balancer_gets_past_a_paused_node_and_a_vanished_host() {
    pass("raft", 54066..54067);
    pass("quepaxa", 53121..53122);
}

#[test]
fn requests_do_not_wait_at_a_former_leader_whose_disk_hangs() {
    pass("raft", 81557..81558);
}

mod long {
    #[test]
    #[ignore = "long"]
    fn a_queue_at_overloaded_disks_does_not_count_as_the_base_delay() {
        for (engine, seed) in [("raft", 80334), ("quepaxa", 80654), ("quepaxa", 80782), ("raft", 81246)] {
            super::pass(engine, seed..seed + 1);
        }
    }

    #[test]
    #[ignore = "long"]
    fn no_client_starves_at_a_node_with_a_small_window_or_a_congested_link() {
        for (engine, seed) in [("raft", 6174), ("paxos", 6126), ("quepaxa", 5005)] {
            super::pass(engine, seed..seed + 1);
        }
    }

    #[test]
    #[ignore = "long"]
    fn raft_passes() {
        super::pass("raft", 16..64);
    }

    #[test]
    #[ignore = "long"]
    fn paxos_passes() {
        super::pass("paxos", 16..64);
    }

    #[test]
    #[ignore = "long"]
    fn quepaxa_passes() {
        super::pass("quepaxa", 16..64);
    }
}
