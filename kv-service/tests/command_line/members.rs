//! The commands `members` and `transfer` against a fake cluster.

use std::process::{Command, Stdio};
use std::time::Duration;

use kv_client::protocol::ErrorCode;
use serde_json::Value;

use crate::fake::{Cluster, Fake};
use crate::{fails, kv_service, succeeds};

const ADD: &str = "members add 4 127.0.0.1:7004 --store 5e1f20c8a94b4c0f8d7e6a5b4c3d2e1f";

impl Fake {
    fn command(&self, line: &str) -> Command {
        let mut command = kv_service(&std::env::temp_dir(), line);
        command.env("QUORATE_ENDPOINTS", &self.endpoint);
        command
    }

    /// The result of a command, and its notes.
    #[track_caller]
    fn run(&self, line: &str) -> (String, String) {
        succeeds(&mut self.command(line))
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(line).0).unwrap()
    }
}

#[test]
fn the_members_are_a_table_or_one_object() {
    let fake = Fake::start().with_learner(4, 5000);
    fake.cluster().pace = 0;
    fake.cluster().members.members[2].http = None;
    let table = "node  http            peer            role     behind\n\
                 1     127.0.0.1:8001  127.0.0.1:7001  leader   0\n\
                 2     127.0.0.1:8002  127.0.0.1:7002  voter    0\n\
                 3     -               127.0.0.1:7003  voter    unreachable\n\
                 4     127.0.0.1:8004  127.0.0.1:7004  learner  5000\n";
    assert_eq!(fake.run("members"), (table.to_owned(), String::new()), "without colours in a pipe");
    let reply = fake.json("members --json");
    assert_eq!((&reply["version"], &reply["leader_id"]), (&3.into(), &1.into()));
    assert_eq!((&reply["members"][3]["behind"], &reply["members"][3]["voter"]), (&5000.into(), &false.into()));
}

#[test]
fn each_change_prints_every_step_once() {
    // How far learner 4 is behind, if there is one; the command; its result; its notes; the number of requests.
    for (learner, line, result, notes, requests) in [
        (
            None,
            ADD,
            "node 4 votes; version 5: voters 1 2 3 4\n",
            "kv-service: node 4 is a learner\nkv-service: node 4 catches up, 99999 entries behind\n",
            2,
        ),
        (Some(0), "members add 4 127.0.0.1:7004 --store 4", "node 4 votes; version 4: voters 1 2 3 4\n", "", 1),
        (Some(0), "members promote 4", "node 4 votes; version 4: voters 1 2 3 4\n", "", 1),
        (None, "members promote 3", "node 3 votes already; version 3: voters 1 2 3\n", "", 0),
        (None, "members demote 3", "node 3 is a learner; version 4: voters 1 2, learners 3\n", "", 1),
        (None, "members remove 3", "node 3 is removed; version 4: voters 1 2\n", "", 1),
        (None, "members remove 9 --force", "node 9 is removed already; version 3: voters 1 2 3\n", "", 0),
        (
            None,
            "members remove 1",
            "node 1 is removed; version 4: voters 2 3\n",
            "kv-service: node 1 is the leader; it transfers leadership first\n",
            1,
        ),
        (
            Some(90_000),
            "members replace 2 4",
            "node 4 votes instead of node 2; version 4: voters 1 3 4\n",
            "kv-service: node 4 catches up, 90000 entries behind\n",
            1,
        ),
        (
            None,
            "members replace 2 4 --address 127.0.0.1:7004 --store 4",
            "node 4 votes instead of node 2; version 5: voters 1 3 4\n",
            "kv-service: node 4 is a learner\nkv-service: node 4 catches up, 99999 entries behind\n",
            2,
        ),
    ] {
        let fake = learner.into_iter().fold(Fake::start(), |fake, behind| fake.with_learner(4, behind));
        fake.cluster().pace = 45_000;
        assert_eq!(fake.run(line), (result.to_owned(), notes.to_owned()), "{line}");
        assert_eq!(fake.cluster().asked.len(), requests, "{line}");
        // The same command again has nothing to do.
        assert!(fake.run(line).0.contains(" already; "), "{line}");
        assert_eq!(fake.cluster().asked.len(), requests, "{line}");
    }
}

#[test]
fn the_result_of_a_change_is_one_object_in_json() {
    let reply = Fake::start().json(&format!("{ADD} --learner --json"));
    let store = "5e1f20c8a94b4c0f8d7e6a5b4c3d2e1f";
    assert_eq!((&reply["version"], &reply["members"][3]["store"]), (&4.into(), &store.into()));
}

