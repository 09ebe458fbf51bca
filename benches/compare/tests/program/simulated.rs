//! Runs in virtual time, and the plans that must work in both modes.

use std::fs;

use serde_json::Value;

use crate::{Workspace, said};

/// Returns a toml block of the guide, by its first line.
fn plan_of_guide(name: &str) -> &'static str {
    let guide = include_str!("../../../../docs/plans.md");
    guide.split("```toml\n").find(|block| block.starts_with(name)).unwrap().split("```").next().unwrap()
}

/// Returns a figure of the first round.
fn figure(experiment: &Value, (subject, case): (&str, &str), name: &str) -> f64 {
    let points = experiment["rounds"][0].as_array().unwrap();
    let point = points.iter().find(|point| point["subject"] == subject && point["case"] == case);
    point.unwrap_or_else(|| panic!("{subject} has no point in {case}"))["figures"][name].as_f64().unwrap()
}

#[test]
fn the_same_seeds_give_the_same_figures_with_any_engine_and_all_are_called_simulated() {
    let workspace = Workspace::new(
        "subjects = ['raft', 'paxos', 'quepaxa', 'raft-rs', 'omni']\n\
         defaults = { event = { kill = 1 }, options.crash-hints = false, client = 2, rate_per_s = 100, window_ms = 4000 }",
    );
    let [first, second] = [(); 2].map(|()| {
        assert!(said(workspace.simulate(3).arg("--fresh").output().unwrap(), true).contains("15 points, 0 failed"));
        workspace.read("out/points.csv")
    });
    assert_eq!(first, second);
    assert!(first.lines().skip(1).all(|row| row.contains("simulated")), "{first}");
    let experiment = workspace.experiment();
    assert_ne!(experiment["rounds"][0], experiment["rounds"][1]);
    // Node 1 of the case is the leader, whichever node the engine has elected.
    for subject in ["raft", "paxos", "raft-rs", "omni"] {
        assert!((200e3..3e6).contains(&figure(&experiment, (subject, "default"), "pause_us")), "{subject}");
    }
    assert!(figure(&experiment, ("quepaxa", "default"), "pause_us") < 100e3);
    for plot in fs::read_dir(workspace.path("out/plots")).unwrap().map(|entry| entry.unwrap().path()) {
        assert!(fs::read_to_string(&plot).unwrap().contains("simulated"), "{}", plot.display());
    }
}

#[test]
fn the_command_of_the_report_asks_for_the_cost_model_unless_it_is_the_default() {
    let workspace = Workspace::new("subjects = ['raft']\ndefaults = { rate_per_s = 100, window_ms = 100 }");
    let default = include_str!("../../../model.toml");
    for (model, is_named) in [(default.to_owned(), false), (default.replace("record_ns = 0", "record_ns = 1"), true)] {
        fs::write(workspace.path("model.toml"), model).unwrap();
        said(workspace.simulate(1).args(["--fresh", "--model=model.toml"]).output().unwrap(), true);
        assert_eq!(workspace.read("out/summary.md").contains("--model FILE"), is_named);
    }
}

#[test]
fn every_engine_promotes_a_learner_removes_a_member_and_switches() {
    let workspace = Workspace::new(
        "subjects = ['raft', 'paxos', 'quepaxa']\n\
         cases = [{ name = 'promote', event = 'promote' }, { name = 'remove', event = { remove = 3 } },\n\
         { name = 'switch', event = 'switch' }]\n\
         defaults = { rate_per_s = 100, warmup_ms = 100, window_ms = 1000 }",
    );
    assert!(said(workspace.simulate(1).output().unwrap(), true).contains("9 points, 0 failed"));
    for point in workspace.experiment()["rounds"][0].as_array().unwrap() {
        assert!(point["figures"]["change_us"].as_f64().unwrap() < 500_000.0, "{point}");
    }
}

