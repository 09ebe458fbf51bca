//! Runs on this machine: each kind of measurement, failed points, and interruptions.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::{ENDLESS_PLAN, Workspace, program, said, wait_until};

#[test]
fn each_kind_of_case_has_its_figures_and_a_second_run_resumes() {
    let workspace = Workspace::new(include_str!("every-kind.toml"));
    let first = said(workspace.compare().output().unwrap(), true);
    assert!(first.contains("round 1 of 1") && first.contains("12 points, 0 failed"), "{first}");
    for point in workspace.experiment()["rounds"][0].as_array().unwrap() {
        let figure = |name: &str| point["figures"][name].as_f64().unwrap();
        let holds = match point["case"].as_str().unwrap() {
            // With `chosen-by-promises` off, each remaining node that holds the tail writes it again.
            "tail" => figure("rewritten_entries") == 300.0,
            "missed tail" => figure("rewritten_entries") == 150.0 && figure("moved_bytes") > 150.0 * 256.0,
            "no election" => figure("unrecovered") == 1.0 && point["timeline"].as_array().unwrap().len() == 15,
            "memory" => figure("operations") > 0.0 && figure("get_p50_us") > 0.0,
            "closed loop" => {
                let of_thread = |name: &str| point["leader_threads"][name]["busiest_us"].as_f64().unwrap();
                figure("syncs_per_operation") > 0.0
                    && figure("memory_bytes") > 0.0
                    && figure("connections") == 8.0
                    && figure("leader_cpu_per_operation_us") < figure("cpu_per_operation_us")
                    && figure("busiest_thread_cpu_per_operation_us") >= of_thread("main").max(of_thread("writer"))
                    && point["figures"]["disk_bytes_per_byte_put"].is_number()
            }
            _ => figure("operations") <= 75.0 && figure("put_p50_us") > 0.0,
        };
        assert!(holds, "{point}");
    }
    assert_eq!(workspace.read("out/points.csv").lines().count(), 13);
    assert!(workspace.read("out/histograms/plan/round-1.csv").contains("\npaxos again,memory,rmw,"));
    assert!(workspace.read("out/index.html").contains("did not recover") && workspace.is_clean("out"));
    assert!(!said(workspace.compare().output().unwrap(), true).contains("round 1"), "a round is measured once");
}

#[test]
fn the_plan_of_make_switch_switches_from_every_engine_and_prints_its_figures() {
    // A light load and a longer window leave a busy machine enough time for the switch.
    let plan = include_str!("../../../experiments/10-switch.toml");
    let plan = plan.replace("clients = 64", "clients = 2").replace("window_ms = 1500", "window_ms = 6000");
    let workspace = Workspace::new(&format!("concurrent = true\n{plan}"));
    let said = said(workspace.compare().args(["--case", "switch"]).output().unwrap(), true);
    assert!(said.contains("3 points, 0 failed") && said.contains(", throughput "), "{said}");
    for point in workspace.experiment()["rounds"][0].as_array().unwrap() {
        // A switch that does not complete counts with the 5.5 s that remain of the window.
        assert!(point["figures"]["change_us"].as_f64().unwrap() < 5_500_000.0, "{point}");
    }
}

#[test]
fn links_are_delayed_during_the_window_and_a_case_can_leave_out_a_subject() {
    let workspace = Workspace::new(
        "subjects = ['raft', 'quepaxa']\n\
         baseline_once = true\n\
         concurrent = true\n\
         cases = [\n\
           { name = 'delay', event = { delay = { nodes = [1], delay_us = 20000 } }, without = ['quepaxa'] },\n\
           { name = 'minority', event = { slow-minority = { delay_us = 20000, every_ms = 300 } } },\n\
         ]\n\
         [defaults]\n\
         leader = 1\n\
         leader_may_move = true\n\
         flags = ['--election-timeout-ms=60000']\n\
         links = [{ faults = { delay_us = 0 } }]\n\
         protocol = 'http'\n\
         client = 2\n\
         rate_per_s = 50\n\
         warmup_ms = 0\n\
         window_ms = 1500",
    );
    let said = said(workspace.compare().output().unwrap(), true);
    assert!(said.contains("3 points, 0 failed"), "{said}");
    for point in workspace.experiment()["rounds"][0].as_array().unwrap() {
        assert!(point["figures"]["unrecovered"].is_null(), "{point}");
        // A put at a follower of Raft crosses the leader's links four times.
        assert!(point["subject"] != "raft" || point["figures"]["max_us"].as_f64().unwrap() >= 80_000.0, "{point}");
    }
}