#[test]
fn a_temporary_error_is_retried_and_any_other_ends_the_command() {
    let fake = Fake::start().with_learner(4, 0);
    fake.cluster().errors = [ErrorCode::ChangePending, ErrorCode::LearnerLags, ErrorCode::MembersChanged].into();
    let (result, notes) = fake.run("members promote 4");
    assert!(result.starts_with("node 4 votes; "), "{result}");
    assert!(notes.contains("another change") && notes.contains("LearnerLags"), "{notes}");

    let fake = Fake::start();
    for (refusal, line, expected) in [
        (None, "members add 3 127.0.0.1:7003 --store 5e", "IdInUse"),
        (Some(ErrorCode::NoLiveMajority), "members remove 3", "this is NoLiveMajority; do something else"),
        (None, "members remove 9", "node 9 is not a member"),
        (Some(ErrorCode::BadInput), "members remove 2", "BadInput"),
        (None, "members promote 9", "node 9 is not a member"),
        (None, "members demote 9", "node 9 is not a member"),
        (None, "members replace 9 8", "node 9 is not a member"),
        (None, "members replace 2 9", "--join"),
    ] {
        fake.cluster().errors.extend(refusal);
        let error = fails(&mut fake.command(line), 1);
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn a_learner_that_does_not_catch_up_in_time_is_not_promoted_and_the_command_continues_later() {
    let fake = Fake::start().with_learner(4, 50_000);
    fake.cluster().pace = 0;
    let error = fails(&mut fake.command("members promote 4 --timeout 1"), 1);
    for expected in ["not done within 1 s", "50000 entries behind", "run the same command again"] {
        assert!(error.contains(expected), "{error}");
    }
    fake.cluster().members.members[3].matched_index = Some(0);
    let error = fails(&mut fake.command("members promote 4 --timeout 1"), 1);
    assert!(error.contains("check that it runs"), "{error}");
    assert!(fake.cluster().asked.is_empty());
    fake.cluster().pace = 50_000;
    fake.run("members promote 4");
}

#[test]
fn a_step_that_another_client_undoes_is_an_error() {
    let fake = Fake::start();
    fake.cluster().pace = 0;
    let add = fake.command(ADD).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let undo = |cluster: &mut Cluster| {
        let has_learner = cluster.members.members.len() == 4;
        if has_learner {
            cluster.members.members.pop();
            cluster.members.version += 1;
        }
        has_learner
    };
    while !undo(&mut fake.cluster()) {
        std::thread::sleep(Duration::from_millis(5));
    }
    let output = add.wait_with_output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    let error = text.lines().last().unwrap();
    assert_eq!(output.status.code(), Some(1), "{text}");
    for expected in ["another client changed the members", "'node 4 is a learner'", "version 4", "version 5"] {
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn leadership_is_transferred_to_the_node_that_is_named() {
    let fake = Fake::start();
    assert_eq!(fake.run("transfer 2").0, "node 2 leads\n");
    assert_eq!(fake.run("transfer").0, "node 3 leads\n");
    assert_eq!(fake.run("transfer --json").0, "{\"leader_id\":3}\n");
    fake.cluster().errors = [ErrorCode::TransferFailed].into();
    let failed = fails(&mut fake.command("transfer 2"), 1);
    assert!(failed.contains("TransferFailed"), "{failed}");
    assert_eq!(fake.cluster().asked.len(), 4, "it is not tried again");
}

#[test]
fn a_wrong_change_is_refused_in_one_line_before_any_request() {
    for (line, expected) in [
        ("members add 4 127.0.0.1:7004", "--join"),
        ("members add 4", "ADDRESS"),
        ("members add four 127.0.0.1:7004 --store 4", "four"),
        ("members add 4 7004 --store 4", "host:port"),
        ("members add 0 127.0.0.1:7004 --store 4", "from 1 on"),
        ("members replace 2 4 --address 7004 --store 4", "host:port"),
        ("members add 4 127.0.0.1:7004 --store here", "inspect"),
        ("members ad 4 127.0.0.1:7004", "'add'"),
        ("members remove", "ID"),
        ("members replace 2", "NEW"),
        ("members replace 2 2", "--join"),
        ("transfer two", "two"),
        ("transfre 2", "'transfer'"),
    ] {
        let error = fails(&mut kv_service(&std::env::temp_dir(), line), 2);
        assert!(error.contains(expected), "{line}: {error}");
    }
}
