//! The state that commands share: the client, the output format, and the session in which they write.

use std::io;
use std::time::{Duration, Instant};

use kv_client::protocol::{Consistency, ErrorCode};
use kv_client::{HttpClient, HttpError, HttpSession, ReadOptions, SessionId};
use serde::Serialize;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use super::connection::Connection;
use super::diagnosis;
use super::output;
use crate::error::CliError;

/// The time to live of the sessions that commands open for their writes.
pub(crate) const SESSION_TTL: Duration = Duration::from_secs(60);
/// The maximum time that a command waits to close its session. A session that was not closed expires.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The client and the settings with which a command sends requests and prints results.
#[derive(Debug)]
pub struct CommandContext {
    /// The client for the nodes in `--endpoints`.
    pub client: HttpClient,
    pub(crate) connection: Connection,
    /// At the prompt, all writes use this session, which is opened before the first write. On the command line each
    /// write opens its own session.
    prompt_session: Option<Mutex<Option<PromptSession>>>,
}

#[derive(Debug)]
struct PromptSession {
    session: HttpSession,
    /// The task that keeps the session alive. Dropping the set aborts the task.
    keep_alive: JoinSet<HttpError>,
}

impl CommandContext {
    /// Creates the context for a single command. It sends no request, but may prompt for a password.
    ///
    /// # Errors
    /// [`CliError::Usage`] if an endpoint is malformed or a password is missing, [`CliError::Tls`] if the files in
    /// `--tls-dir` cannot be loaded, and [`CliError::Io`] if the password cannot be read.
    pub fn new(connection: Connection) -> Result<CommandContext, CliError> {
        Ok(CommandContext { client: connection.client_of(&connection.endpoints)?, connection, prompt_session: None })
    }

    pub(crate) fn for_prompt(connection: Connection) -> Result<CommandContext, CliError> {
        Ok(CommandContext { prompt_session: Some(Mutex::default()), ..CommandContext::new(connection)? })
    }

    pub(crate) fn is_prompt(&self) -> bool {
        self.prompt_session.is_some()
    }

    /// Returns how long to wait for a response, which is the value of `--timeout-ms`.
    pub fn timeout(&self) -> Duration {
        self.connection.timeout
    }

    pub(crate) fn read(&self, consistency: Consistency) -> ReadOptions {
        ReadOptions { consistency, timeout: self.timeout() }
    }

    /// Prints `value` as JSON if `--json` is set, and otherwise the result of `text`.
    ///
    /// # Errors
    /// [`CliError::Io`] if the value cannot be serialized or standard output cannot be written.
    pub fn print(&self, value: &impl Serialize, text: impl FnOnce() -> String) -> Result<(), CliError> {
        print(self.connection.json, value, text)
    }

    /// Probes the nodes to find out why a request failed. Returns an error that names the cause (a wrong port, a
    /// removed node or a missing quorum), or `error` unchanged if no cause is found.
    pub async fn explain(&self, error: CliError) -> CliError {
        match error {
            CliError::Http(error) => diagnosis::explain(error, &self.connection).await,
            other => other,
        }
    }

    /// Runs `write` in a session, so that a request whose response is lost can be retried and still takes effect once.
    /// Uses `session` if it is given, or else the prompt's session, or else a temporary session. `write` receives the
    /// timeout for its request.
    pub(crate) async fn write<R>(
        &self,
        session: Option<SessionId>,
        write: impl AsyncFn(&HttpSession, Duration) -> Result<R, HttpError>,
    ) -> Result<R, HttpError> {
        let prompt = match (session, &self.prompt_session) {
            (Some(id), _) => {
                let deadline = Instant::now() + self.timeout();
                let session = self.client.resume_session(id, None, self.timeout()).await?;
                let left = deadline.saturating_duration_since(Instant::now()).max(self.timeout() / 4);
                return write(&session, left).await;
            }
            (None, None) => return self.write_in_new_session(write).await,
            (None, Some(prompt)) => prompt,
        };
        let session = self.prompt_session(prompt).await?;
        match write(&session, self.timeout()).await {
            // A request in an expired session never takes effect, so it can be repeated in a new session.
            Err(error) if error.code() == Some(ErrorCode::SessionExpired) => {
                prompt.lock().await.take();
                if session.has_ephemeral_keys() {
                    return Err(lost_keys());
                }
                write(&self.prompt_session(prompt).await?, self.timeout()).await
            }
            outcome => outcome,
        }
    }

    async fn write_in_new_session<R>(
        &self,
        write: impl AsyncFn(&HttpSession, Duration) -> Result<R, HttpError>,
    ) -> Result<R, HttpError> {
        let deadline = Instant::now() + self.timeout();
        // The session must outlive every attempt.
        let session = self.client.open_session(SESSION_TTL.max(2 * self.timeout()), self.timeout()).await?;
        let left = deadline.saturating_duration_since(Instant::now()).max(self.timeout() / 4);
        let outcome = write(&session, left).await;
        // Close the session unless the write got no response, in which case the close would only time out too.
        if outcome.as_ref().err().is_none_or(|error| error.code().is_some()) {
            let _ = session.close(self.timeout().min(CLOSE_TIMEOUT)).await;
        }
        outcome
    }

    async fn prompt_session(&self, prompt: &Mutex<Option<PromptSession>>) -> Result<HttpSession, HttpError> {
        let mut prompt = prompt.lock().await;
        if let Some(mut open) = prompt.take() {
            if open.keep_alive.try_join_next().is_none() {
                return Ok(prompt.insert(open).session.clone());
            }
            if open.session.has_ephemeral_keys() {
                return Err(lost_keys());
            }
        }
        let session = self.client.open_session(SESSION_TTL, self.timeout()).await?;
        let (kept, mut keep_alive) = (session.clone(), JoinSet::new());
        keep_alive.spawn(async move { kept.keep().await });
        *prompt = Some(PromptSession { session: session.clone(), keep_alive });
        Ok(session)
    }

    /// Closes the prompt's session, if it is open.
    pub(crate) async fn close(&self) {
        if let Some(prompt) = &self.prompt_session
            && let Some(open) = prompt.lock().await.take()
        {
            let _ = open.session.close(self.timeout().min(CLOSE_TIMEOUT)).await;
        }
    }
}

/// Returns the error for the first write after the prompt's session has expired and lost its ephemeral keys.
fn lost_keys() -> HttpError {
    HttpError::Api {
        status: ErrorCode::SessionExpired.status(),
        code: ErrorCode::SessionExpired,
        message:
            "session expired: its ephemeral keys are gone, and nothing was written; create the keys again, then repeat \
                  the command"
                .to_owned(),
        leader: None,
    }
}

/// Prints `value` as one line of JSON if `json` is true, and otherwise the result of `text` unless it is empty.
///
/// # Errors
/// [`CliError::Io`] if the value cannot be serialized or standard output cannot be written.
pub fn print(json: bool, value: &impl Serialize, text: impl FnOnce() -> String) -> Result<(), CliError> {
    if !json {
        let text = text();
        return if text.is_empty() { Ok(()) } else { output::line(&text) };
    }
    let line = serde_json::to_string(value).map_err(io::Error::from);
    output::line(&line.map_err(CliError::io("cannot write the result as JSON"))?)
}
