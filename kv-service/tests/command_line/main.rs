//! The program as its users type it: exit status, one line on standard error, and which setting wins.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod endpoints;
mod fake;
mod members;

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

fn kv_service(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kv-service"));
    command.current_dir(dir).env_clear().args(line.split_whitespace());
    command
}

/// Runs it, and returns its results and its notes.
#[track_caller]
fn succeeds(command: &mut Command) -> (String, String) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
}

/// Runs it, and returns the last line on standard error. There must be no result.
#[track_caller]
fn fails(command: &mut Command, status: i32) -> String {
    let output = command.output().unwrap();
    assert_eq!((output.status.code(), output.stdout.len()), (Some(status), 0), "{output:?}");
    let text = String::from_utf8(output.stderr).unwrap();
    let (notes, error) = text.trim_end().rsplit_once('\n').unwrap_or(("", text.trim_end()));
    assert!(notes.lines().all(|line| line.starts_with("kv-service: node ")), "an error is one line: {text}");
    error.to_owned()
}

#[test]
fn flags_win_over_the_environment_and_the_environment_over_the_file() {
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join("node.toml"), "engine = \"file\"\n").unwrap();
    // An engine that does not exist is named in the error, and so shows which setting won.
    for (flags, variable, expected) in [
        ("--engine flag --config node.toml", Some("variable"), "'flag'"),
        ("--config node.toml", Some("variable"), "'variable'"),
        ("--config node.toml", None, "'file'"),
        ("", Some("variable"), "'variable'"),
        ("node --config node.toml", None, "'file'"),
        ("--id 1", None, "no engine is chosen"),
    ] {
        let mut command = kv_service(dir.path(), flags);
        let error = fails(command.envs(variable.map(|engine| ("QUORATE_ENGINE", engine))), 2);
        assert!(error.contains(expected), "{flags}: {error}");
    }
}

#[test]
fn a_flag_overrides_a_malformed_variable() {
    let error = fails(kv_service(&std::env::temp_dir(), "--id 1").env("QUORATE_ID", "one"), 2);
    assert!(error.contains("no engine is chosen"), "{error}");
}

#[test]
fn without_arguments_and_settings_the_program_prints_a_short_usage() {
    let output = kv_service(&std::env::temp_dir(), "").output().unwrap();
    let usage = String::from_utf8(output.stderr).unwrap();
    assert_eq!((output.status.code(), output.stdout.len()), (Some(2), 0));
    assert!(usage.starts_with("Usage: ") && usage.lines().count() <= 10, "{usage}");
}

#[test]
fn endpoints_before_the_command_are_used() {
    let error = fails(&mut kv_service(&std::env::temp_dir(), "--endpoints 127.0.0.1:1 --timeout 200ms get k"), 1);
    assert!(error.contains("127.0.0.1:1:"), "{error}");
}

#[test]
fn peers_in_the_environment_are_separated_by_commas() {
    let mut command = kv_service(&std::env::temp_dir(), "--engine raft");
    let error = fails(command.env("QUORATE_PEERS", "2=h:1,2=h:2"), 2);
    assert!(error.contains("node 2 is named twice"), "{error}");
}

#[test]
fn settings_of_a_node_in_the_environment_do_not_disturb_a_client() {
    let mut command = kv_service(&std::env::temp_dir(), "get k --endpoints 127.0.0.1:1");
    let error = fails(command.env("QUORATE_ENGINE", "raft").env("QUORATE_ID", "2"), 1);
    assert!(error.contains("127.0.0.1:1"), "{error}");
}

#[test]
fn wrong_usage_exits_with_2_and_a_failure_with_1() {
    let dir = TempDir::new().unwrap();
    for wrong in ["stauts", "get", "cert", "status --endpoints nonsense", "cluster --engine zab"] {
        fails(&mut kv_service(dir.path(), wrong), 2);
    }
    fails(kv_service(dir.path(), "get").arg(""), 2);
    for failing in [
        "get k --endpoints 127.0.0.1:1",
        "put k v --endpoints 127.0.0.1:1,127.0.0.1:2",
        "status --endpoints 127.0.0.1:1",
        "bench --endpoints 127.0.0.1:1",
        "inspect nothing-here",
        "cert node --id 1 --ca nothing-here --dir n1",
    ] {
        fails(&mut kv_service(dir.path(), failing), 1);
    }
}

#[test]
fn a_time_to_live_without_an_ephemeral_key_is_rejected_with_the_remedy() {
    for (line, remedy) in [("put k v --ttl 5", "--ephemeral"), ("put k v --ephemeral --ttl 5 --session 0", "--session")]
    {
        let line = line.replace("session 0", "session 00000000000000000000000000000000");
        let output = kv_service(&std::env::temp_dir(), &line).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(2) && error.contains(remedy), "{line}: {error}");
    }
}

