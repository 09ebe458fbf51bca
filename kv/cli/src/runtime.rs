//! Runs a command on a Tokio runtime.

use std::io;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tokio::runtime::Builder;

/// How long the end of a command waits for abandoned blocking calls. A name lookup cannot be cancelled, and takes many
/// seconds while DNS is silent.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Builds the runtime with I/O and timers, and runs `task` on it.
///
/// Tokio's scheduler is generic over the task. With a boxed task it is compiled once, in this optimised crate.
///
/// # Errors
/// The operating system's error if it cannot create the runtime's threads or file descriptors.
pub fn block_on(mut builder: Builder, task: LocalBoxFuture<'_, ()>) -> io::Result<()> {
    let runtime = builder.enable_all().build()?;
    runtime.block_on(task);
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_command_ends_although_a_blocking_call_hangs() {
        let ((release, released), (start, started)) = (mpsc::channel(), mpsc::channel());
        let command = async move {
            tokio::task::spawn_blocking(move || (start.send(()), released.recv_timeout(30 * SHUTDOWN_TIMEOUT)));
            started.recv().unwrap();
        };
        block_on(Builder::new_current_thread(), Box::pin(command)).unwrap();
        assert!(release.send(()).is_ok(), "the command has waited for the call");
    }
}