#[test]
fn every_kind_of_range_is_measured_and_pages_come_in_whole_passes() {
    let workspace = Workspace::new(
        "subjects = ['raft']\n\
         concurrent = true\n\
         sweep = { ranges = ['pages', 'older-pages', 'first', 'all'] }\n\
         defaults = { nodes = 1, leader = 1, protocol = 'etcd', keys = 1100, warmup_ms = 0, window_ms = 100 }",
    );
    let said = said(workspace.compare().output().unwrap(), true);
    assert!(said.contains("8 points, 0 failed"), "{said}");
    for point in workspace.experiment()["rounds"][0].as_array().unwrap() {
        let operations = point["figures"]["operations"].as_f64().unwrap() as u64;
        assert!(operations.is_multiple_of(3) || !point["case"].as_str().unwrap().ends_with("pages"), "{point}");
        assert!(point["figures"]["cpu_per_operation_us"].is_number(), "{point}");
    }
}

#[test]
fn every_kind_of_work_for_the_storage_has_its_figure() {
    let workspace = Workspace::new(
        "subjects = ['raft']\n\
         baseline_once = true\n\
         cases = [\n\
           { name = 'cpu_per_operation_us', storage = 'resume-watches' },\n\
           { name = 'backup_share', storage = 'backup' },\n\
           { name = 'max_us', storage = 'defragment' },\n\
         ]\n\
         [defaults]\n\
         nodes = 1\nleader = 1\nprotocol = 'etcd'\nkeys = 1100\nkey_bytes = 100\nrandom_order = true\n\
         warmup_ms = 0\nwindow_ms = 1",
    );
    let said = said(workspace.compare().output().unwrap(), true);
    assert!(said.contains("3 points, 0 failed"), "{said}");
    for point in workspace.experiment()["rounds"][0].as_array().unwrap() {
        assert!(point["figures"][point["case"].as_str().unwrap()].is_number(), "{point}");
    }
}

/// Measures the cases of the project's plan of features once each, on tiny inputs.
fn measure_every_feature(subject: &str) {
    let plan = include_str!("../../../experiments/23-etcd-features.toml");
    let cases = plan.lines().filter_map(|line| {
        let (before, after) = line.split_once(", size = ")?;
        let after = after.trim_start_matches(|digit: char| digit.is_ascii_digit()).replace(", window_ms = 1000", "");
        Some(format!("{before}, size = 2{after}"))
    });
    let cases = Vec::from_iter(cases);
    let workspace = Workspace::new(&format!(
        "subjects = [{subject}]\nbaseline_once = true\ncases = [\n{}\n]\n\
         defaults = {{ protocol = 'etcd', leader_may_move = true, timeout_ms = 60000, warmup_ms = 0, window_ms = 1 }}",
        cases.join("\n")
    ));
    let said = said(workspace.compare().output().unwrap(), true);
    assert!(cases.len() > 60 && said.contains(&format!("{} points, 0 failed", cases.len())), "{said}");
    for point in workspace.experiment()["rounds"][0].as_array().unwrap() {
        assert!(point["figures"]["mean_us"].as_f64().is_some_and(|us| us > 0.0), "{point}");
    }
}

#[test]
fn every_feature_is_timed_through_each_of_its_interfaces() {
    measure_every_feature("'quepaxa'");
}

