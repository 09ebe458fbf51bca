//! Runs the command of `lock`. **The command and all processes that it has started have ended before the session can expire,
//! and they do not outlive `lock`.**
//!
//! ```text
//!   lock ── pipe: each new deadline, signals, a loss ──▶ guard ──▶ command ──▶ its children
//! ```
//!
//! The guard is a second process of this program, so the guarantee holds even if `lock` is paused or killed. It has a name and a
//! process group of its own, so a signal for the program or for the job misses it. If it is killed, `lock` ends the command.
//!
//! | event | the remaining processes get |
//! | --- | --- |
//! | The command ends, the lock is lost, or the deadline is near. | SIGTERM, and SIGKILL after the grace period |
//! | `lock` or the guard is killed. | SIGKILL |
//!
//! The kernel stops a background group that reads from the terminal, so if standard input is a terminal, the command gets an
//! empty input instead.

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal, PipeWriter, Write};
use std::os::fd::AsRawFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitCode, ExitStatus, Stdio};
use std::time::Duration;

use ::runtime::time::since_boot;
use kv_client::HttpSession;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, test_kill_process_group, wait};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::unix::pipe;
use tokio::process::Child;
use tokio::time::{interval, sleep};

use super::signals::Signals;
use super::{descendants, ended_by, lost};
use crate::error::CliError;

/// The name under which the program is a guard. Its arguments are the pipe, the lock's name, and the command.
pub const PROGRAM_NAME: &str = "quorate-guard";
/// The longest time between SIGTERM and SIGKILL.
const GRACE_MAX: Duration = Duration::from_secs(2);
/// The grace period is at most the TTL divided by this number, so that most of a short TTL is left for renewals.
const GRACES_PER_TTL: u32 = 4;
/// SIGKILL precedes the earliest expiry by the grace period divided by this number, which is the time that the kernel gets.
const KILL_MARGINS_PER_GRACE: u32 = 4;
/// How often the guard reads the clock and looks for processes that have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const NOT_RENEWED: &str = "its session was not renewed in time";

/// A line from `lock` to the guard.
#[derive(Serialize, Deserialize)]
enum Message {
    /// The first message, and one after each renewal. The time is counted from the machine's boot.
    Deadline {
        kill_at: Duration,
        grace: Duration,
    },
    Signal(i32),
    Lost(String),
}

/// The handle by which `lock` controls its guard. Dropping it kills the command.
pub(super) struct Guard {
    process: Child,
    pipe: PipeWriter,
    /// The descendants that this process had before, from the shell that it has replaced.
    spared: Vec<Pid>,
}

impl Guard {
    /// Starts the guard, which starts `command` with `revision` as its fencing token.
    pub(super) fn spawn(name: &OsStr, command: &[OsString], revision: u64, session: &HttpSession) -> io::Result<Guard> {
        descendants::adopt_orphans()?;
        let (reader, pipe) = io::pipe()?;
        fcntl_setfd(&reader, FdFlags::empty())?;
        // A paused guard must not block this process.
        rustix::io::ioctl_fionbio(&pipe, true)?;
        // The link works even after an upgrade has replaced the file.
        let program = if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { std::env::current_exe()? };
        let mut guard = tokio::process::Command::new(program);
        guard.arg0(PROGRAM_NAME).arg(format!("/dev/fd/{}", reader.as_raw_fd())).arg(name).args(command);
        if io::stdin().is_terminal() {
            guard.stdin(Stdio::null());
        }
        let spared = descendants::list(&[]);
        let process = guard.env("QUORATE_LOCK_REVISION", revision.to_string()).process_group(0).spawn()?;
        let guard = Guard { process, pipe, spared };
        guard.on_renewed(session);
        Ok(guard)
    }

    pub(super) fn on_renewed(&self, session: &HttpSession) {
        let grace = GRACE_MAX.min(session.ttl() / GRACES_PER_TTL);
        // In this order, a pause between the two readings makes the deadline earlier.
        let expires_at = since_boot() + session.time_left();
        self.send(&Message::Deadline { kill_at: expires_at.saturating_sub(grace / KILL_MARGINS_PER_GRACE), grace });
    }

    /// Passes a signal on to the command's process group.
    pub(super) fn signal(&self, signal: Signal) {
        self.send(&Message::Signal(signal.as_raw()));
    }

    /// Makes the guard stop the command, and report this reason.
    pub(super) fn on_lost(&self, reason: String) {
        self.send(&Message::Lost(reason));
    }

    fn send(&self, message: &Message) {
        // A guard that has ended needs no message, and a guard that misses one stops the command at its deadline.
        let _ = (&self.pipe).write_all((serde_json::to_string(message).unwrap_or_default() + "\n").as_bytes());
    }

