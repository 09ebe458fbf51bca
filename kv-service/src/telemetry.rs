//! Writes the log, which consists of `tracing` events, to standard error. Standard output is reserved for results.
//!
//! ```text
//!   any thread ── line ──▶ queue ──▶ log thread ──▶ standard error
//!                           └─ full: the line is dropped and counted
//! ```
//!
//! Standard error may be a pipe that nobody reads, and a write to a full pipe blocks. Only the log thread may block on
//! it: if the engine's task blocked, the node would send no heartbeats. So all other output of a running node,
//! including panic messages, goes through the queue.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::sync::OnceLock;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anstream::{AutoStream, ColorChoice};
use clap::ValueEnum;
use serde::Deserialize;
use tracing::level_filters::LevelFilter;
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::EnvFilter;

use crate::error::ServiceError;

/// The maximum number of lines queued for standard error.
const LINES_WAITING_MAX: usize = 8192;
/// How long the process waits at exit for its last lines to be written.
const EXIT_TIMEOUT: Duration = Duration::from_millis(1500);

static DROPPED_LINES: OnceLock<ErrorCounter> = OnceLock::new();

#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// For people, coloured on a terminal
    #[default]
    Pretty,
    /// One JSON object per line
    Json,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Telemetry {
    level: String,
    format: LogFormat,
}

impl Telemetry {
    /// Checks the level: a single word, or directives such as `info,replica=debug`.
    pub(crate) fn new(level: &str, format: LogFormat) -> Result<Telemetry, ServiceError> {
        // The filter would take a misspelt level for a module name and log nothing.
        let is_known = level.split(',').all(|directive| {
            let word = directive.rsplit_once('=').map_or(directive, |(_, word)| word).trim();
            !word.is_empty() && word.parse::<LevelFilter>().is_ok()
        });
        if !is_known || EnvFilter::try_new(level).is_err() {
            return Err(ServiceError::Usage(format!(
                "--log-level is '{level}'; it must be error, warn, info, debug or trace, or directives such as \
                 info,replica=debug"
            )));
        }
        Ok(Telemetry { level: level.to_owned(), format })
    }

    /// Logs until the returned guard is dropped. Only the first call in a process installs a subscriber.
    pub(crate) fn start(&self) -> LogOutput {
        let queue = NonBlockingBuilder::default().buffered_lines_limit(LINES_WAITING_MAX).thread_name("log");
        let (writer, worker) = queue.finish(StandardError::default());
        DROPPED_LINES.get_or_init(|| writer.error_counter());
        log_panics(writer.clone());
        let builder = tracing_subscriber::fmt()
            // Only a directive that names the audit log turns it off.
            .with_env_filter(EnvFilter::new(format!("audit=info,{}", self.level)))
            .with_writer(writer)
            .with_ansi(AutoStream::choice(&io::stderr()) != ColorChoice::Never);
        let _ = match self.format {
            LogFormat::Pretty => builder.try_init(),
            LogFormat::Json => builder.json().flatten_event(true).try_init(),
        };
        LogOutput(Some(worker))
    }
}

/// Returns the number of lines that were dropped because standard error was not read.
pub(crate) fn dropped_lines() -> u64 {
    DROPPED_LINES.get().map_or(0, |counter| counter.dropped_lines() as u64)
}

/// A guard that writes the queued lines when it is dropped, also after a panic. It gives up after [`EXIT_TIMEOUT`].
#[must_use = "logging ends when this is dropped"]
pub(crate) struct LogOutput(Option<WorkerGuard>);

impl Drop for LogOutput {
    fn drop(&mut self) {
        let worker = self.0.take();
        // Dropping the worker can itself block on a write, so it also needs the timeout.
        finish_in_time(move || drop(worker));
    }
}

/// Writes the last line of the process to standard error. Gives up after [`EXIT_TIMEOUT`], so that the process exits
/// even if nobody reads the line.
pub(crate) fn print_last_line(line: String) {
    finish_in_time(move || eprintln!("{line}"));
}

fn finish_in_time(work: impl FnOnce() + Send + 'static) {
    let (done, finished) = mpsc::channel();
    let thread = thread::Builder::new().spawn(move || {
        work();
        // The receiver may have given up.
        let _ = done.send(());
    });
    if thread.is_ok() {
        // After a timeout the process ends without these lines.
        let _ = finished.recv_timeout(EXIT_TIMEOUT);
    }
}

/// A writer to standard error that also reports dropped lines. Only the log thread uses it.
#[derive(Default)]
struct StandardError {
    /// The number of dropped lines that have already been reported in the log.
    reported: u64,
}

impl Write for StandardError {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        io::stderr().write_all(line)?;
        // The queue has capacity again.
        let dropped = dropped_lines();
        if dropped > self.reported {
            tracing::warn!(lines = dropped - self.reported, "log lines were dropped: standard error was not read");
            // If the queue was full again, the warning was dropped too, and the next write repeats it.
            if dropped_lines() == dropped {
                self.reported = dropped;
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sends panics to the log thread. The default hook would write to standard error on the thread that panics.
fn log_panics(writer: NonBlocking) {
    std::panic::set_hook(Box::new(move |panic| {
        let thread = thread::current();
        let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or("without a name"));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            text += &backtrace.to_string();
        }
        // The write never fails: if the queue is full, the text is dropped and counted.
        let _ = writer.clone().write_all(text.as_bytes());
    }));
}
