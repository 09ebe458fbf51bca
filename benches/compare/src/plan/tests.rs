//! Tests the plans that the project ships, the examples of the documentation, and the rules of the format.

#![allow(clippy::unwrap_used)]

use super::*;

const PLAN: &str = r#"
subjects = ["raft", { name = "other", engine = "paxos" }]
cases = [{ name = "a" }, { name = "b", nodes = 4 }]
defaults = { nodes = 5 }

[[predictions]]
text = "Multi-Paxos is faster."
checks = [{ figure = "p50_us", of = ["other", "a"], over = ["raft", "a"], max = 1 }]
"#;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn parse(text: &str) -> Plan {
    Plan::parse(text, &[]).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

#[test]
fn every_plan_of_the_project_has_a_question_a_method_and_sources() {
    let plans = Plan::read_all(&root().join("benches/experiments"), &[]).unwrap();
    assert!(plans["0-quick"].primary_case().is_on_curve());
    assert!(
        ["1-aged-store", "2-client-failover", "3-client-partition", "4-slow-leader"]
            .iter()
            .all(|name| plans[*name].rounds() >= 10)
    );
    let mut simulations = Plan::read_all(&root().join("benches/simulations"), &[]).unwrap();
    assert!(simulations.values_mut().all(|plan| plan.rounds() >= 20 && plan.prepare_simulation().is_ok()));
    let mut papers = Plan::read_all(&root().join("benches/papers"), &[]).unwrap();
    assert!(papers.values_mut().all(|plan| plan.paper.is_some() && plan.prepare_simulation().is_ok()));
    for (name, plan) in plans.into_iter().chain(simulations).chain(papers) {
        assert!(!plan.question.is_empty() && !plan.method.is_empty(), "{name}");
        assert!(plan.predictions.iter().all(|claim| claim.url.is_some()), "{name}");
    }
}

#[test]
fn the_guide_has_only_valid_plans() {
    let guide = fs::read_to_string(root().join("docs/plans.md")).unwrap();
    let blocks = guide.split("```toml\n").skip(1).map(|block| block.split("```").next().unwrap());
    let plans: Vec<Plan> = blocks.filter(|block| !block.starts_with("# hosts.toml")).map(parse).collect();
    assert!(!plans.is_empty(), "docs/plans.md has no plan");
}

#[test]
fn only_cases_with_the_same_preparation_share_a_cluster() {
    let plans = Plan::read_all(&root().join("benches/experiments"), &[]).unwrap();
    let sizes = |name: &str| plans[name].cases.chunk_by(Case::shares_cluster_with).map(<[Case]>::len).collect();
    let sizes: [Vec<usize>; 4] = ["11-etcd-api", "12-etcd-lists", "17-kubernetes", "1-aged-store"].map(sizes);
    assert_eq!(sizes, [vec![1, 1, 1, 1], vec![3, 1], vec![4], vec![3]]);
    assert!(plans["17-kubernetes"].needs_apiserver() && !plans["12-etcd-lists"].needs_apiserver());
    assert!(plans["17-kubernetes"].cases.iter().all(Case::needs_one_machine));
}

#[test]
fn zookeeper_needs_a_warm_cluster_and_a_plain_load() {
    let problem = |fields: &str| {
        let text = format!("subjects = [\"raft\", \"zookeeper\"]\ndefaults = {{ {fields} }}");
        Plan::parse(&text, &[]).err().map(|error| error.to_string())
    };
    assert_eq!(problem("aged_puts = 500000"), None);
    assert!(problem("clients = 1").unwrap().contains("JVM"));
    assert!(problem("aged_puts = 500000, leader = 1").unwrap().contains("without faults"));
    assert!(problem("aged_puts = 500000, load_flags = [\"--window=2\"]").unwrap().contains("only puts and gets"));
}

