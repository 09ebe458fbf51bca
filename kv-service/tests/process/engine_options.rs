//! `--engine-option`.

use std::time::Duration;

use kv_client::protocol::{EngineOptionReply, OptionValueReply};

use crate::backup::restore;
use crate::cli::{program, run};
use crate::harness::Cluster;
use crate::observe::file_versions;

/// All members must agree on this option.
const WINDOW: &str = "reconfiguration-window";
/// Each node may have its own value of this option.
const UNCOMMITTED: &str = "uncommitted-entries-max";

/// Sets the options for the next starts of one node.
fn set_options(cluster: &mut Cluster, id: u64, options: &[(&str, u64)]) {
    let assignments: Vec<String> = options.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let variable = (!options.is_empty()).then(|| ("QUORATE_ENGINE_OPTIONS", assignments.join(",").into()));
    cluster.node(id).environment = variable.into_iter().collect();
}

fn start_fails(cluster: &mut Cluster, id: u64, option: (&str, u64), status: i32, words: &str) {
    set_options(cluster, id, &[option]);
    run(&mut cluster.command(id, &cluster.data_dir(id))).fails(status, &[words]);
    set_options(cluster, id, &[]);
}

async fn option_at(cluster: &Cluster, id: u64, name: &str) -> EngineOptionReply {
    cluster.wait_until_up(id).await.engine_options.into_iter().find(|option| option.name == name).unwrap()
}

async fn assert_window(cluster: &Cluster, id: u64, slots: u64) {
    assert_eq!(option_at(cluster, id, WINDOW).await.value, OptionValueReply::Number(slots), "at node {id}");
}

async fn an_option_reaches_the_engine(engine: &'static str) {
    let flags = ["--election-timeout-ms", "600000", "--engine-option", "uncommitted-entries-max=2"];
    let mut cluster = Cluster::start_with(engine, 2, &flags).await;
    cluster.http_client(&[1]).put_until_ok("k", "v").await;
    cluster.kill(2);
    let client = cluster.http_client(&[1]).with_timeout(Duration::from_millis(200));
    for _ in 0..4 {
        assert!(client.put("k", "v").await.is_err());
    }
    let status = cluster.wait_for_status(1, "two entries are open", |it| it.last_index >= it.commit_index + 2).await;
    assert_eq!(status.last_index, status.commit_index + 2);
}

async fn status_shows_each_nodes_options_and_which_are_in_use(engine: &'static str) {
    let mut cluster = Cluster::new(engine, 2, &[]);
    // A flag would replace the options in the environment.
    cluster.flags.clear();
    let file = cluster.directory.path().join("quorate.toml");
    std::fs::write(&file, format!("engine_options = [\"{WINDOW}=64\", \"{UNCOMMITTED}=100\"]")).unwrap();
    set_options(&mut cluster, 2, &[(UNCOMMITTED, 200)]);
    (1..=2).for_each(|id| cluster.node(id).environment.push(("QUORATE_CONFIG", file.clone().into())));
    for id in 1..=2 {
        cluster.init(id).ok();
    }
    cluster.start_all().await;
    for era in 0..2 {
        let running = cluster.wait_until_up(1).await.engine;
        let text = cluster.output_of("status");
        let line = |start: String| text.lines().find(|line| line.starts_with(&start)).unwrap_or_default();
        for (id, entries) in [(1, 100), (2, 200)] {
            let used = line(format!("options of {running} at node {id}:"));
            let unused = line(format!("set at node {id}, but not used by {running}:"));
            assert!(used.contains(&format!("{UNCOMMITTED}={entries}")), "{text}");
            let has_window = [used, unused].map(|line| line.contains(&format!("{WINDOW}=64")));
            assert_eq!(has_window, [running == "paxos", running != "paxos"], "{text}");
        }
        if era == 0 {
            cluster.switch_to_era(1, &[1]).await;
            cluster.wait_for_era(1).await;
        }
    }
}

