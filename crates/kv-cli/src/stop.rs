//! Listens for requests to stop the process: Ctrl-C, SIGTERM, or the exit of the supervisor.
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
    /// The supervisor has closed standard input.
    ParentGone,
}

/// A listener for requests to stop the process.
#[derive(Debug)]
pub struct Stop {
    interrupt: Signal,
    terminate: Signal,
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
        Ok(Stop { interrupt, terminate, parent: exit_with_parent.then(end_of_input) })
    }

    /// Waits for the next stop request. This method is cancel-safe.
    pub async fn requested(&mut self) -> StopReason {
        let Stop { interrupt, terminate, parent } = self;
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
            () = parent_gone => {
                self.parent = None;
                StopReason::ParentGone
            }
        }
    }
}

/// Waits for SIGINT or SIGTERM.
///
/// # Errors
/// [`CliError::Io`] if a signal handler cannot be installed.
pub async fn requested() -> Result<StopReason, CliError> {
    Ok(Stop::listen(false)?.requested().await)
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
