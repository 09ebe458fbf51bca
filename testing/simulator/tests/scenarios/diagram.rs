//! Message diagrams: the data of a page, and the command line.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use engine_multipaxos::MultiPaxos;
use engine_raft::Raft;
use serde_json::{Value, json};
use simulator::diagram::{Page, PageError};
use simulator::{Case, Profile, run_case};

pub(crate) fn docs() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs")
}

/// Runs the program in a new folder with this `script`. Returns its exit code, its output and its `page.html`.
pub(crate) fn simulator(script: &str, arguments: &[&str]) -> (i32, String, String) {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("script"), script).unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_simulator")).args(arguments).current_dir(&folder).output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), said, fs::read_to_string(folder.path().join("page.html")).unwrap_or_default())
}

fn page_of(script: &str) -> String {
    let (code, said, page) = simulator(script, &["script", "script", "--page", "page.html"]);
    assert_eq!(code, 0, "{said}");
    page
}

/// Returns the outline of a page, and the run of each engine.
fn data_of(page: &str) -> (Value, Vec<Value>) {
    let (_, data) = page.split_once("id=\"data\">").unwrap();
    serde_json::from_str(data.split_once("</script>").unwrap().0).unwrap()
}

fn runs_of_tour(name: &str) -> Vec<Value> {
    data_of(&page_of(&fs::read_to_string(docs().join("tour").join(name)).unwrap())).1
}

pub(crate) fn events(run: &Value) -> impl Iterator<Item = &Value> {
    run["events"].as_array().unwrap().iter()
}

/// Returns each log that the node has in the run, in order.
fn logs(run: &Value, node: u64) -> Vec<&Value> {
    let changed = events(run).filter_map(|event| event["states"].as_array()).flatten();
    let states = run["nodes"].as_array().unwrap().iter().chain(changed);
    states.filter(|state| state["id"] == node).map(|state| &state["log"]).collect()
}

#[test]
fn the_diagrams_of_the_comparison_show_its_differences() {
    let commit_us = |name| -> Vec<Option<u64>> {
        runs_of_tour(name).iter().map(|run| run["totals"]["next_command_commit"]["after_us"].as_u64()).collect()
    };
    assert!(matches!(commit_us("constrained_election")[..], [None, Some(_), ..]));
    assert!(matches!(commit_us("outdated_candidate")[..], [None, Some(_), ..]));
    assert!(matches!(commit_us("lagging_follower")[..], [Some(raft), Some(paxos), ..] if paxos < raft));
    assert!(matches!(commit_us("open_tail")[..], [Some(raft), Some(paxos), ..] if raft < paxos));
}

#[test]
fn the_totals_count_only_what_follows_the_setup() {
    let script = "cluster link_ms=2 sync_ms=1\n(campaign 1)\n(run 30)\npropose 1 x\nrun 20 until=idle";
    for run in data_of(&page_of(script)).1 {
        let totals = &run["totals"];
        let counts = ["messages", "syncs", "entries_written"].map(|name| totals[name].as_u64().unwrap());
        // Each follower gets the entry, acknowledges it, and gets the commit index.
        assert_eq!(counts, [6, 3, 3]);
        // The entry travels, is synced, and its acknowledgement returns.
        assert_eq!(totals["next_commit"]["after_us"], 2000 + 1000 + 2000);
        assert_eq!(run["nodes"][0]["role"], "leader");
    }
}

#[test]
fn the_bytes_grow_with_each_copy_of_a_value() {
    let bytes = |size: u64| {
        let (_, runs) = data_of(&page_of(&format!("(campaign 1)\n(stabilize)\npropose 1 x bytes={size}\n")));
        runs[0]["totals"]["bytes"].as_u64().unwrap()
    };
    assert_eq!(bytes(2000) - bytes(1000), 2 * 1000);
}

#[test]
fn each_arrival_and_loss_belongs_to_its_message() {
    let script = "(campaign 1)\n(stabilize)\n(cut 1 3)\npropose 1 a\npropose 1 b\ndrop nth=1\nduplicate\ndeliver\n";
    for run in data_of(&page_of(script)).1 {
        let of_messages = events(&run).filter(|event| event["message"].is_u64());
        let seen: Vec<Value> = of_messages.map(|it| json!([it["kind"], it["message"], it["label"]])).collect();
        let expected = json!([
            ["send", 0, null],
            ["send", 1, "lost"],
            ["send", 2, null],
            ["send", 3, "lost"],
            ["loss", 0, "dropped"],
            ["receive", 2, null]
        ]);
        assert_eq!(json!(seen[..6]), expected);
        assert_eq!(seen.iter().filter(|it| **it == expected[5]).count(), 2);
    }
}

