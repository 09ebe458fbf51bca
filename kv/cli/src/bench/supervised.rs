//! The dialogue of `--supervised`, with which `compare` aligns its faults and its readings with the measured time.
//!
//! ```text
//!   standard output   "ready"               "measuring"       "measured"    the report
//!   ──── connects, writes keys ──┬─ waits ─┬── warm-up ──┬── measured time ──┬── last reads ──▶
//!   standard input                      any line
//! ```

use runtime::time::sleep_until;
use tokio::sync::oneshot;

use super::pacing::Phases;
use crate::commands::output;
use crate::error::CliError;

/// Says that the load can begin, and waits for a line of input.
pub(super) async fn wait_for_start() -> Result<(), CliError> {
    let (sender, line) = oneshot::channel();
    // Use a separate thread, because a blocking read would delay the runtime's shutdown.
    std::thread::spawn(move || sender.send(std::io::stdin().lines().next()));
    output::line("ready")?;
    match line.await {
        Ok(Some(Ok(_))) => Ok(()),
        _ => Err(CliError::Failed("standard input ended before the start; leave out --supervised".to_owned())),
    }
}

/// Prints a line at the start and at the end of the measured time.
pub(super) async fn announce(phases: &Phases) -> Result<(), CliError> {
    sleep_until(phases.measured_from).await;
    output::line("measuring")?;
    sleep_until(phases.until().unwrap_or(phases.measured_from)).await;
    output::line("measured")
}
