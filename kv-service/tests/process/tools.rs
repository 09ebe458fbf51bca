//! Other programs that tests use. `.ci/run` installs them.

use std::fs::File;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};

/// Whether this command succeeds. If not, says that the calling test is skipped.
pub fn is_installed(package: &str, command: &[&str]) -> bool {
    let works = succeeds(command);
    if !works {
        report_skipped(&format!("scripts/install-deps {package}"));
    }
    works
}

pub fn succeeds(command: &[&str]) -> bool {
    Command::new(command[0]).args(&command[1..]).output().is_ok_and(|output| output.status.success())
}

/// Says that the calling test is skipped, and how to run it.
pub fn report_skipped(remedy: &str) {
    let line = format!("skipped {}; to run it: {remedy}\n", std::thread::current().name().unwrap_or_default());
    // `cargo test` would hide the output of `eprintln!`. cargo-nextest hides all output, so `make test` prints a file.
    std::io::stderr().write_all(line.as_bytes()).unwrap();
    if let Some(path) = std::env::var_os("SKIPPED_TESTS_FILE") {
        File::options().create(true).append(true).open(path).unwrap().write_all(line.as_bytes()).unwrap();
    }
}

#[track_caller]
pub fn assert_succeeds(command: &mut Command) {
    let output = command.output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&text));
}

/// A program that is killed on drop, with its children.
pub struct Background(Child);

impl Background {
    pub fn start(command: &mut Command) -> Background {
        Background(command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        let _ = self.0.wait();
    }
}