async fn neither_a_restart_nor_a_new_node_changes_an_option_that_must_agree(engine: &'static str) {
    let mut cluster = Cluster::new(engine, 1, &[]);
    set_options(&mut cluster, 1, &[(WINDOW, 64)]);
    cluster.start_all().await;

    cluster.add_joining_node(2, 1, &[]);
    cluster.node(2).engine_flags = Some(Vec::new());
    start_fails(&mut cluster, 2, ("window", 64), 2, "there is no engine option 'window'");
    assert!(!cluster.data_dir(2).exists());
    start_fails(&mut cluster, 2, (WINDOW, 32), 1, "this cluster was bootstrapped with 64");
    assert_eq!(cluster.wait_until_up(1).await.members.len(), 1);
    cluster.run(2);
    cluster.logged(2, "this node votes").await;
    assert_window(&cluster, 2, 64).await;

    cluster.kill_all();
    for id in 1..=2 {
        let before = file_versions(&cluster.data_dir(id));
        start_fails(&mut cluster, id, (WINDOW, 4096), 2, "this cluster was bootstrapped with 64");
        assert_eq!(file_versions(&cluster.data_dir(id)), before);
    }
    set_options(&mut cluster, 2, &[(WINDOW, 64), (UNCOMMITTED, 10)]);
    cluster.start_all().await;
    cluster.http_client(&[1]).put_until_ok("k", "v").await;
    assert_window(&cluster, 1, 64).await;
}

async fn founders_with_different_options_form_no_cluster(engine: &'static str) {
    let mut cluster = Cluster::new(engine, 2, &[]);
    set_options(&mut cluster, 1, &[(WINDOW, 64)]);
    cluster.run_all();
    for id in 1..=2 {
        cluster.logged(id, "start all founders with the same values").await;
        let log = cluster.log_of(id);
        assert!([64, 4096].iter().all(|slots| log.contains(&format!("{WINDOW}={slots}"))), "{log}");
        assert!(!log.contains("cluster bootstrapped"));
    }

    cluster.kill(1);
    set_options(&mut cluster, 1, &[(WINDOW, 4096)]);
    cluster.start_all().await;
}

async fn recover_keeps_an_option_that_must_agree_and_a_restore_can_change_it(engine: &'static str) {
    let mut cluster = Cluster::start_with(engine, 2, &["--engine-option", "reconfiguration-window=64"]).await;
    cluster.http_client(&[1]).put_until_ok("k", "v").await;
    let backup = cluster.directory.path().join("backup");
    run(cluster.kv(&["snapshot", "save"]).arg(&backup)).ok();
    cluster.kill_all();
    run(program(cluster.directory.path()).arg("recover").args(crate::recover::WHOLE_LOG).arg(cluster.data_dir(1))).ok();
    assert_eq!(cluster.inspect(1)["identity"]["engine_options"][0], "reconfiguration-window=64");
    cluster.node(1).joins = Some(Vec::new());
    cluster.run_all();
    assert_window(&cluster, 1, 64).await;
    cluster.logged(2, "node 1 was recovered").await;

    let mut restored = Cluster::new(engine, 1, &["--engine-option", "reconfiguration-window=32"]);
    restore(&backup, &restored.data_dir(1), engine, 1).ok();
    restored.start_all().await;
    assert_window(&restored, 1, 32).await;
    assert_eq!(restored.http_client(&[1]).get("k").await.unwrap().as_deref(), Some("v"));
}

async fn options_are_listed_and_checked_without_a_cluster(engine: &'static str) {
    let directory = tempfile::tempdir().unwrap();
    let kv = |line: &str| run(program(directory.path()).args(line.split(' ')));
    let listed = kv(&format!("engine options {engine} --json")).json();
    let options = listed["options"].as_array().unwrap();
    let find = |name| options.iter().find(|option| option["name"] == name).unwrap();
    assert_eq!(find("hedging-delay-us")["engines"], serde_json::json!(["quepaxa"]));
    assert_eq!(find(WINDOW)["engines"], serde_json::json!(["paxos"]));
    assert_eq!(find(UNCOMMITTED)["engines"].as_array().unwrap().len(), 3);

    let names: Vec<&str> = options.iter().map(|option| option["name"].as_str().unwrap()).collect();
    let text = kv("engine options").ok();
    assert!(names.iter().all(|name| text.contains(name)), "{text}");
    for command in [format!("--engine {engine}"), format!("cluster --engine {engine}")] {
        kv(&format!("{command} --engine-option alpha=1")).fails(2, &names);
        kv(&format!("{command} --engine-option {WINDOW}=0")).fails(2, &["must be a number from 1 to"]);
    }
    assert!(file_versions(directory.path()).is_empty());
}