#[test]
fn a_plan_can_leave_out_the_second_run_of_the_baseline() {
    let [once, twice] = [true, false].map(|once| format!("subjects = [\"raft\"]\nbaseline_once = {once}"));
    let [once, twice] = [once, twice].map(|text| Plan::parse(&text, &[]).unwrap());
    assert_eq!((once.subjects_and_control().len(), twice.subjects_and_control().len()), (1, 2));
    assert!(!once.measures_the_same(&twice));
}

#[test]
fn one_line_is_a_plan() {
    let plan = Plan::parse("subjects = [\"paxos\", \"raft\"]", &["fixed".to_owned(), "raft".to_owned()]).unwrap();
    let names: Vec<String> = plan.subjects_and_control().into_iter().map(|subject| subject.name).collect();
    assert_eq!(names, ["paxos", "raft", "fixed", "paxos again"]);
    assert_eq!((plan.cases.len(), plan.rounds(), plan.primary_figure()), (1, 5, Figure::ThroughputPerS));
}

#[test]
fn a_case_overrides_the_defaults() {
    assert_eq!(parse(PLAN).cases.iter().map(|case| case.nodes).collect::<Vec<_>>(), [5, 4]);
}

#[test]
fn a_case_can_leave_out_a_subject() {
    let plan = parse(&PLAN.replace("nodes = 4", "without = ['other']"));
    assert_eq!(plan.cases.iter().map(|case| case.measures("other")).collect::<Vec<_>>(), [true, false]);
    assert!(plan.cases.iter().all(|case| case.measures("raft") && case.measures(&plan.control())));
}

#[test]
fn a_link_has_the_last_delay_that_selects_it() {
    let links = "links = [{ faults = { delay_us = 1 } }, { into = 3, faults = { delay_us = 2 } }, \
        { faults = { loss = '1%' } }]";
    let plan = parse(&PLAN.replace("nodes = 4", links));
    assert!(plan.cases[0].initial_links().unwrap().is_empty());
    assert_eq!([delay_us(&plan.cases[1], 3, 1), delay_us(&plan.cases[1], 1, 3)], [1, 2]);
}

fn delay_us(case: &Case, from: u64, to: u64) -> u64 {
    case.initial_links().unwrap().iter().find(|link| (link.from, link.to) == (from, to)).unwrap().faults.delay_us
}

const REGIONS: &str = "regions = [{ name = 'A', nodes = [1, 2], round_trips_ms = [0.5, 20] }, \
    { name = 'B', nodes = [3, 4], round_trips_ms = [30, 1] }]";

#[test]
fn regions_set_the_nodes_and_the_delays_and_each_has_a_derived_case_with_the_leader_or_its_first_node() {
    let plan = parse(&format!("subjects = ['raft']\nsweep = {{ leader = [1, 4] }}\n[defaults]\n{REGIONS}"));
    let names: Vec<&str> = plan.cases.iter().map(|case| case.name.as_str()).collect();
    assert_eq!(names[..4], ["leader = 1", "leader = 4", "leader = 1, clients in A", "leader = 4, clients in A"]);
    let case = plan.primary_case();
    assert_eq!(case.client_regions().iter().map(|(_, node)| *node).collect::<Vec<_>>(), [1, 4]);
    assert_eq!([(1, 2), (1, 3), (3, 1), (3, 4)].map(|(from, to)| delay_us(case, from, to)), [250, 10_000, 15_000, 500]);
    let chosen = Plan::select_cases([(String::new(), plan.clone())].into(), &[names[2].to_owned()]).unwrap();
    assert_eq!(chosen[""].cases.len(), 3);
}