#[test]
fn an_authority_is_made_once_and_signs_for_every_node_and_client() {
    let dir = TempDir::new().unwrap();
    for (line, to, files) in [
        ("cert ca --dir ca", "ca", ["ca.pem", "ca.key"]),
        ("cert node --id 1 --ca ca --dir n1", "n1", ["node.pem", "node.key"]),
        ("cert node --id 2 --ca ca --dir n2", "n2", ["node.pem", "node.key"]),
        ("cert client ada --ca ca --dir ada", "ada", ["client.pem", "client.key"]),
    ] {
        succeeds(&mut kv_service(dir.path(), line));
        for file in ["ca.pem"].into_iter().chain(files) {
            assert!(dir.path().join(to).join(file).is_file(), "{line}: {file}");
        }
    }
    fails(&mut kv_service(dir.path(), "cert client Ada! --ca ca --dir ada"), 1);
    // A second authority would cut off all who trust the first.
    fails(&mut kv_service(dir.path(), "cert ca --dir ca"), 1);
}

#[test]
fn a_new_certificate_keeps_the_trusted_authorities_and_the_owner() {
    use std::os::unix::fs::{MetadataExt, chown};
    let dir = TempDir::new().unwrap();
    let read = |file: &str| std::fs::read_to_string(dir.path().join(file)).unwrap();
    for line in ["cert ca --dir old", "cert ca --dir new", "cert node --id 1 --ca old --dir n1"] {
        succeeds(&mut kv_service(dir.path(), line));
    }
    let (key, sign) = (read("n1/node.key"), "cert node --id 1 --ca new --dir n1");
    assert!(fails(&mut kv_service(dir.path(), sign), 1).contains("ca.pem exists"));
    assert_eq!((read("n1/ca.pem"), &read("n1/node.key")), (read("old/ca.pem"), &key));

    let (both, key_path) = (read("old/ca.pem") + &read("new/ca.pem"), dir.path().join("n1/node.key"));
    std::fs::write(dir.path().join("n1/ca.pem"), &both).unwrap();
    // Only root can give a file away.
    let _ = chown(&key_path, Some(1), None);
    let owner = key_path.metadata().unwrap().uid();
    succeeds(&mut kv_service(dir.path(), sign));
    assert_ne!(read("n1/node.key"), key);
    assert_eq!((read("n1/ca.pem"), key_path.metadata().unwrap().uid()), (both, owner));
}

#[test]
fn completions_and_manual_pages_name_every_command() {
    let text = |line: &str| succeeds(&mut kv_service(&std::env::temp_dir(), line)).0;
    for shell in ["bash", "zsh", "fish"] {
        assert!(text(&format!("completions {shell}")).contains("transfer"), "{shell}");
    }
    assert!(text("man").contains(".TH") && text("man").contains("transfer"));
    assert!(text("man node").contains("heartbeat") && text("completions bash").contains("--heartbeat-interval-ms"));
    assert!(text("man members add").contains("kv\\-service\\-members\\-add") && text("man put").contains("ephemeral"));
    assert!(fails(&mut kv_service(&std::env::temp_dir(), "man putt"), 2).contains("'putt'"));
    let dir = TempDir::new().unwrap();
    succeeds(&mut kv_service(dir.path(), "man --dir pages"));
    assert!(
        ["kv-service.1", "kv-service-members-add.1"].iter().all(|page| dir.path().join("pages").join(page).exists())
    );
}

#[test]
fn help_is_a_result_and_not_an_error() {
    for help in ["--help", "put --help", "cert ca --help", "--version", "help", "help node", "version"] {
        let (text, notes) = succeeds(&mut kv_service(&std::env::temp_dir(), help));
        assert!(!text.is_empty() && !text.contains('\x1b') && notes.is_empty(), "{text}");
    }
}

#[test]
fn the_version_names_the_commit_if_there_is_one() {
    // Any recent one, because there may be a new commit since the build.
    let git = Command::new("git").args(["log", "-100", "--abbrev=12", "--format=%h"]).output();
    let recent = git.map(|output| String::from_utf8(output.stdout).unwrap()).unwrap_or_default();
    let mut commits = option_env!("QUORATE_BUILD_COMMIT").unwrap_or(recent.trim()).split('\n');
    let build = env!("BUILD_DESCRIPTION");
    assert_eq!(build == "development build", !env!("CARGO_BIN_EXE_kv-service").ends_with("/release/kv-service"));
    let line = |commit| format!("kv-service {} ({commit}), {build}\n", env!("CARGO_PKG_VERSION")).replace(" ()", "");
    let version = succeeds(&mut kv_service(&std::env::temp_dir(), "--version")).0;
    assert!(commits.any(|commit| line(commit) == version), "{version}");
}

#[test]
#[cfg(all(feature = "jemalloc", target_os = "linux"))]
fn the_program_brings_the_settings_of_its_allocator() {
    let output =
        kv_service(&std::env::temp_dir(), "--version").env("MALLOC_CONF", "stats_print:true").output().unwrap();
    let report = String::from_utf8(output.stderr).unwrap();
    for setting in ["variable malloc_conf: \"narenas", "opt.narenas: 1\n", "opt.dirty_decay_ms: 1000 "] {
        assert!(report.contains(setting), "{setting} is missing: {report}");
    }
}