    /// Waits until the guard and all processes of the command have ended, and returns the exit code for `lock`. This method is
    /// cancel-safe.
    pub(super) async fn wait(&mut self) -> io::Result<ExitCode> {
        let status = self.process.wait().await?;
        // A guard that was killed has left the command to this process.
        while let left @ [_, ..] = &descendants::list(&self.spared)[..] {
            descendants::signal(left, Signal::KILL);
            sleep(POLL_INTERVAL).await;
        }
        Ok(exit_code(status))
    }
}

/// Runs the guard with the arguments after [`PROGRAM_NAME`]. Returns the command's exit code.
///
/// # Errors
/// [`CliError::NoSuchCommand`] if the command cannot be started, and [`CliError::Failed`] if the lock is lost.
pub async fn run(arguments: &[OsString]) -> Result<ExitCode, CliError> {
    let [pipe, name, program, rest @ ..] = arguments else {
        return Err(CliError::Usage("there is no command; name one after '--'".to_owned()));
    };
    // A service manager signals all processes at once, and `lock` passes its copy on.
    let _ignored = Signals::catch().map_err(CliError::io("cannot listen for signals"))?;
    descendants::adopt_orphans().map_err(CliError::io("cannot adopt the command's processes"))?;
    let pipe = pipe::OpenOptions::new().open_receiver(pipe).map_err(CliError::io("cannot open the guard's pipe"))?;
    let mut messages = BufReader::new(pipe).lines();
    let deadline = match receive(&mut messages).await {
        Some(Message::Deadline { kill_at, grace }) if since_boot() + grace < kill_at => (kill_at, grace),
        _ => return Err(lost(name, NOT_RENEWED)),
    };
    let command = Command::new(program).args(rest).process_group(0).spawn();
    let command = command.map_err(|source| CliError::NoSuchCommand { command: program.clone(), source })?;
    supervise(Pid::from_child(&command), deadline, messages).await.map(exit_code).map_err(|reason| lost(name, reason))
}

type Messages = Lines<BufReader<pipe::Receiver>>;

/// Returns the next message, or `None` if `lock` has ended. This function is cancel-safe.
async fn receive(messages: &mut Messages) -> Option<Message> {
    serde_json::from_str(&messages.next_line().await.ok()??).ok()
}

/// Returns once all processes have ended: the command's status if it has ended first, and otherwise why the lock is lost.
async fn supervise(
    command: Pid,
    (mut kill_at, mut grace): (Duration, Duration),
    mut messages: Messages,
) -> Result<ExitStatus, String> {
    let mut ticks = interval(POLL_INTERVAL);
    let outcome = loop {
        tokio::select! {
            biased;
            message = receive(&mut messages) => match message {
                Some(Message::Deadline { kill_at: at, grace: period }) => (kill_at, grace) = (at, period),
                Some(Message::Signal(number)) => {
                    // The group may just have ended.
                    let _ = Signal::from_named_raw(number).map(|signal| kill_process_group(command, signal));
                    // A command that has read from the terminal is stopped, and would never handle the signal.
                    let _ = kill_process_group(command, Signal::CONT);
                }
                Some(Message::Lost(reason)) => break Err(reason),
                None => {
                    kill_at = Duration::ZERO;
                    break Err("the process 'lock' was killed".to_owned());
                }
            },
            _ = ticks.tick() => match reap(command) {
                Some(status) => break Ok(status),
                None if since_boot() + grace >= kill_at => break Err(NOT_RENEWED.to_owned()),
                None => {}
            },
        }
    };
    let (kill_at, mut has_warned) = (kill_at.min(since_boot() + grace), false);
    loop {
        if since_boot() >= kill_at {
            signal_all(command, Signal::KILL);
        } else if !std::mem::replace(&mut has_warned, true) {
            signal_all(command, Signal::TERM);
        }
        reap(command);
        if test_kill_process_group(command).is_err() && descendants::list(&[]).is_empty() {
            return outcome;
        }
        ticks.tick().await;
    }
}

fn signal_all(command: Pid, signal: Signal) {
    match &descendants::list(&[])[..] {
        // The system has no list of processes, or the group has ended.
        [] => drop(kill_process_group(command, signal)),
        processes => descendants::signal(processes, signal),
    }
}

/// Collects the children that have ended, and returns the status of the command if it is among them.
fn reap(command: Pid) -> Option<ExitStatus> {
    let ended = Vec::from_iter(std::iter::from_fn(|| wait(WaitOptions::NOHANG).ok().flatten()));
    ended.into_iter().find(|(child, _)| *child == command).map(|(_, status)| ExitStatus::from_raw(status.as_raw()))
}

/// Returns the exit code as a shell does: the process's status, or 128 plus the signal that ended it.
fn exit_code(status: ExitStatus) -> ExitCode {
    match (status.code(), status.signal()) {
        // The cast is exact: an exit status has eight bits.
        (Some(code), _) => ExitCode::from(code as u8),
        (None, Some(signal)) => ended_by(signal),
        (None, None) => ExitCode::FAILURE,
    }
}
