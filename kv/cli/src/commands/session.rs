//! `session open | keep | close | list`: sessions for keys that vanish with their owner.
//!
//! ```text
//!   id=$(kv-service session open --ttl 30)         expires after 30 s …
//!   kv-service session keep $id --ttl 30 &         … unless this renews it
//!   kv-service put service/a here --ephemeral --session $id
//!   kv-service session close $id                   removes service/a
//!   kv-service session list                        the open sessions of all clients
//! ```

use std::io::IsTerminal;
use std::net::IpAddr;
use std::time::Duration;

use clap::{Args, Subcommand};
use kv_client::protocol::Consistency;
use kv_client::{HttpSession, SessionId, SessionInfo, SessionPage};
use serde_json::json;

use super::connection::Connection;
use super::context::CommandContext;
use super::flags::seconds;
use super::output::table;
use crate::error::CliError;
use crate::stop;

#[derive(Clone, Debug, Subcommand)]
pub enum SessionCommand {
    /// Open a session, and print its id
    Open {
        #[command(flatten)]
        lifetime: Lifetime,
        #[command(flatten)]
        connection: Connection,
    },
    /// Keep a session alive until Ctrl-C, or renew it once
    Keep {
        /// The session's id
        session: SessionId,
        /// Renew the session once, and exit
        #[arg(long)]
        once: bool,
        /// The new time to live, in seconds or with a unit; by default it stays as it is
        #[arg(long, value_name = "TIME", value_parser = seconds(1..=86_400))]
        ttl: Option<Duration>,
        #[command(flatten)]
        connection: Connection,
    },
    /// End sessions and remove their ephemeral keys
    Close {
        /// The ids of the sessions
        #[arg(required_unless_present = "client")]
        sessions: Vec<SessionId>,
        /// All sessions that were opened from this IP address
        #[arg(long, value_name = "ADDRESS", conflicts_with = "sessions")]
        client: Option<IpAddr>,
        #[command(flatten)]
        connection: Connection,
    },
    /// List the open sessions of all clients
    List {
        /// The maximum number of sessions to list
        #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=65_536))]
        limit: u32,
        #[command(flatten)]
        connection: Connection,
    },
}

#[derive(Args, Clone, Copy, Debug)]
pub struct Lifetime {
    /// The time after which a session expires unless it is renewed, in seconds or with a unit
    #[arg(long, value_name = "TIME", default_value = "60", value_parser = seconds(1..=86_400))]
    pub(crate) ttl: Duration,
}

/// Runs a `session` command and prints its result. Without `--once`, `session keep` runs until Ctrl-C or SIGTERM.
///
/// # Errors
/// The errors of [`CommandContext::new`], and the error of a failed request after [`CommandContext::explain`]. `session
/// keep` also fails if the session has expired or was closed.
pub async fn run(command: SessionCommand) -> Result<(), CliError> {
    let (SessionCommand::Open { connection, .. }
    | SessionCommand::Keep { connection, .. }
    | SessionCommand::Close { connection, .. }
    | SessionCommand::List { connection, .. }) = &command;
    let context = CommandContext::new(connection.clone())?;
    context.check_one_cluster().await?;
    match execute(command, &context).await {
        Err(error) => Err(context.explain(error).await),
        done => done,
    }
}

async fn execute(command: SessionCommand, context: &CommandContext) -> Result<(), CliError> {
    let object = |session: &HttpSession| json!({ "session": session.id(), "ttl_ms": u64::try_from(session.ttl().as_millis()).unwrap_or(u64::MAX) });
    match command {
        SessionCommand::Open { lifetime, .. } => {
            let session = context.client.open_session(lifetime.ttl, context.timeout()).await?;
            context.print(&object(&session), || session.id().to_string())
        }
        SessionCommand::Keep { session, once, ttl, .. } => {
            let session = context.client.resume_session(session, ttl, context.timeout()).await?;
            if once {
                return context.print(&object(&session), || format!("renewed for {} s", session.ttl().as_secs_f64()));
            }
            hold(&session, "keeping the session alive until Ctrl-C").await
        }
        SessionCommand::Close { client: Some(client), .. } => {
            let all = list(context, usize::MAX).await?.sessions;
            let of_client = all.into_iter().filter(|session| session.client == client.to_canonical());
            close(of_client.map(|session| session.session).collect(), context).await
        }
        SessionCommand::Close { sessions, client: None, .. } => close(sessions, context).await,
        SessionCommand::List { limit, .. } => {
            // The cast is exact on machines with 32 bits or more.
            let page = list(context, limit as usize).await?;
            if page.more && !context.connection.json {
                eprintln!("kv-service: there are more sessions; raise --limit");
            }
            context.print(&page, || table(std::iter::once(HEADER.to_owned()).chain(page.sessions.iter().map(row))))
        }
    }
}

const HEADER: &str = "session\tclient\tttl\tidle\tkeys";

fn row(session: &SessionInfo) -> String {
    let SessionInfo { session, client, ttl_ms, idle_ms, keys } = session;
    format!("{session}\t{client}\t{} s\t{} s\t{keys}", ttl_ms / 1000, idle_ms / 1000)
}

/// Returns the first open sessions, at most `limit`.
async fn list(context: &CommandContext, limit: usize) -> Result<SessionPage, CliError> {
    let mut all = SessionPage::default();
    loop {
        let after = all.sessions.last().map(|last| last.session);
        let page = context.client.sessions(after, context.read(Consistency::Linearizable)).await?;
        all.sessions.extend(page.sessions);
        all.more = page.more || all.sessions.len() > limit;
        if !page.more || all.sessions.len() >= limit {
            all.sessions.truncate(limit);
            return Ok(all);
        }
    }
}

async fn close(sessions: Vec<SessionId>, context: &CommandContext) -> Result<(), CliError> {
    let mut ended = 0;
    for session in &sessions {
        ended += usize::from(context.client.end_session(*session, context.timeout()).await?.ended);
    }
    context.print(&json!({ "ended": ended }), || match (ended, sessions.len()) {
        (0, 1) => "it had ended before".to_owned(),
        (1, _) => "ended 1 session".to_owned(),
        _ => format!("ended {ended} sessions"),
    })
}

/// Keeps a session alive until this process is asked to stop.
pub(crate) async fn hold(session: &HttpSession, note: &str) -> Result<(), CliError> {
    if std::io::stderr().is_terminal() {
        eprintln!("{note}");
    }
    tokio::select! {
        stopped = stop::requested() => stopped.map(drop),
        lost = session.keep() => Err(lost.into()),
    }
}