pub(crate) const LOCAL_READS: [&str; 4] =
    ["--engine-option", "local-reads-hold-ms=20", "--engine-option", "local-reads-clock-skew-ms=1"];

async fn direct_acknowledgements_are_refused_together_with_leases(engine: &'static str) {
    for flags in [&["--engine-option", "direct-acks=true"][..], &LOCAL_READS] {
        let mut cluster = Cluster::new(engine, 1, &[flags, &["--reads", "lease"]].concat());
        run(&mut cluster.command(1, &cluster.data_dir(1))).fails(2, &["conflicts with lease reads"]);
        assert!(!cluster.data_dir(1).exists());
        cluster.flags.clear();
        cluster.start_all().await;
        assert_eq!(cluster.wait_until_up(1).await.local_reads, None);
    }
}

async fn a_node_joins_a_cluster_with_local_reads_only_if_it_names_their_options(engine: &'static str) {
    let mut cluster = Cluster::start_with(engine, 1, &LOCAL_READS).await;
    cluster.flags.clear();
    cluster.add_joining_node(2, 1, &[]);
    run(&mut cluster.command(2, &cluster.data_dir(2)))
        .fails(1, &["needs the engine options", "local-reads-hold-ms=20"]);
    assert_eq!(cluster.wait_until_up(1).await.members.len(), 1);
    set_options(&mut cluster, 2, &[("local-reads-hold-ms", 20), ("local-reads-clock-skew-ms", 1)]);
    cluster.run(2);
    cluster.logged(2, "this node votes").await;
    cluster.wait_for_status(2, "it holds entries", |it| it.local_reads.is_some()).await;
}

async fn status_shows_the_round_trips_and_why_the_leader_leads(engine: &'static str) {
    let cluster = Cluster::start_with(engine, 2, &[]).await;
    let leader = cluster.leader().await;
    cluster.wait_for_status(leader, "it has measured its peer", |it| it.placement.put_latencies_us.len() == 2).await;
    let text = cluster.output_of("status --round-trips");
    assert!(text.contains("mean put if it led") && text.contains(&format!("Node {leader} leads because")), "{text}");
}

async fn status_calculates_no_put_from_links_that_were_not_measured(engine: &'static str) {
    let cluster = Cluster::start_with(engine, 3, &[]).await;
    let leader = cluster.leader().await;
    cluster.wait_for_status(leader, "it has measured its peers", |it| it.placement.round_trips_us.len() == 2).await;
    let puts_us = cluster.wait_until_up(leader).await.placement.put_latencies_us;
    assert!(puts_us.values().all(|put_us| *put_us < 1_000_000), "{puts_us:?}");
}

tests!(
    each_engine: [
        status_calculates_no_put_from_links_that_were_not_measured,
        a_node_joins_a_cluster_with_local_reads_only_if_it_names_their_options,
        status_shows_the_round_trips_and_why_the_leader_leads,
        options_are_listed_and_checked_without_a_cluster,
        status_shows_each_nodes_options_and_which_are_in_use,
    ],
    except_quepaxa: [
        an_option_reaches_the_engine,
        direct_acknowledgements_are_refused_together_with_leases,
        founders_with_different_options_form_no_cluster,
        neither_a_restart_nor_a_new_node_changes_an_option_that_must_agree,
        recover_keeps_an_option_that_must_agree_and_a_restore_can_change_it,
    ],
);
