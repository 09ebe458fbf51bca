//! `kv-service engine`: shows and switches the consensus engine of a running cluster, and lists the engines' options.

use clap::{Args, Subcommand};
use kv_api::EngineCatalog;
use kv_client::HttpError;
use kv_client::protocol::not_ready;
use kv_client::protocol::{EngineReply, ErrorCode, MemberReadiness, SwitchReply, SwitchRequest};

use super::context::CommandContext;
use super::flags::engine_name;
use super::options;
use super::output::{BAD, GOOD, paint, table};
use crate::error::CliError;

#[derive(Args, Clone, Debug)]
pub struct EngineArgs {
    #[command(subcommand)]
    command: Option<EngineCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum EngineCommand {
    /// Switch the running cluster to another engine
    Switch {
        /// The engine to switch to
        engine: String,
        /// Only show whether every member is ready; fail if one is not
        #[arg(long)]
        dry_run: bool,
        /// Switch even if a member is not ready; it follows when it returns
        #[arg(long, conflicts_with = "dry_run")]
        force: bool,
    },
    /// List the options that --engine-option can set; needs no running cluster
    Options {
        /// List only the options that a node with this engine accepts
        engine: Option<String>,
    },
}

impl EngineArgs {
    /// Returns whether the command may change the cluster.
    pub(crate) fn changes(&self) -> bool {
        matches!(self.command, Some(EngineCommand::Switch { dry_run: false, .. }))
    }
}

pub(crate) async fn run(
    arguments: EngineArgs,
    context: &CommandContext,
    engines: &EngineCatalog,
) -> Result<(), CliError> {
    match arguments.command {
        None => show(context).await,
        Some(EngineCommand::Options { engine }) => {
            options::list(engine.map(|name| engine_name(&name, engines)).as_deref(), engines, context)
        }
        Some(EngineCommand::Switch { engine, dry_run, force }) => {
            switch(&SwitchRequest { engine: engine_name(&engine, engines), dry_run, force }, context).await
        }
    }
}

async fn show(context: &CommandContext) -> Result<(), CliError> {
    let reply = context.client.engine(context.timeout()).await?;
    let EngineReply { engine, era, first_engine, can_switch_to, switch_targets, .. } = &reply;
    let targets = if switch_targets.is_empty() { can_switch_to.clone() } else { Some(switch_targets.join(" or ")) };
    context.print(&reply, || match &targets {
        Some(others) => format!("{engine}, era {era}; bootstrapped with {first_engine}, can switch to {others}"),
        None => format!("{engine}, era {era}; cannot switch"),
    })
}

async fn switch(request: &SwitchRequest, context: &CommandContext) -> Result<(), CliError> {
    let reply = context.client.switch_engine(request, context.timeout()).await.map_err(|error| match error {
        HttpError::Api { code: ErrorCode::BadInput, message, .. } => CliError::Usage(message),
        other => other.into(),
    })?;
    let SwitchReply { engine, era, switched, members } = &reply;
    let (to, problem) = (&request.engine, not_ready(members));
    let summary = match problem {
        Some(_) => String::new(),
        None if *switched => format!("switched to {engine}, era {era}"),
        None if engine == to => format!("{engine} runs already, era {era}"),
        None => format!("ready to switch from {engine} to {to}"),
    };
    context.print(&reply, || if request.dry_run { readiness_table(to, members) + &summary } else { summary })?;
    problem.map_or(Ok(()), |problem| Err(CliError::Failed(problem)))
}

fn readiness_table(to: &str, members: &[MemberReadiness]) -> String {
    let word = |response| match response {
        Some(true) => paint(GOOD, "yes"),
        Some(false) => paint(BAD, "no"),
        None => "unknown".to_owned(),
    };
    let rows = members.iter().map(|&MemberReadiness { id, reachable, caught_up }| {
        let has_engine = reachable.then_some(true);
        format!("{id}\t{}", [Some(reachable), has_engine, caught_up].map(word).join("\t"))
    });
    table(std::iter::once(format!("node\treachable\thas {to}\tcaught up")).chain(rows))
}