#[test]
fn named_cloud_regions_have_measured_round_trips_and_a_nearest_majority() {
    let plan = parse("subjects = ['raft']\n[defaults]\nregions = ['eu-west-1', 'ca-central-1', 'ap-southeast-1']");
    let case = plan.primary_case();
    assert!(case.has_cloud_regions() && case.nodes == 3);
    assert_eq!([(1, 2), (3, 1), (2, 3)].map(|(from, to)| delay_us(case, from, to)), [36_200, 93_300, 110_650]);
    let bounds = Vec::from_iter(plan.derived_cases(case).filter_map(Case::nearest_majority_us));
    assert_eq!(bounds, [72_400.0, 72_400.0, 186_600.0]);

    let tables = "regions = [{ name = 'us-east-1', nodes = [1, 2] }, { name = 'us-east-2', nodes = [3] }]";
    let plan = parse(&format!("subjects = ['raft']\n[defaults]\n{tables}"));
    let bounds = Vec::from_iter(plan.cases.iter().filter_map(Case::nearest_majority_us));
    assert_eq!(bounds, [300.0, 10_600.0]);
}

#[test]
fn wrong_regions_are_rejected_with_the_remedy() {
    for (right, wrong, remedy) in [
        ("[3, 4]", "[2, 3]", "into one region"),
        ("[30, 1]", "[30]", "for every region"),
        ("[30, 1]", "[30, nan]", "for every region"),
        ("'B'", "'A'", "its own name"),
        (", round_trips_ms = [30, 1]", "", "no round trips are known for \"B\""),
    ] {
        let plan = format!("subjects = ['raft']\n[defaults]\n{}", REGIONS.replace(right, wrong));
        let error = Plan::parse(&plan, &[]).unwrap_err().to_string();
        assert!(error.contains(remedy), "{wrong}: {error}");
    }
}

#[test]
fn a_sweep_sets_a_field_a_nested_field_or_a_flag() {
    let swept = |sweep: &str| {
        let case = "{ name = \"a\", links = [{ faults = { loss = \"1%\" } }] }";
        parse(&format!("subjects = [\"raft\"]\ncases = [{case}]\nsweep = {{ {sweep} }}")).cases.pop().unwrap()
    };
    let case = swept("clients = [1, 8]");
    assert_eq!((case.name.as_str(), case.clients, case.is_on_curve()), ("a, clients = 8", Some(8), true));
    assert_eq!(swept("links.0.faults.delay_us = [7]").links[0].faults.delay_us, Some(7));
    assert_eq!(swept("options.early-appends = [true, false]").options["early-appends"], OptionValueReply::Bool(false));
    assert_eq!(swept("--store = [\"memory\"]").flags, ["--store=memory"]);
}

#[test]
fn chosen_cases_are_kept_and_an_unknown_name_lists_the_cases() {
    let select = |name: &str| {
        let plans = [parse(PLAN), parse(&PLAN.replace("\"b\"", "\"c\""))];
        Plan::select_cases(["1", "2"].map(String::from).into_iter().zip(plans).collect(), &[name.to_owned()])
    };
    let chosen = select("c").unwrap();
    assert_eq!((chosen.len(), chosen["2"].cases.len(), chosen["2"].cases[0].name.as_str()), (1, 1, "c"));
    assert!(select("d").unwrap_err().to_string().contains("\"b\""));
}

