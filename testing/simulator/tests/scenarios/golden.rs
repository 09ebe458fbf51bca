//! Runs every script in `tests/scripts` with both engines, and compares the output with the recorded one. To record it
//! again:
//!
//! ```console
//! $ UPDATE_GOLDENFILES=1 cargo test --test scenarios golden
//! ```

use std::path::PathBuf;

use simulator::Script;

macro_rules! scripts {
    ($($name:ident),+ $(,)?) => {
        const SCRIPTS: &[&str] = &[$(stringify!($name)),+];
        $(
            #[test]
            fn $name() {
                let path = folder().join(stringify!($name));
                goldenscript::run(&mut Script::new().expect("two fresh worlds"), path).expect("the script runs");
            }
        )+
    };
}

scripts![
    deposed_leader_returns,
    duelling_candidates,
    figure_8,
    first_election,
    follower_1000_behind,
    forwarded_proposal_once,
    leader_crash_mid_replication,
    leader_transfer,
    lease_expires_during_a_pause,
    lease_read_needs_no_quorum,
    log_gaps,
    membership_change,
    messages_wait_for_the_disk,
    pre_vote_protects_a_working_leader,
    quorum_read_without_a_leader,
    read_needs_a_quorum,
    restart_keeps_votes,
];

fn folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/scripts")
}

#[test]
fn all_scripts_are_listed() {
    let entries = std::fs::read_dir(folder()).expect("the folder is there");
    let mut found: Vec<String> =
        entries.map(|entry| entry.expect("is readable").file_name().into_string().expect("is a plain name")).collect();
    found.sort();
    assert_eq!(found, SCRIPTS);
}

#[test]
fn every_script_starts_with_its_claim() {
    for name in SCRIPTS {
        let text = std::fs::read_to_string(folder().join(name)).expect("is readable");
        assert!(text.starts_with("# "), "{name} does not say what it claims");
    }
}