/// The latency of QuePaxa would not show its leader, because the near nodes hedge and commit without it.
#[test]
fn the_leadership_leaves_a_far_region_while_the_cluster_is_idle() {
    let workspace = Workspace::new(
        "subjects = ['raft', 'paxos']\n\
         cases = [{ name = 'at once' }, { name = 'later', idle_ms = 15000 }]\n\
         [defaults]\n\
         leader = 3\nleader_may_move = true\nrate_per_s = 20\nkeys = 1\nclients = 4\nwarmup_ms = 0\nwindow_ms = 1000\n\
         regions = [{ name = 'near', nodes = [1, 2], round_trips_ms = [0, 100] }, \
         { name = 'far', nodes = [3], round_trips_ms = [100, 0] }]",
    );
    said(workspace.simulate(1).output().unwrap(), true);
    for engine in ["raft", "paxos"] {
        let [at_once, later] = ["at once", "later"]
            .map(|case| figure(&workspace.experiment(), (engine, &format!("{case}, clients in near")), "put_p50_us"));
        assert!(at_once > 200e3 && later < 20e3, "{engine}: {at_once} and {later} µs");
    }
}

/// A network card carries 100 values per second, and each value must reach at least two other nodes.
const SLOW_CARDS: &str = "baseline_once = true\n\
     defaults = { nodes = 5, node_rate_bytes_per_s = 1_000_000, value_bytes = 10_000, clients = 20, spread = true, keys = 20, \
     warmup_ms = 1000, window_ms = 2000, leader_may_move = true }";

#[test]
fn slow_network_cards_limit_a_leader_but_mencius_uses_them_all() {
    let workspace = Workspace::new(&format!("subjects = ['raft', 'mencius']\n{SLOW_CARDS}"));
    said(workspace.simulate(1).output().unwrap(), true);
    let [raft, mencius] =
        ["raft", "mencius"].map(|it| figure(&workspace.experiment(), (it, "default"), "throughput_per_s"));
    assert!((15.0..35.0).contains(&raft) && (3.0 * raft..135.0).contains(&mencius), "{raft}, {mencius}");
}

#[test]
fn the_links_of_a_real_node_share_its_network_card() {
    let workspace = Workspace::new(&format!("subjects = ['raft']\n{SLOW_CARDS}"));
    said(workspace.compare().output().unwrap(), true);
    let throughput = figure(&workspace.experiment(), ("raft", "default"), "throughput_per_s");
    assert!(throughput > 0.0 && throughput <= 60.0, "{throughput}");
}

#[test]
fn what_a_simulation_cannot_run_is_refused_with_the_remedy() {
    for (plan, remedy) in [
        ("subjects = ['raft', 'etcd']", "is etcd, which cannot be simulated"),
        ("subjects = ['raft']\ndefaults = { mtu_bytes = 1500 }", "mtu_bytes has no meaning in a simulation"),
        ("subjects = ['raft']\ndefaults = { flags = ['--insecure'] }", "--insecure has no meaning in a simulation"),
        ("subjects = ['rat']", "raft"),
    ] {
        let said = said(Workspace::new(plan).simulate(1).output().unwrap(), false);
        assert!(said.lines().last().unwrap().contains(remedy), "{said}");
    }
}

#[test]
fn the_tutorial_finds_that_quepaxa_and_a_tuned_raft_pause_less_after_a_dead_host() {
    let tutorial = include_str!("../../../../docs/tutorials/compare.md");
    let plan = tutorial.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
    let workspace = Workspace::new(plan);
    assert!(said(workspace.simulate(1).output().unwrap(), true).contains("4 points, 0 failed"));
    assert!(workspace.read("out/summary.md").contains("--rounds 1"), "the report's command repeats this very run");
    for (subject, is_short) in [("raft", false), ("paxos", false), ("quepaxa", true), ("tuned raft", true)] {
        let pause_us = figure(&workspace.experiment(), (subject, "default"), "pause_us");
        assert_eq!(pause_us < 250e3, is_short, "{subject}: {pause_us} µs");
    }
}

#[test]
fn the_guide_finds_the_round_trips_of_each_region() {
    let workspace = Workspace::new(plan_of_guide("# regions.toml"));
    said(workspace.simulate(1).output().unwrap(), true);
    // The leader in Virginia commits with Ireland.
    for (subject, region, name, ms) in [
        ("raft", "Virginia", "put_p50_us", 70.0),
        ("paxos", "Tokyo", "put_p50_us", 220.0),
        ("quepaxa", "Ireland", "put_p50_us", 140.0),
        ("raft", "Tokyo", "get_p50_us", 220.0),
    ] {
        let us = figure(&workspace.experiment(), (subject, &format!("clients in {region}")), name);
        assert!((ms..ms * 1.25).contains(&(us / 1000.0)), "{subject} in {region}: {name} is {us}");
    }
}

