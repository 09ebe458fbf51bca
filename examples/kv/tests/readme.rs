//! Runs the commands of the README and of the operator's tutorial in order, as a new user would. Only compilation is
//! left out.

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

/// A running `make demo` or `make cluster`. Dropping it stops its processes.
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

/// Returns whether the three nodes have closed their ports for peers, native clients, HTTP and etcd's API.
fn are_ports_free() -> bool {
    let is_closed = |port: u16| TcpStream::connect(("127.0.0.1", port)).is_err();
    (1..=3).all(|id| {
        UdpSocket::bind(("127.0.0.1", 7000 + id)).is_ok()
            && [7000 + id, 8000 + id, 8060 + id].into_iter().all(is_closed)
    })
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}

/// The commands of each ```console block.
fn console_blocks(text: &str) -> Vec<Vec<&str>> {
    let blocks = text.split("```console\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    blocks.map(|block| block.lines().filter_map(|line| line.strip_prefix("$ ")).collect()).collect()
}

/// A folder in which `make` and the programs in `target` work as in the repository. The programs of this build also
/// stand in for those of the profile `demo`.
fn checkout() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    for name in ["Makefile", "scripts", "docs"] {
        symlink(root().join(name), directory.path().join(name)).unwrap();
    }
    for (profile, names) in [("demo", ["kv-service", "simulator"]), ("debug", ["kv-service", "greeting"])] {
        let folder = directory.path().join("target").join(profile);
        std::fs::create_dir_all(&folder).unwrap();
        for name in names {
            let program = Path::new(env!("CARGO_BIN_EXE_greeting")).with_file_name(name);
            assert!(program.exists(), "{} is missing; run `cargo build` first", program.display());
            symlink(program, folder.join(name)).unwrap();
        }
    }
    directory
}

/// Runs `make demo` or `make cluster …` until the cluster says how to use it.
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
        .env("CARGO", "true")
        .env_remove("MAKEFLAGS")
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
    let [demo, use_demo, start, use_it, _etcdctl, switch, test, compare] = &blocks[..] else {
        panic!("test the new commands, too: {blocks:?}")
    };
    let directory = checkout();

    let cluster = start_cluster(demo[0], directory.path());
    let printed = run(use_demo, directory.path());
    assert!(printed.contains(" is partitioned") && printed.contains("hello again"), "{printed}");
    run(&["make diagram"], directory.path());
    let diagram = std::fs::read_to_string(directory.path().join("target/diagram.html")).unwrap();
    assert!(diagram.contains("raft") && diagram.contains("paxos"));
    drop(cluster);

    let _cluster = start_cluster(start[0], directory.path());
    let printed = run(use_it, directory.path());
    assert!(printed.contains("node 1 is restarted\n") && printed.contains("hello, world"), "{printed}");

    // A person types slowly enough for the restarted node to catch up, so the test waits for that.
    let (alias, wait) = (use_it[0], "for _ in {1..100}; do kv engine switch paxos --dry-run && break; sleep 0.1; done");
    run(&[&[alias, wait], &switch[..]].concat(), directory.path());
    assert!(run(&[alias, "kv status"], directory.path()).contains("paxos cluster"));

    // A test of its own runs the first command, and this test is a part of the second.
    assert_eq!(*compare, ["make compare"]);
    assert_eq!(*test, ["make test"]);
}

mod needs_etcdctl {
    use super::*;

    #[test]
    #[ignore = "make test runs it if it can"]
    fn the_readmes_etcdctl_command_reads_what_the_earlier_commands_wrote() {
        let readme = std::fs::read_to_string(root().join("README.md")).unwrap();
        let blocks = console_blocks(&readme);
        let [_, _, start, use_it, etcdctl, ..] = &blocks[..] else { panic!("the README lacks commands") };
        let directory = checkout();
        let _cluster = start_cluster(start[0], directory.path());
        run(use_it, directory.path());
        assert_eq!(run(etcdctl, directory.path()), "greeting\nhello, world\n");
    }
}

#[test]
fn the_readmes_state_machine_is_the_example() {
    let readme = std::fs::read_to_string(root().join("README.md")).unwrap();
    let program = readme.split("```rust\n").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    assert!(include_str!("../../embedding/src/main.rs").contains(program), "copy one from the other");
}

mod operators_tutorial {
    use super::*;

    /// Waits as a person would, until node 4 has caught up and the leader has noticed the loss of node 3.
    const WAIT: &str = "until kv get greeting --endpoints 127.0.0.1:8004 && kv members | grep '^3 .*unreachable'; do \
                        ((SECONDS < 60)) || exit 1; sleep 0.1; done";
    /// The tutorial's last command, which is part of a sentence.
    const CLEAN_UP: &str = "rm -r quorate-cluster/raft-3 first.snap";

    /// A node that runs in a terminal of its own. Dropping it kills the node.
    struct Node(Child);

    impl Node {
        fn start(command: &str, directory: &Path) -> Node {
            let script = format!("exec {command}");
            Node(Command::new("bash").args(["-c", &script]).current_dir(directory).spawn().unwrap())
        }
    }

    impl Drop for Node {
        fn drop(&mut self) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }

    #[test]
    fn the_commands_replace_a_lost_node_and_print_what_the_page_shows() {
        let tutorial = std::fs::read_to_string(root().join("docs/tutorials/operate.md")).unwrap();
        let blocks = console_blocks(&tutorial);
        let [start, write, lose, join, members, replace, read, fail_again] = &blocks[..] else {
            panic!("test the new commands, too: {blocks:?}")
        };
        let directory = checkout();
        // Each block gets a new shell, so the alias is defined again.
        let alias = write[0];
        let check = |commands: &[&str], shown: &[&str]| {
            let printed = run(&[&[alias][..], commands].concat(), directory.path());
            for &text in shown {
                assert!(tutorial.contains(text), "the tutorial does not show {text:?}");
                assert!(printed.contains(text), "{commands:?} did not print {text:?}: {printed}");
            }
        };

        let cluster = start_cluster(start[0], directory.path());
        check(&write[1..], &["version 1, revision 1\n", "first.snap: index "]);
        check(&lose[..], &["node 3 is killed\n", "version 2, revision 2\n"]);

        let node = Node::start(join[0], directory.path());
        run(&[alias, WAIT], directory.path());
        check(&members[..], &["127.0.0.1:7003  voter    unreachable\n", "127.0.0.1:7004  learner"]);
        check(&replace[..], &["node 4 votes instead of node 3; version 3: voters 1 2 4\n"]);
        check(&read[..], &["still here"]);
        check(&fail_again[..], &["node 1 is killed\n", "version 3, revision 3\n", "node 1 is restarted\n"]);

        drop(node);
        drop(cluster);
        assert!(tutorial.contains(CLEAN_UP));
        run(&[CLEAN_UP], directory.path());
    }
}
