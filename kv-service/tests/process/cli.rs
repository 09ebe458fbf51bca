//! Runs the program as a command, to its end or in the background.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::time::Instant;

use local_cluster::program_at;
use serde_json::Value;

use crate::harness::{Cluster, POLL, TIMEOUT, signal};

/// The program under test.
pub const PROGRAM: &str = env!("CARGO_BIN_EXE_kv-service");

/// The program without settings from the environment, with its development certificates in `directory`.
pub fn program(directory: &Path) -> Command {
    program_at(PROGRAM.as_ref(), directory)
}

/// How a command has ended.
#[derive(Debug)]
pub struct Ended {
    pub status: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Ended {
    fn of(output: Output) -> Ended {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Ended { status: output.status.code(), stdout: text(&output.stdout), stderr: text(&output.stderr) }
    }

    /// Asserts success, and returns the output.
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.status, Some(0), "{}", self.stderr);
        self.stdout
    }

    #[track_caller]
    pub fn json(self) -> Value {
        serde_json::from_str(&self.ok()).unwrap()
    }

    /// Asserts this exit status and one error line with all of `words`; returns the line.
    #[track_caller]
    pub fn fails(self, status: i32, words: &[&str]) -> String {
        assert_eq!(self.status, Some(status), "{}", self.stderr);
        // A node logs to standard error as well.
        let errors: Vec<&str> = self.stderr.lines().filter(|line| line.starts_with("kv-service: ")).collect();
        assert_eq!(errors.len(), 1, "one error: {}", self.stderr);
        let missing = words.iter().find(|word| !errors[0].contains(**word));
        assert_eq!(missing, None, "in {}", errors[0]);
        errors[0].to_owned()
    }
}

/// Runs a command to its end, for at most [`TIMEOUT`].
#[track_caller]
pub fn run(command: &mut Command) -> Ended {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let since = Instant::now();
    while child.try_wait().unwrap().is_none() {
        if since.elapsed() > TIMEOUT {
            child.kill().unwrap();
            panic!("did not end: {command:?}");
        }
        std::thread::sleep(POLL);
    }
    Ended::of(child.wait_with_output().unwrap())
}

/// Runs a command that reads these lines.
pub fn run_with_input(command: &mut Command, lines: &str) -> Ended {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
    Ended::of(child.wait_with_output().unwrap())
}

/// A command in the background, and its output.
pub struct Running {
    pub child: Child,
    out: BufReader<ChildStdout>,
}

impl Running {
    pub fn start(command: &mut Command) -> Running {
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let out = BufReader::new(child.stdout.take().unwrap());
        Running { child, out }
    }

    /// The next line; an empty one at the end.
    pub fn line(&mut self) -> String {
        let mut line = String::new();
        self.out.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    /// Ctrl-C; returns the exit status.
    pub fn interrupt(mut self) -> Option<i32> {
        signal(self.child.id(), "INT");
        self.child.wait().unwrap().code()
    }
}

impl Cluster {
    /// A command with the endpoints of all running nodes.
    pub fn kv(&self, arguments: &[&str]) -> Command {
        self.kv_at(&self.running(), arguments)
    }

    /// A command with the endpoints of these nodes.
    pub fn kv_at(&self, nodes: &[u64], arguments: &[&str]) -> Command {
        let endpoints: Vec<String> = nodes.iter().map(|id| self.http(*id)).collect();
        let mut command = program(self.directory.path());
        command.env("QUORATE_ENDPOINTS", endpoints.join(",")).args(arguments);
        command
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub fn output_of(&self, line: &str) -> String {
        run(&mut self.kv(&line.split(' ').collect::<Vec<_>>())).ok()
    }

    /// Sends these lines to `repl`.
    pub fn repl(&self, lines: &str, flags: &[&str]) -> Ended {
        run_with_input(&mut self.kv(&[&["repl"], flags].concat()), lines)
    }
}