#[test]
fn the_guide_finds_that_a_returning_node_disturbs_the_leader_only_without_pre_vote() {
    let workspace = Workspace::new(plan_of_guide("# pre-vote.toml"));
    said(workspace.simulate(1).output().unwrap(), true);
    for (subject, is_disturbed) in
        [("raft", false), ("paxos", false), ("raft, no pre-vote", true), ("paxos, no pre-vote", true)]
    {
        let leaders =
            figure(&workspace.experiment(), (subject, "a follower is partitioned and returns"), "new_leaders");
        assert_eq!(leaders > 0.0, is_disturbed, "{subject}");
    }
}

#[test]
fn a_leader_without_a_quorum_gives_way_sooner_with_check_quorum() {
    let workspace = Workspace::new(
        "subjects = ['raft', 'paxos']\n\
         cases = [{ name = 'on' }, { name = 'off', options = { check-quorum = false } }]\n\
         [defaults]\n\
         nodes = 5\n\
         client = 3\n\
         rate_per_s = 50\n\
         event = { partition = { keep = [[3, 1], [3, 2], [3, 4], [3, 5]] } }",
    );
    said(workspace.simulate(1).output().unwrap(), true);
    for subject in ["raft", "paxos"] {
        // Without check-quorum, the leader steps down only when its probes show that it blocks the others.
        let [on, off] = ["on", "off"].map(|case| figure(&workspace.experiment(), (subject, case), "pause_us"));
        assert!(on < 2e6 && off > 3e6, "{subject}: {on} and {off}");
    }
}

#[test]
fn a_uniform_jitter_and_the_time_to_a_new_leader_work_in_both_modes() {
    let plan = "subjects = ['raft']\nbaseline_once = true\n\
         [defaults]\n\
         links = [{ faults = { uniform_jitter_us = 40000 } }]\n\
         timeline = [{ at_ms = 1000, event = 'kill-leader' }, { at_ms = 1000, event = 'election' }]\n\
         options.crash-hints = false\nleader_may_move = true\nclients = 1\nwarmup_ms = 0\nwindow_ms = 5000";
    for is_simulated in [true, false] {
        let workspace = Workspace::new(plan);
        said(if is_simulated { workspace.simulate(1) } else { workspace.compare() }.output().unwrap(), true);
        let [put_us, election_us] =
            ["put_p50_us", "election_us"].map(|name| figure(&workspace.experiment(), ("raft", "default"), name));
        // The followers wait for an election timeout of at least 500 ms. Only a simulation has an upper bound.
        assert!(put_us > 20e3 && election_us > 300e3, "{put_us} and {election_us} µs");
        assert!(!is_simulated || (put_us < 60e3 && election_us < 3e6), "{put_us} and {election_us} µs");
    }
}

#[test]
fn regions_and_a_timeline_work_in_both_modes() {
    let plan = "subjects = ['raft']\n\
         baseline_once = true\n\
         [defaults]\n\
         leader = 1\n\
         flags = ['--election-timeout-ms=60000']\n\
         regions = [\n\
           { name = 'near', nodes = [1, 2], round_trips_ms = [0, 40] },\n\
           { name = 'far', nodes = [3], round_trips_ms = [40, 0] },\n\
         ]\n\
         timeline = [\n\
           { at_ms = 500, event = { partition = { keep = [[1, 2]] } } },\n\
           { at_ms = 1200, event = 'heal' },\n\
           { at_ms = 1400, event = { restart = { node = 2, after_ms = 100 } } },\n\
           { at_ms = 1600, event = { slow-disk = { node = 3, delay_us = 5000 } } },\n\
         ]\n\
         clients = 2\n\
         rate_per_s = 50\n\
         warmup_ms = 0\n\
         window_ms = 5000";
    for is_simulated in [true, false] {
        let workspace = Workspace::new(plan);
        said(if is_simulated { workspace.simulate(1) } else { workspace.compare() }.output().unwrap(), true);
        let experiment = workspace.experiment();
        let far = |name| figure(&experiment, ("raft", "clients in far"), name);
        assert!(far("p50_us") >= 40e3 && far("operations") > 0.0, "{experiment}");
        assert!(far("pause_us") >= 400e3 && far("unknown_operations") <= far("failed_operations"), "{experiment}");
        assert!(
            far("offered_per_s") + far("failed_operations") / 5.0 >= 49.0,
            "each region has the rate: {experiment}"
        );
        assert!(figure(&experiment, ("raft", "clients in near"), "operations") > 0.0, "{experiment}");
    }
}