#[test]
fn a_wrong_plan_is_rejected_with_the_remedy() {
    for (right, wrong, remedy) in [
        ("nodes = 4", "client = 6", "only nodes from 1"),
        ("nodes = 4", "event = { partition = { keep = [[1, 6]] } }", "only nodes from 1"),
        ("nodes = 4", "event = { delay = { nodes = [6], delay_us = 1 } }", "only nodes from 1"),
        ("nodes = 4", "event = { delay = { nodes = [1], delay_us = 99999999 } }", "at most 60000"),
        ("nodes = 4", "timeline = [{ at_ms = 5000, event = 'heal' }]", "raise window_ms"),
        ("nodes = 4", "timeline = [{ at_ms = 0, event = { transfer = 6 } }]", "only nodes from 1"),
        ("nodes = 4", "random_faults = [{ fault = 'pause', every_ms = 0, for_ms = [1, 2] }]", "an every_ms"),
        ("nodes = 4", "random_faults = [{ fault = 'pause', every_ms = 9, for_ms = [3, 2] }]", "[shortest, longest]"),
        ("nodes = 4", "nodes = 33", "1 to 32"),
        ("defaults", "tradeoff = { x = { figure = 'p50_us' }, y = { figure = 'p99_us' } }\ndefaults", "no sweep has"),
        ("nodes = 4", "event = { slow-minority = { delay_us = 1, every_ms = 0 } }", "every_ms above 0"),
        ("nodes = 4", "without = ['raft']", "other than the baseline"),
        ("nodes = 4", "without = ['zab']", "name a subject"),
        ("name = \"a\"", "name = \"a\", without = ['other']", "correct these names"),
        ("nodes = 4", "node = 4", "unknown field"),
        ("nodes = 4", "open_tail = { entries = 20000, puts_per_entry = 1 }", "at most 16384"),
        ("nodes = 4", "client = 1, event = { kill = 1 }", "keeps running"),
        ("nodes = 4", "event = { pause = { node = 1, for_ms = 5000 } }", "raise window_ms"),
        ("nodes = 4", "clients = 1, watchers = 1", "beside watchers"),
        ("nodes = 4", "connections = 0", "at least 1"),
        ("nodes = 4", "mtu_bytes = 576", "at least 1280"),
        ("nodes = 4", "mtu_bytes = 1500, links = [{ faults = { delay_us = 1 } }]", "beside mtu_bytes"),
        ("nodes = 4", "aged_puts = 1, links = [{ faults = { delay_us = 1 } }]", "set leader"),
        ("nodes = 4", "aged_puts = 1, protocol = 'etcd', ranges = 'all'", "beside aged_puts"),
        ("nodes = 4", "watchers = 1", "protocol to \"etcd\""),
        ("nodes = 4", "kubernetes = 'list'", "protocol to \"etcd\""),
        ("nodes = 4", "protocol = 'etcd', kubernetes = 'list', ranges = 'all'", "one of ranges and kubernetes"),
        ("nodes = 4", "protocol = 'etcd', kubernetes = 'create', rate_per_s = 5", "other loads"),
        ("nodes = 4", "protocol = 'etcd', ranges = 'pages', value_bytes = '64..99'", "a number from 16"),
        ("nodes = 4", "protocol = 'etcd', ranges = 'all', keys = 0", "1 to 10000000 keys"),
        ("\"b\"", "\"a\"", "rename one"),
        ("name = \"other\"", "name = \"raft again\"", "its own name"),
        ("\"paxos\" }]\n", "\"etcd\", options = { a = 1 } }]\n", "only flags"),
        ("defaults", "baseline = \"zab\"\ndefaults", "not a subject"),
        ("defaults", "sweep = { keys = [1], clients = [1] }\ndefaults", "one parameter"),
        ("defaults", "primary = { effect = 2 }\ndefaults", "or neither"),
        ("[\"other\"", "[\"zab\"", "correct these names"),
        (", max = 1", "", "cannot be refuted"),
    ] {
        let error = Plan::parse(&PLAN.replace(right, wrong), &[]).unwrap_err().to_string();
        assert!(error.contains(remedy), "{wrong}: {error}");
    }
}

#[test]
fn a_feature_needs_an_interface_that_offers_it_and_a_bounded_input() {
    for (cases, remedy) in [
        ("{ feature = 'lock' }", "does not offer the feature; set protocol"),
        ("{ feature = 'watch', command_line = true }", "does not offer the feature; set protocol"),
        ("{ feature = 'write-transaction', size = 13, scale = 10 }", "at most 128 operations"),
        ("{ feature = 'list', size = 0 }", "at least 1"),
        ("{ feature = 'put', clients = 4 }", "leave out ranges, kubernetes, storage and clients"),
        ("{ size = 4 }", "set feature"),
        ("{ feature = 'put' }, { name = 'other' }", "give every case a feature"),
    ] {
        let error = Plan::parse(&format!("subjects = ['raft']\ncases = [{cases}]"), &[]).unwrap_err().to_string();
        assert!(error.contains(remedy), "{cases}: {error}");
    }
}
