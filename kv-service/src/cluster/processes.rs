//! The child processes of a local cluster: starts them, forwards their output, and signals them.
//!
//! Only [`Process`] reaps its child, and it signals the child only before that. So a signal never reaches another
//! process that has got the same process id.

use std::path::Path;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc;

use super::nodes::NodePlan;
use super::{ClusterArgs, node_flags};
use crate::error::ServiceError;

/// The maximum length of a line of a node's output. A longer line is printed in pieces.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// An event on a node's standard output or standard error.
pub(super) enum Output {
    Line(Vec<u8>),
    /// The process has closed both streams, which it does only by exiting.
    Closed {
        pid: u32,
    },
}

/// The sender of all nodes' output. Each event has the id of its node.
pub(super) type OutputSender = mpsc::Sender<(u16, Output)>;

/// One run of a node.
pub(super) struct Process {
    pub(super) node: NodePlan,
    pub(super) pid: u32,
    child: Child,
    /// The node stops when this pipe is closed.
    input: Option<ChildStdin>,
    is_paused: bool,
    /// Whether `cluster kill` has ended the process.
    pub(super) is_killed: bool,
    /// Whether the process has exited and all its output has been printed.
    pub(super) has_ended: bool,
}

impl Process {
    pub(super) fn start(
        program: &Path,
        arguments: &ClusterArgs,
        node: NodePlan,
        output: OutputSender,
    ) -> Result<Process, ServiceError> {
        let mut command = Command::new(program);
        for variable in node_flags::variables() {
            command.env_remove(variable);
        }
        command.args(node.arguments(arguments)).arg("--exit-with-parent");
        command.process_group(0).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let id = node.id;
        let mut child = command.spawn().map_err(ServiceError::io(format!("cannot start node {id}")))?;
        let pid = child.id().unwrap_or_default();
        let (input, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        tokio::spawn(async move {
            tokio::join!(forward_lines(id, stdout, &output), forward_lines(id, stderr, &output));
            // The receiver lives as long as the cluster.
            let _ = output.send((id, Output::Closed { pid })).await;
        });
        Ok(Process { node, pid, child, input, is_paused: false, is_killed: false, has_ended: false })
    }

    /// Returns whether the process exists. It may be paused.
    pub(super) fn is_alive(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Pauses the process with SIGSTOP, or resumes it with SIGCONT. Does nothing if the process has been reaped.
    pub(super) fn set_paused(&mut self, is_paused: bool) -> std::io::Result<()> {
        if let Some(pid) = self.child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw) {
            kill_process(pid, if is_paused { Signal::STOP } else { Signal::CONT })?;
            self.is_paused = is_paused;
        }
        Ok(())
    }

    /// Kills the process with SIGKILL, and waits until it has exited.
    pub(super) async fn kill(&mut self) -> std::io::Result<()> {
        self.child.kill().await?;
        self.is_killed = true;
        Ok(())
    }

    /// Asks the node to stop. A paused node is resumed, so that it can react.
    pub(super) fn stop(&mut self) {
        drop(self.input.take());
        // If this fails, the node is killed after the grace period.
        let _ = self.set_paused(false);
    }

    /// Sends SIGKILL without waiting.
    pub(super) fn start_kill(&mut self) {
        // An error means that the process has exited.
        let _ = self.child.start_kill();
    }

    /// Reaps the process after [`Output::Closed`], and describes its exit status.
    pub(super) async fn reap(&mut self) -> String {
        let status = self.child.wait().await;
        self.has_ended = true;
        status.map_or_else(|error| error.to_string(), |status| status.to_string())
    }
}

async fn forward_lines(node: u16, stream: Option<impl AsyncRead + Unpin>, output: &OutputSender) {
    let Some(stream) = stream else { return };
    let mut stream = BufReader::new(stream);
    loop {
        let mut text = Vec::new();
        match (&mut stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut text).await {
            Ok(count) if count > 0 => {}
            _ => return,
        }
        text.pop_if(|last| *last == b'\n');
        if output.send((node, Output::Line(text))).await.is_err() {
            return;
        }
    }
}
