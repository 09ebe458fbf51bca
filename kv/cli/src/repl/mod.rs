//! `kv-service repl`: reads commands from a prompt or a pipe.
//!
//! Ctrl-C interrupts a command or discards the line, and Ctrl-D exits. In a pipe, a failed line is reported with its
//! number, the following lines are still executed, and the exit status is 1.

mod command;
mod editor;

use std::future::pending;
use std::io::{self, IsTerminal};
use std::time::Duration;

use futures_util::FutureExt;
use input::text::TextError;
use kv_api::EngineCatalog;
use kv_client::HttpError;
use kv_client::protocol::StatusReply;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use crate::commands::connection::Connection;
use crate::commands::context::CommandContext;
use crate::commands::nodes::role_name;
use crate::commands::output::{BAD, STRONG, paint};
use crate::error::CliError;
use command::{PromptCommand, help, parse};
use editor::LineEditor;

/// The timeout of the status request that is sent before each prompt.
const PROMPT_TIMEOUT: Duration = Duration::from_millis(300);

/// Executes commands from standard input until `exit` or the end of the input, and then closes the prompt's session.
///
/// # Errors
/// [`CliError::Failed`] if any line from a pipe failed, [`CliError::Io`] if the input or the terminal cannot be used,
/// and the errors of [`CommandContext::new`]. On a terminal, a failed command is only printed.
///
/// # Panics
/// If standard input is a terminal and the Tokio runtime is not multi-threaded.
pub async fn run(connection: Connection, engines: &EngineCatalog) -> Result<(), CliError> {
    let context = CommandContext::for_prompt(connection)?;
    context.check_one_cluster().await?;
    // A task of its own, because the prompt blocks this task while it waits for a line.
    let client = context.client.clone();
    let _discovery = ::runtime::spawn(async move { client.following_members(pending::<()>()).await }).abort_on_drop();
    let outcome = if io::stdin().is_terminal() {
        run_terminal(&context, engines).await
    } else {
        run_pipe(&context, engines).await
    };
    context.close().await;
    outcome
}

/// Executes a line. Returns false if the line is `exit`.
async fn execute(
    line: &str,
    context: &CommandContext,
    engines: &EngineCatalog,
    interrupt: Option<&mut Signal>,
) -> Result<bool, CliError> {
    match parse(line)? {
        None => {}
        Some(PromptCommand::Exit) => return Ok(false),
        Some(PromptCommand::Help { command }) => help(&command)?,
        Some(PromptCommand::Client(command)) => {
            let interrupted = command.interrupted();
            let interrupt = async {
                match interrupt {
                    Some(interrupt) => {
                        discard_earlier(interrupt);
                        interrupt.recv().await
                    }
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                _ = interrupt => {
                    eprintln!();
                    interrupted?;
                }
                outcome = command.run(context, engines) => outcome?,
            }
        }
    }
    Ok(true)
}

/// Discards an earlier Ctrl-C, which must not interrupt the next command.
fn discard_earlier(interrupt: &mut Signal) {
    while let Some(Some(())) = interrupt.recv().now_or_never() {}
}

async fn run_terminal(context: &CommandContext, engines: &EngineCatalog) -> Result<(), CliError> {
    let mut interrupt = signal(SignalKind::interrupt()).map_err(CliError::io("cannot listen for Ctrl-C"))?;
    let mut editor = LineEditor::new(context.client.clone())?;
    eprintln!("{}", banner(context, context.client.status(context.timeout().min(Duration::from_secs(2))).await));
    loop {
        let prompt = prompt(context.client.status(PROMPT_TIMEOUT).await);
        let line = tokio::task::block_in_place(|| editor.read(&prompt, &paint(STRONG, &prompt)))?;
        let Some(line) = line else { break };
        match execute(&line, context, engines, Some(&mut interrupt)).await {
            Ok(true) => {}
            Ok(false) => break,
            Err(error) => anstream::eprintln!("{} {error}", paint(BAD, "✗")),
        }
    }
    editor.save();
    Ok(())
}

async fn run_pipe(context: &CommandContext, engines: &EngineCatalog) -> Result<(), CliError> {
    let mut lines = lines_of_stdin();
    let (mut read, mut failed) = (0, 0);
    while let Some(line) = lines.recv().await {
        let line = line.map_err(CliError::text("cannot read the commands from standard input"))?;
        read += 1;
        match execute(&line, context, engines, None).await {
            Ok(true) => {}
            Ok(false) => break,
            Err(error) => {
                failed += 1;
                eprintln!("kv-service: line {read}: {error}");
            }
        }
    }
    if failed == 0 {
        return Ok(());
    }
    Err(CliError::Failed(format!("{failed} of {read} lines failed, see above; correct and repeat them")))
}

/// Returns the lines of standard input. A separate thread reads them, so that the wait does not delay the session's
/// renewal.
fn lines_of_stdin() -> mpsc::Receiver<Result<String, TextError>> {
    let (sender, lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        for line in input::text::lines(io::stdin().lock()) {
            // The receiver is gone after `exit`.
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    lines
}

fn banner(context: &CommandContext, status: Result<StatusReply, HttpError>) -> String {
    let cluster = match status {
        Ok(status) => format!(
            "{} cluster {}, {} members; connected to node {} ({}); {}",
            status.engine,
            status.cluster_id,
            status.members.len(),
            status.node_id,
            role_name(status.role),
            status.leader_id.map_or_else(|| "no leader".to_owned(), |leader| format!("node {leader} is the leader")),
        ),
        Err(error) => format!("no response from {} yet: {error}", context.connection.endpoints.join(", ")),
    };
    format!("{cluster}\n'help' lists the commands, Tab completes them, Ctrl-D leaves")
}

/// Returns the prompt, which shows the engine, the responding node and the leader.
fn prompt(status: Result<StatusReply, HttpError>) -> String {
    let Ok(StatusReply { engine, node_id, leader_id, .. }) = status else { return "no response> ".to_owned() };
    match leader_id {
        Some(leader) if leader == node_id => format!("{engine} node {leader}, leader> "),
        Some(leader) => format!("{engine} node {node_id}, leader {leader}> "),
        None => format!("{engine} node {node_id}, no leader> "),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[tokio::test]
    async fn an_earlier_interrupt_does_not_reach_the_next_command() {
        let [mut interrupt, mut witness] = [(); 2].map(|()| signal(SignalKind::user_defined1()).unwrap());
        let own = std::process::id().to_string();
        assert!(std::process::Command::new("kill").args(["-USR1", &own]).status().unwrap().success());
        witness.recv().await.unwrap();
        discard_earlier(&mut interrupt);
        assert!(interrupt.recv().now_or_never().is_none());
    }
}
