//! The client trait over the command line. Each request runs the program once.

use std::io;
use std::process::Stdio;

use async_trait::async_trait;
use kv_client::{Deleted, ScanPage};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use super::access::{Access, SESSION_TTL};
use super::{ApiClient, ApiWatch, Event, Write, text};
use crate::failure::{Failure, FailureKind};
use crate::program::program_at;

/// A longer value goes through standard input, because the system limits the length of an argument.
const ARGUMENT_BYTES_MAX: usize = 4096;

pub(super) struct CommandLine(pub(super) Access);

impl CommandLine {
    fn spawn(&self, arguments: &[&str]) -> Result<Child, Failure> {
        let Access { nodes, timeout, token, program, directory } = &self.0;
        let endpoints: Vec<&str> = nodes.iter().map(|node| node.http.as_str()).collect();
        let mut command = Command::from(program_at(program, directory));
        command.env("QUORATE_ENDPOINTS", endpoints.join(",")).envs(token.iter().map(|token| ("QUORATE_TOKEN", token)));
        command.args(arguments).arg(format!("--timeout-ms={}", timeout.as_millis()));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command.spawn().map_err(|error| Failure::new(FailureKind::NotApplied, error))
    }

    /// Runs a command to its end. Returns its output, which a command that fails may have as well, and its result.
    async fn execute(&self, arguments: &[&str], input: &str) -> Result<(String, Result<(), Failure>), Failure> {
        let mut child = self.spawn(arguments)?;
        if let Some(mut stdin) = child.stdin.take() {
            // A command that does not read its input says why in its error output.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        let output = child.wait_with_output().await.map_err(unknown)?;
        let result =
            if output.status.success() { Ok(()) } else { Err(Failure::of_command_output(&text(&output.stderr))) };
        Ok((text(&output.stdout), result))
    }

    /// Runs a command, and returns its output if it succeeds.
    async fn run(&self, arguments: &[&str], input: &str) -> Result<String, Failure> {
        let (output, result) = self.execute(arguments, input).await?;
        result.map(|()| output)
    }

    async fn run_with_value(&self, name: &str, key: &str, value: &str) -> Result<String, Failure> {
        match value.len() <= ARGUMENT_BYTES_MAX {
            true => self.run(&[name, key, value], "").await,
            false => self.run(&[name, key, "-"], value).await,
        }
    }

    /// The command fails for a missing key as well, but then it has printed the node's reply.
    async fn delete(&self, key: &str) -> Result<(), Failure> {
        let (output, result) = self.execute(&["delete", key, "--json"], "").await?;
        if serde_json::from_str::<Deleted>(&output).is_ok() { Ok(()) } else { result }
    }
}

fn unknown(error: io::Error) -> Failure {
    Failure::new(FailureKind::Unknown, error)
}

#[async_trait]
impl ApiClient for CommandLine {
    async fn get(&self, key: &str) -> Result<Option<String>, Failure> {
        match self.run(&["get", key], "").await {
            Err(failure) if failure.kind == FailureKind::Unknown => {}
            result => return result.map(Some),
        }
        // The command fails for a missing key as well. A scan tells the two cases apart.
        let output = self.run(&["scan", key, "--limit=1", "--json"], "").await?;
        let page: ScanPage = serde_json::from_str(&output).map_err(|error| unknown(error.into()))?;
        Ok(page.items.first().filter(|found| found.key.0 == key.as_bytes()).map(|found| text(&found.item.value)))
    }

    async fn write(&self, key: &str, write: &Write) -> Result<(), Failure> {
        match write {
            Write::Put(value) => self.run_with_value("put", key, value).await.map(drop),
            Write::Append(suffix) => self.run_with_value("append", key, suffix).await.map(drop),
            Write::Delete => self.delete(key).await,
            Write::Cas { from: Some(from), to } => self.run(&["cas", key, from, to], "").await.map(drop),
            Write::Cas { from: None, to } => self.run(&["put", key, to, "--if-absent"], "").await.map(drop),
        }
    }

    async fn open_session(&self) -> Result<(), Failure> {
        self.run(&["session", "open", "--ttl", &SESSION_TTL.as_secs().to_string()], "").await.map(drop)
    }

    async fn watch(&self, prefix: &str, from_revision: u64) -> Result<Box<dyn ApiWatch>, Failure> {
        let mut child = self.spawn(&["watch", prefix, "--from-revision", &from_revision.to_string()])?;
        let Some(stdout) = child.stdout.take() else { unreachable!("the output is a pipe") };
        Ok(Box::new(CommandWatch { child, lines: BufReader::new(stdout).lines() }))
    }
}

/// A running `kv-service watch`, which is killed on drop.
struct CommandWatch {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

#[async_trait]
impl ApiWatch for CommandWatch {
    async fn next(&mut self) -> Result<Event, Failure> {
        if let Some(line) = self.lines.next_line().await.map_err(unknown)? {
            return parse_event(&line)
                .ok_or_else(|| Failure::new(FailureKind::Unknown, format!("the line {line:?} is not an event")));
        }
        let mut errors = String::new();
        if let Some(stderr) = &mut self.child.stderr {
            stderr.read_to_string(&mut errors).await.map_err(unknown)?;
        }
        Err(Failure::of_command_output(&errors))
    }
}

/// Parses the revision, the kind, the key and the value, which are separated by tabs.
fn parse_event(line: &str) -> Option<Event> {
    let (revision, key, value) = match line.split('\t').collect::<Vec<_>>()[..] {
        [revision, "put", key, value] => (revision, key, Some(value.to_owned())),
        [revision, "delete", key] => (revision, key, None),
        _ => return None,
    };
    Some(Event { revision: revision.parse().ok()?, key: key.to_owned(), value })
}
