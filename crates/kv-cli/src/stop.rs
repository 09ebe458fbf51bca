//! Stop requests: Ctrl-C, SIGTERM, or the end of the supervisor.
//!
//! A supervisor holds the other end of the child's standard input. When it ends for any reason, the kernel closes that
//! end, and the child reads the end of its input.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

use crate::error::CliError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    Interrupt,
    Terminate,
    /// The supervisor has closed standard input.
    ParentGone,
}

#[derive(Debug)]
pub struct Stop {
    interrupt: Signal,
    terminate: Signal,
    /// Resolves at the end of standard input, if that is a reason to stop.
    parent: Option<oneshot::Receiver<()>>,
}

impl Stop {
    /// Starts to listen. With `exit_with_parent`, the end of standard input is a reason as well.
    pub fn listen(exit_with_parent: bool) -> Result<Stop, CliError> {
        let interrupt = signal(SignalKind::interrupt()).map_err(CliError::io("cannot listen for Ctrl-C"))?;
        let terminate = signal(SignalKind::terminate()).map_err(CliError::io("cannot listen for SIGTERM"))?;
        Ok(Stop { interrupt, terminate, parent: exit_with_parent.then(end_of_input) })
    }

    /// Waits for the next stop request. Cancel-safe.
    pub async fn requested(&mut self) -> StopReason {
        let Stop { interrupt, terminate, parent } = self;
        let parent_gone = async {
            match parent {
                // The sender always sends.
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

/// Waits for a stop request, once.
pub async fn requested() -> Result<StopReason, CliError> {
    Ok(Stop::listen(false)?.requested().await)
}

fn end_of_input() -> oneshot::Receiver<()> {
    let (sender, ended) = oneshot::channel();
    // Use a separate thread, because a blocking read would delay the runtime's shutdown.
    std::thread::spawn(move || {
        // The supervisor sends nothing. An error also means the end.
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        // The receiver is gone if the process stops for another reason.
        let _ = sender.send(());
    });
    ended
}
