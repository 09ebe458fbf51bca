//! Listens for requests to stop the process: Ctrl-C, SIGTERM, or the exit of the supervisor.
//!
//! SIGHUP stops a command that belongs to a terminal, unless `nohup` has started the command. It does not stop a node
//! or the backup schedule, which listen for [`hang_ups`] instead.
//!
//! A supervisor holds the write end of this process's standard input. When the supervisor exits for any reason, the
//! kernel closes the pipe, and this process reads end of file.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

use crate::error::CliError;

/// The reason why the process was asked to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// The process received SIGINT, usually from Ctrl-C.
    Interrupt,
    /// The process received SIGTERM.
    Terminate,
    /// The process received SIGHUP, usually because its terminal was closed.
    HangUp,
    /// The supervisor has closed standard input.
    ParentGone,
}

/// A listener for requests to stop the process.
#[derive(Debug)]
pub struct Stop {
    interrupt: Signal,
    terminate: Signal,
    /// It is `None` if SIGHUP is no request to stop, and after the first SIGHUP: a closing terminal may send two.
    hang_up: Option<Signal>,
    /// Resolves at the end of standard input. It is `None` without `exit_with_parent`, and after it has resolved.
    parent: Option<oneshot::Receiver<()>>,
}

impl Stop {
    /// Installs handlers for SIGINT and SIGTERM, which then no longer kill the process. With `exit_with_parent`, the
    /// end of standard input also counts as a stop request. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// [`CliError::Io`] if a signal handler cannot be installed.
    pub fn listen(exit_with_parent: bool) -> Result<Stop, CliError> {
        let interrupt = signal(SignalKind::interrupt()).map_err(CliError::io("cannot listen for Ctrl-C"))?;
        let terminate = signal(SignalKind::terminate()).map_err(CliError::io("cannot listen for SIGTERM"))?;
        Ok(Stop { interrupt, terminate, hang_up: None, parent: exit_with_parent.then(end_of_input) })
    }

    /// Works like [`Stop::listen`] for a command that belongs to a terminal: SIGHUP also counts as a stop request,
    /// unless the process ignores that signal.
    ///
    /// # Errors
    /// [`CliError::Io`] if a signal handler cannot be installed.
    pub fn listen_in_terminal() -> Result<Stop, CliError> {
        let mut stop = Stop::listen(false)?;
        // A handler would undo `nohup`. Where this file is missing, SIGHUP therefore keeps its effect.
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        if ignores_hang_up(&status) == Some(false) {
            stop.hang_up = Some(hang_ups()?);
        }
        Ok(stop)
    }

    /// Waits for the next stop request. This method is cancel-safe.
    pub async fn requested(&mut self) -> StopReason {
        let Stop { interrupt, terminate, hang_up, parent } = self;
        let hung_up = async {
            match hang_up {
                Some(hang_up) => hang_up.recv().await,
                None => std::future::pending().await,
            }
        };
        let parent_gone = async {
            match parent {
                // Ignore the result, because the sender always sends before it is dropped.
                Some(gone) => drop(gone.await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = interrupt.recv() => StopReason::Interrupt,
            _ = terminate.recv() => StopReason::Terminate,
            _ = hung_up => {
                self.hang_up = None;
                StopReason::HangUp
            }
            () = parent_gone => {
                self.parent = None;
                StopReason::ParentGone
            }
        }
    }
}

/// Waits for a request to stop a command; see [`Stop::listen_in_terminal`].
///
/// # Errors
/// [`CliError::Io`] if a signal handler cannot be installed.
pub async fn requested() -> Result<StopReason, CliError> {
    Ok(Stop::listen_in_terminal()?.requested().await)
}

/// Installs a handler for SIGHUP, which then no longer kills the process. Must be called within a Tokio runtime.
///
/// # Errors
/// [`CliError::Io`] if the handler cannot be installed.
pub fn hang_ups() -> Result<Signal, CliError> {
    signal(SignalKind::hangup()).map_err(CliError::io("cannot listen for SIGHUP"))
}

/// Keeps the signals that other servers use, for example to reopen a log, from killing a process that runs for long. They
/// are only logged. Must be called within a Tokio runtime.
///
/// # Errors
/// [`CliError::Io`] if a handler cannot be installed.
pub fn ignore_other_signals() -> Result<(), CliError> {
    let others = [("SIGUSR1", SignalKind::user_defined1()), ("SIGUSR2", SignalKind::user_defined2())];
    for (name, kind) in others.into_iter().chain([("SIGALRM", SignalKind::alarm()), ("SIGIO", SignalKind::io())]) {
        let mut signals = signal(kind).map_err(CliError::io("cannot listen for a signal"))?;
        tokio::spawn(async move {
            while signals.recv().await.is_some() {
                tracing::warn!(signal = name, "signal ignored; send SIGTERM to stop the process");
            }
        });
    }
    Ok(())
}

/// Reads from the contents of `/proc/self/status` whether SIGHUP is ignored. It is the lowest bit of the mask.
fn ignores_hang_up(status: &str) -> Option<bool> {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    Some(u128::from_str_radix(mask.trim(), 16).ok()? & 1 == 1)
}

fn end_of_input() -> oneshot::Receiver<()> {
    let (sender, ended) = oneshot::channel();
    // Use a separate thread, because a blocking read would delay the runtime's shutdown.
    std::thread::spawn(move || {
        // The supervisor sends nothing. A read error counts as the end of the input.
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        // The receiver is gone if the process stops for another reason.
        let _ = sender.send(());
    });
    ended
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_under_nohup_is_recognised() {
        assert_eq!(ignores_hang_up("SigBlk:\t0000000000000000\nSigIgn:\t0000000000001001\n"), Some(true));
        assert_eq!(ignores_hang_up("SigBlk:\t0000000000000001\nSigIgn:\t0000000000001000\n"), Some(false));
        assert_eq!(ignores_hang_up(""), None);
    }
}