#[test]
fn the_keys_that_precede_a_backlog_do_not_count_as_catching_up() {
    let workspace = Workspace::new(
        "subjects = ['raft']\n\
         concurrent = true\n\
         [defaults]\n\
         leader = 1\n\
         flags = ['--election-timeout-ms=60000', '--heartbeat-interval-ms=100']\n\
         links = [{ into = 3, faults = { rate_bytes_per_s = 250000, queue_bytes = 60000 } }]\n\
         backlog = { puts = 20, value_bytes = 100000, absent = 3 }\n\
         event = { pause = { node = 2, for_ms = 10 } }\n\
         protocol = 'http'\n\
         history_keys = 200\n\
         rate_per_s = 50\n\
         warmup_ms = 0\n\
         window_ms = 500",
    );
    let said = said(workspace.compare().output().unwrap(), true);
    assert!(said.contains("2 points, 0 failed"), "{said}");
}

/// The generator of each subject is a script that records its arguments.
#[test]
fn an_aged_cluster_gets_its_puts_once_and_serves_every_case_and_round() {
    let workspace = Workspace::new(
        "subjects = [{ engine = 'raft', generator = 'generator' }]\n\
         baseline_once = true\n\
         cases = [{ name = 'own', clients = 4 }, { name = 'shared', clients = 4, connections = 1 }]\n\
         [defaults]\n\
         leader = 1\n\
         flags = ['--election-timeout-ms=60000']\n\
         aged_puts = 5000\n\
         keys = 100\n\
         warmup_ms = 0\n\
         window_ms = 1000",
    );
    let (calls, program) = (workspace.path("calls"), program());
    let script = format!("#!/bin/sh\necho \"$@\" >>'{}'\nexec '{}' \"$@\"\n", calls.display(), program.display());
    // If this process wrote the file, a child that another test is starting could still hold it open for writing.
    let write = ["-c", r#"printf %s "$0" >generator && chmod +x generator"#, &script];
    assert!(Command::new("sh").args(write).current_dir(workspace.path("")).status().unwrap().success());
    let said = said(workspace.compare_rounds(2).output().unwrap(), true);
    assert!(said.contains("4 points, 0 failed") && workspace.is_clean("out"), "{said}");
    let calls = workspace.read("calls");
    let values = |flag: &str| Vec::from_iter(calls.split_whitespace().filter_map(|word| word.strip_prefix(flag)));
    assert_eq!(values("--count="), ["5000", "4096"]);
    assert!(values("--endpoints=").windows(2).all(|pair| pair[0] == pair[1]), "{calls}");
    let page = workspace.read("out/index.html");
    for connections in ["own: raft<br><small>4 connections", "shared: raft<br><small>1 connection"] {
        assert!(page.contains(&format!("{connections}, store aged by 5,000 puts to 100 keys")), "{page}");
    }
}

#[test]
fn a_failed_point_ends_the_run_at_once_unless_it_keeps_going() {
    let cases = "cases = [{ name = 'a', flags = ['--no-such-flag'] }, { name = 'b', distribution = 'normal' }]";
    let workspace = Workspace::new(&format!("subjects = ['raft']\ndefaults = {{ nodes = 1, leader = 1 }}\n{cases}"));
    let first = said(workspace.compare().output().unwrap(), false);
    assert!(first.contains("node1 has ended") && first.contains("0 points, 1 failed"), "{first}");
    let logs = first.lines().find_map(|line| line.strip_prefix("  its logs are in ")).unwrap();
    assert!(workspace.read(&format!("{logs}/node1.log")).contains("--no-such-flag"));
    let second = said(workspace.compare().arg("--keep-going").output().unwrap(), false);
    assert!(second.contains("'normal' is not a distribution") && second.contains("0 points, 5 failed"), "{second}");
}

#[test]
fn an_option_without_an_effect_is_rejected_before_anything_is_measured() {
    for (plan, expected) in [
        ("subjects = ['raft']\ndefaults = { options = { alpha = 1 } }", "no engine of the plan has the option alpha"),
        ("subjects = [{ engine = 'raft', options = { promise-ranges = false } }]", "raft does not use the option"),
        ("subjects = ['etcd']", "run scripts/get-etcd"),
        ("subjects = ['raft']\ndefaults = { protocol = 'etcd', kubernetes = 'list' }", "run scripts/get-kubernetes"),
    ] {
        let said = said(Workspace::new(plan).compare().output().unwrap(), false);
        assert!(said.contains(expected) && !said.contains("round 1"), "{said}");
    }
}

#[test]
fn nothing_is_left_after_ctrl_c_or_after_kill_9() {
    for signal in [Signal::INT, Signal::KILL] {
        let workspace = Workspace::new(ENDLESS_PLAN);
        let mut compare = workspace.compare().process_group(0).stderr(Stdio::null()).spawn().unwrap();
        wait_until("the leader is paused", || workspace.processes_in("out").contains(&'T'));
        kill_process_group(Pid::from_child(&compare), signal).unwrap();
        assert!(!compare.wait().unwrap().success());
        assert!(signal == Signal::KILL || workspace.is_clean("out"), "the run waits until all is clean");
        wait_until("all is clean", || workspace.is_clean("out"));
    }
}

#[test]
fn no_node_outlives_a_killed_supervisor() {
    let workspace = Workspace::new(ENDLESS_PLAN);
    let mut compare = workspace.compare().stderr(Stdio::null()).spawn().unwrap();
    wait_until("the leader is paused", || workspace.processes_in("out").contains(&'T'));
    let killed = Command::new("pkill").args(["-9", "--parent", &compare.id().to_string()]).status().unwrap();
    assert!(killed.success() && !compare.wait().unwrap().success());
    wait_until("no process is left", || workspace.processes_in("out").is_empty());
}

mod needs_user_networks {
    use super::*;

    #[test]
    #[ignore = "make test runs it if it can"]
    fn an_mtu_limits_the_datagrams_between_the_nodes() {
        let workspace = Workspace::new(
            "subjects = ['raft']\n\
             baseline_once = true\n\
             cases = [{ name = 'loopback' }, { name = 'Ethernet', mtu_bytes = 1500 }]\n\
             [defaults]\n\
             leader = 1\n\
             flags = ['--election-timeout-ms=60000']\n\
             clients = 4\n\
             value_bytes = 65536\n\
             warmup_ms = 0\n\
             window_ms = 1000",
        );
        said(workspace.compare().output().unwrap(), true);
        let experiment = workspace.experiment();
        let datagram_bytes =
            |point: usize| experiment["rounds"][0][point]["figures"]["datagram_bytes"].as_f64().unwrap();
        // The headers of IPv4 and UDP take 28 bytes.
        assert!(datagram_bytes(0) > 1500.0 && datagram_bytes(1) <= 1472.0, "{experiment}");
        assert!(workspace.is_clean("out"));
    }
}

mod needs_etcd {
    use super::*;

    #[test]
    #[ignore = "make test runs it if it can"]
    fn etcd_is_a_subject_with_checked_responses_and_watchers() {
        let etcd = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/etcd/etcd");
        let workspace = Workspace::new(&format!(
            "subjects = [{{ engine = 'etcd', program = '{etcd}' }}]\nconcurrent = true\n\
             defaults = {{ nodes = 1, keys = 100, warmup_ms = 0, window_ms = 1000 }}\n\
             cases = [{{ name = 'watchers', watchers = 20 }}, {{ name = 'f', workload = 'f', clients = 4 }}]",
        ));
        said(workspace.compare().output().unwrap(), true);
        let histograms = workspace.read("out/histograms/plan/round-1.csv");
        assert!(histograms.contains("\netcd,watchers,event,") && histograms.contains("\netcd,f,rmw,"));
        assert!(workspace.read("out/index.html").contains("etcd Version: 3."));
    }
}

mod needs_fetched_etcd {
    #[test]
    #[ignore = "make test runs it if it can"]
    fn etcd_and_etcdctl_offer_every_feature() {
        let etcd = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/etcd/etcd");
        super::measure_every_feature(&format!("{{ engine = 'etcd', program = '{etcd}' }}"));
    }
}

#[test]
fn a_development_build_is_not_measured_by_accident() {
    let workspace = Workspace::new(ENDLESS_PLAN);
    let program = workspace.path("node");
    let write = "printf '#!/bin/sh\\necho kv-service 0.1.0, development build\\n' >$0 && chmod +x $0";
    assert!(Command::new("sh").args(["-c", write]).arg(&program).status().unwrap().success());
    let error = said(workspace.command(1, &program).output().unwrap(), false);
    assert!(error.contains("node is a development build") && error.contains("--release"), "{error}");
}
