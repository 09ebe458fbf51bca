//! The commands for a running cluster. They work the same way on the command line and at the prompt.

use clap::Subcommand;
use kv_api::EngineCatalog;
use kv_client::HttpError;

use super::context::CommandContext;
use super::engine::{self, EngineArgs};
use super::keys::{self, CasArgs, DeleteArgs, GetArgs, PutArgs, ScanArgs, WriteArgs};
use super::members::{self, MembersArgs};
use super::nodes::{self, NodeArgs};
use super::txn::{self, TxnArgs};
use super::watch::{self, WatchArgs};
use crate::error::CliError;

#[derive(Clone, Debug, Subcommand)]
pub enum ClientCommand {
    /// Set a key's value
    #[command(visible_alias = "set")]
    Put(PutArgs),
    /// Print a key's value
    Get(GetArgs),
    /// Append to a key's value
    Append(WriteArgs),
    /// Remove a key, or with --prefix all keys with that prefix
    #[command(name = "del", visible_aliases = ["delete", "rm"])]
    Delete(DeleteArgs),
    /// Set a key's value if it has the value that you expect
    Cas(CasArgs),
    /// Compare keys, and then execute operations in one atomic step
    Txn(TxnArgs),
    /// List keys and values
    #[command(visible_alias = "ls")]
    Scan(ScanArgs),
    /// List keys without values: size, versions, revisions, session
    Kv(ScanArgs),
    /// Print every change as it happens, until Ctrl-C
    Watch(WatchArgs),
    /// Show the status of every endpoint's node
    Status(nodes::StatusArgs),
    /// Show the state of the log at every endpoint's node
    Log,
    /// List the members of the cluster; add, promote, demote, remove, replace one
    Members(MembersArgs),
    /// Show the consensus engine, switch to another, or list the engines' options
    Engine(EngineArgs),
    /// Measure the round trip to every endpoint
    Ping,
    /// Make a node start an election
    Prepare(NodeArgs),
    /// Transfer leadership
    Transfer(NodeArgs),
}

impl ClientCommand {
    /// Runs the command and prints its result. `engines` describes the engines that this program includes.
    ///
    /// # Errors
    /// [`CliError::Usage`] if an argument is invalid, and another [`CliError`] if the command fails. The error of a
    /// failed request passes through [`CommandContext::explain`].
    pub async fn run(self, context: &CommandContext, engines: &EngineCatalog) -> Result<(), CliError> {
        // The prompt has checked its endpoints at its start, and these commands check them after printing each node.
        if !context.is_prompt() && !matches!(self, ClientCommand::Status(_) | ClientCommand::Log | ClientCommand::Ping)
        {
            context.check_one_cluster().await?;
        }
        match self.execute(context, engines).await {
            Err(error) => Err(context.explain(error).await),
            done => done,
        }
    }

    async fn execute(self, context: &CommandContext, engines: &EngineCatalog) -> Result<(), CliError> {
        match self {
            ClientCommand::Put(arguments) => keys::put(arguments, context).await,
            ClientCommand::Get(arguments) => keys::get(arguments, context).await,
            ClientCommand::Append(arguments) => keys::append(arguments, context).await,
            ClientCommand::Delete(arguments) => keys::delete(arguments, context).await,
            ClientCommand::Cas(arguments) => keys::cas(arguments, context).await,
            ClientCommand::Txn(arguments) => txn::txn(arguments, context).await,
            ClientCommand::Scan(arguments) => keys::scan(arguments, context).await,
            ClientCommand::Kv(arguments) => keys::kv(arguments, context).await,
            ClientCommand::Watch(arguments) => watch::watch(arguments, context).await,
            ClientCommand::Status(arguments) => nodes::status(arguments, context, engines).await,
            ClientCommand::Log => nodes::log(context).await,
            ClientCommand::Members(arguments) => members::run(arguments, context).await,
            ClientCommand::Engine(arguments) => engine::run(arguments, context, engines).await,
            ClientCommand::Ping => nodes::ping(context).await,
            ClientCommand::Prepare(arguments) => nodes::prepare(arguments, context).await,
            ClientCommand::Transfer(arguments) => nodes::transfer(arguments, context).await,
        }
    }

    /// Returns the outcome to report if Ctrl-C interrupts the command. It is an error if the command may have changed
    /// something.
    pub(crate) fn interrupted(&self) -> Result<(), CliError> {
        use ClientCommand::{Append, Cas, Delete, Engine, Members, Prepare, Put, Transfer, Txn};
        match self {
            Members(arguments) if arguments.changes() => Err(CliError::Failed(
                "interrupted; finished steps remain, and the same command continues from there".to_owned(),
            )),
            Engine(arguments) if arguments.changes() => {
                Err(CliError::Failed("interrupted; 'engine' shows whether the switch has happened".to_owned()))
            }
            Put(_) | Append(_) | Delete(_) | Cas(_) | Txn(_) | Prepare(_) | Transfer(_) => {
                Err(HttpError::Unknown { reason: "interrupted".to_owned() }.into())
            }
            _ => Ok(()),
        }
    }
}
