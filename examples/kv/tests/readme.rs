//! Runs the commands of the README in order, as a new user would. Only compilation is left out.

#![allow(clippy::unwrap_used)]

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpStream, UdpSocket};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// How long the nodes may take to stop after `make` has ended.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// A running `make cluster`. Dropping it stops its processes.
struct Cluster {
    make: Child,
    /// The README's commands use fixed ports, so the tests take turns through this locked file.
    _turn: File,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let _ = Command::new("kill").arg("--").arg(format!("-{}", self.make.id())).status();
        let _ = self.make.wait();
        let since = Instant::now();
        while !are_ports_free() && since.elapsed() < STOP_TIMEOUT {
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Returns whether the three nodes have closed their ports for QUIC, HTTP and etcd's API.
fn are_ports_free() -> bool {
    let is_closed = |port: u16| TcpStream::connect(("127.0.0.1", port)).is_err();
    (1..=3).all(|id| UdpSocket::bind(("127.0.0.1", 7000 + id)).is_ok() && is_closed(8000 + id) && is_closed(8060 + id))
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}

/// The commands of each ```console block.
fn console_blocks(text: &str) -> Vec<Vec<&str>> {
    let blocks = text.split("```console\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    blocks.map(|block| block.lines().filter_map(|line| line.strip_prefix("$ ")).collect()).collect()
}

/// A folder in which `make` and `target/release/kv-service` work as in the repository.
fn checkout() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    for name in ["Makefile", "scripts"] {
        symlink(root().join(name), directory.path().join(name)).unwrap();
    }
    std::fs::create_dir_all(directory.path().join("target/release")).unwrap();
    let program = Path::new(env!("CARGO_BIN_EXE_greeting")).with_file_name("kv-service");
    assert!(program.exists(), "{} is missing; run `make build` first", program.display());
    symlink(program, directory.path().join("target/release/kv-service")).unwrap();
    directory
}

/// Runs `make cluster …` until the cluster says how to use it.
fn start_cluster(command: &str, directory: &Path) -> Cluster {
    let turn = File::create(Path::new(env!("CARGO_TARGET_TMPDIR")).join("readme-ports")).unwrap();
    turn.lock().unwrap();
    assert!(TcpStream::connect("127.0.0.1:8001").is_err(), "port 8001 is in use: stop your cluster to run this test");
    let mut child = Command::new("bash")
        .args(["-c", &format!("exec {command} CARGO=true")])
        .current_dir(directory)
        .process_group(0)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let cluster = Cluster { make: child, _turn: turn };
    assert!(lines.any(|line| line.contains("Ctrl-C stops")), "`{command}` ended");
    std::thread::spawn(move || lines.for_each(drop));
    cluster
}

/// What a shell prints that reads these commands.
fn run(commands: &[&str], directory: &Path) -> String {
    let mut shell = Command::new("bash")
        .args(["-e", "-O", "expand_aliases"])
        .current_dir(directory)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    shell.stdin.take().unwrap().write_all(commands.join("\n").as_bytes()).unwrap();
    let output = shell.wait_with_output().unwrap();
    assert!(output.status.success(), "{commands:?} failed");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_readmes_commands_work_in_order() {
    let readme = std::fs::read_to_string(root().join("README.md")).unwrap();
    let blocks = console_blocks(&readme);
    let [start, use_it, quickstart, _etcdctl, compare, switch] = &blocks[..] else {
        panic!("test the new commands, too: {blocks:?}")
    };

    let directory = checkout();
    let _cluster = start_cluster(start[0], directory.path());
    let printed = run(use_it, directory.path());
    assert!(printed.trim_end().ends_with("hello again"), "{printed}");

    let greeting = Command::new(env!("CARGO_BIN_EXE_greeting")).output().unwrap();
    assert!(greeting.status.success(), "{}", String::from_utf8_lossy(&greeting.stderr));
    assert!(String::from_utf8_lossy(&greeting.stdout).contains("hello, world"));

    // Tests of their own run these three.
    assert_eq!(*quickstart, ["cargo run --release -p examples --bin quickstart"]);
    assert_eq!(*compare, ["make compare"]);
    assert_eq!(*switch, ["make switch"]);
}

mod needs_etcdctl {
    use super::*;

    #[test]
    #[ignore = "make test runs it if it can"]
    fn the_readmes_etcdctl_command_reads_what_the_earlier_commands_wrote() {
        let readme = std::fs::read_to_string(root().join("README.md")).unwrap();
        let [start, use_it, _, etcdctl, ..] = &console_blocks(&readme)[..] else { panic!("the README lacks commands") };
        let directory = checkout();
        let _cluster = start_cluster(start[0], directory.path());
        run(use_it, directory.path());
        assert_eq!(run(etcdctl, directory.path()), "greeting\nhello again\n");
    }
}

#[test]
fn the_readmes_program_is_the_example() {
    let readme = std::fs::read_to_string(root().join("README.md")).unwrap();
    let program = readme.split("```rust\n").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    assert!(include_str!("../src/bin/greeting.rs").ends_with(program), "copy one from the other");
}