#[test]
fn a_log_shows_its_holes_and_its_unsynced_entries() {
    let runs = runs_of_tour("hole");
    let logs = logs(&runs[1], 2);
    assert!(logs.contains(&&json!([[1, "1.1", "a", false]])));
    assert!(logs.contains(&&json!([[1, "1.1", "a", true], [3, "1.1", "c", true]])));
    assert_eq!(logs[logs.len() - 1], &json!([[1, "2.2", "a", true], [2, "2.2", "noop", true], [3, "2.2", "c", true]]));
}

#[test]
fn markup_in_a_script_stays_data() {
    let markup = "</script><!--<img src=x>";
    let page = page_of(&format!("# {markup}\ncampaign 1\nstabilize\npropose 1 \"{markup}\"\n"));
    assert!(!page.contains("<img"));
    assert_eq!(data_of(&page).0["introduction"], markup);
}

#[test]
fn a_script_prints_its_transcript_and_ignores_expected_output() {
    let (code, said, _) = simulator("# A claim.\n(campaign 1)\n---\nwrong\n\ncrash 2", &["script", "script"]);
    let expected = "# A claim.\n> (campaign 1)\n> crash 2\nall:\n  2 crashes (0 unsynced writes kept, 0 lost)\n\n";
    assert_eq!((code, said.as_str()), (0, expected));
}

#[test]
fn an_error_in_a_script_names_its_line() {
    let cases = [
        ("# A claim.\n\ncrush 1\n", "script:3: unknown command 'crush'"),
        ("heal\n---\nok\n\n(crash 1\n", "script:5: cannot parse \"(crash 1\""),
        ("heal\ncrash 9\n", "script:2: raft: there is no node 9"),
        ("heal\ndeliver kind=Apend\n", "script:2: no such message is in flight"),
        ("cluster nodes=100\n", "script:1: raft: nodes is 100; use a value from 1 to 9"),
        (
            "switch zab node=1\n",
            "script:1: switch: the cluster cannot switch to \"zab\"; it has paxos, raft and quepaxa",
        ),
        ("# A claim.\n", "has no command"),
    ];
    for (script, expected) in cases {
        for arguments in [&["script", "script"][..], &["script", "script", "--page", "page.html"]] {
            let (code, said, page) = simulator(script, arguments);
            assert!(code == 2 && said.contains(expected) && page.is_empty(), "{script:?}: {code}, {said}");
        }
    }
}

#[test]
fn a_page_does_not_replace_its_script() {
    let (code, said, _) = simulator("heal\n", &["script", "script", "--page", "./script"]);
    assert!(code == 2 && said.contains("would replace script; give --page another name"), "{code}, {said}");
}

#[test]
fn the_library_draws_the_same_run_as_the_command_line() {
    let page = Page::of_script(docs().join("tour/election")).unwrap();
    assert!(matches!(page.html(), Err(PageError::NoEngine)));
    let (_, runs) = data_of(&page.engine::<Raft>().unwrap().html().unwrap());
    assert_eq!(runs, runs_of_tour("election")[..1]);
}

#[test]
fn the_page_of_a_passing_seed_shows_an_election() {
    let arguments = ["--engine", "raft", "--profile", "calm", "--nodes", "3", "--seed", "1", "--page", "page.html"];
    let (code, said, page) = simulator("", &arguments);
    assert!(code == 0 && said.contains("The seed passes"), "{said}");
    let (_, runs) = data_of(&page);
    assert!(events(&runs[0]).any(|event| event["text"].as_str().is_some_and(|text| text.contains(" leads, at "))));
}

#[test]
fn the_page_of_a_failed_seed_ends_with_the_violation_of_the_unrecorded_run() {
    // Without the guards, a node may start from an old copy of its files. That is rare, so the search starts at a seed
    // in which it happens.
    let case = |seed| Case { profile: Profile::Disk, unguarded: true, ..Case::of_seed(seed) };
    let failure = (145..1145).find_map(|seed| run_case::<MultiPaxos>(&case(seed)).err()).expect("a seed fails");
    let page = Page::of_case(failure.case.clone()).engine::<MultiPaxos>().unwrap();
    assert_eq!(page.failures(), [("paxos", failure.what.as_str())]);
    let (_, runs) = data_of(&page.html().unwrap());
    let run = &runs[0];
    assert!((1..=600).contains(&events(run).count()) && run["later_events"] == 0);
    let last_us = events(run).last().unwrap()["at_us"].as_u64().unwrap();
    let last_time = consensus_api::MonoTime { micros: last_us }.to_string();
    assert!(failure.events.iter().any(|line| line.starts_with(&last_time)), "the window ends at {last_time}");
    // The window starts in the middle of the run, so the nodes already have logs.
    assert!(run["nodes"].as_array().unwrap().iter().any(|node| node["log"] != json!([]) || node["base"] != 0));
}
