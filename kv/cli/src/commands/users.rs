//! `kv-service user` and `kv-service auth`: users, their roles, and whether the cluster enforces them.

use std::ffi::OsString;

use clap::{Args, Subcommand};
use kv_client::protocol::{AuthReply, AuthRequest, ErrorCode, UserReply};
use kv_client::{Grant, HttpError, KeyRange, Scope, ShownName, UserRole};

use super::connection::Connection;
use super::context::CommandContext;
use super::credentials::new_password;
use super::output::table;
use crate::error::CliError;

#[derive(Args, Debug)]
pub struct UserArgs {
    #[command(subcommand)]
    command: UserCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Subcommand)]
enum UserCommand {
    /// Add a user without roles; a client certificate with this name acts as the user
    Add {
        /// The user: 1 to 255 bytes
        name: String,
        /// Ask for a password, or read it from standard input
        #[arg(long)]
        password: bool,
    },
    /// Remove a user
    Remove {
        /// The user
        name: String,
    },
    /// Set a user's password: ask for it, or read it from standard input
    Passwd {
        /// The user
        name: String,
        /// Remove the password instead
        #[arg(long)]
        remove: bool,
    },
    /// Give a user roles on the keys with a prefix, on a single key, or on a range
    Grant(RoleArgs),
    /// Revoke roles that were granted on exactly this prefix, key or range
    Revoke(RoleArgs),
    /// Print a new token of a user; it replaces the one with the same label
    Token {
        /// The user
        name: String,
        /// A label that distinguishes the user's tokens
        #[arg(long, default_value = "default")]
        label: String,
        /// Revoke the token instead
        #[arg(long)]
        revoke: bool,
    },
    /// List the users with their roles
    List,
}

#[derive(Args, Debug)]
struct RoleArgs {
    /// The user
    name: String,
    /// read, write or admin, or several with commas
    #[arg(value_parser = super::flags::lowercase)]
    roles: String,
    /// The prefix of the keys; '' for all keys, and with admin for the cluster
    prefix: OsString,
    /// Only the key PREFIX itself
    #[arg(long, group = "scope")]
    exact: bool,
    /// The keys from PREFIX to before this key
    #[arg(long, group = "scope", value_name = "KEY")]
    end: Option<OsString>,
    /// All keys from PREFIX on
    #[arg(long, group = "scope")]
    from_key: bool,
}

impl RoleArgs {
    fn scope(&self) -> Scope {
        let bytes = |text: &OsString| text.as_encoded_bytes().to_vec().into();
        let keys = KeyRange { start: bytes(&self.prefix), end: self.end.as_ref().map(bytes) };
        if self.exact {
            Scope::key(keys.start)
        } else if self.from_key || keys.end.is_some() {
            Scope::range(keys)
        } else {
            Scope::prefix(keys.start)
        }
    }
}

#[derive(Args, Debug)]
pub struct AuthArgs {
    #[command(subcommand)]
    command: AuthCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Subcommand)]
enum AuthCommand {
    /// Require a user with a suitable role for each request; run it as an admin
    Enable,
    /// Stop checking roles; the users are kept
    Disable,
    /// Show whether roles are checked, and list your own roles
    Status,
}

/// Runs a `user` command and prints its result. It may prompt for passwords.
///
/// # Errors
/// [`CliError::Usage`] if an argument is invalid, the errors of [`CommandContext::new`] and [`new_password`], and the
/// error of a failed request.
pub async fn user(arguments: UserArgs) -> Result<(), CliError> {
    let context = CommandContext::new(arguments.connection)?;
    context.check_one_cluster().await?;
    let request = match arguments.command {
        UserCommand::List => return list(&context).await,
        UserCommand::Add { name: user, password } => {
            AuthRequest::AddUser { user, password: password.then(new_password).transpose()? }
        }
        UserCommand::Remove { name: user } => AuthRequest::RemoveUser { user },
        UserCommand::Passwd { name: user, remove: true } => AuthRequest::RemovePassword { user },
        UserCommand::Passwd { name: user, remove: false } => {
            AuthRequest::SetPassword { user, password: new_password()? }
        }
        UserCommand::Grant(given) => {
            AuthRequest::Grant { roles: parse_roles(&given.roles)?, scope: given.scope(), user: given.name }
        }
        UserCommand::Revoke(given) => {
            AuthRequest::Revoke { roles: parse_roles(&given.roles)?, scope: given.scope(), user: given.name }
        }
        UserCommand::Token { name: user, label, revoke: false } => AuthRequest::CreateToken { user, label },
        UserCommand::Token { name: user, label, revoke: true } => AuthRequest::RevokeToken { user, label },
    };
    change(&context, &request, "").await
}

/// Runs an `auth` command and prints its result.
///
/// # Errors
/// The errors of [`CommandContext::new`], and the error of a failed request.
pub async fn auth(arguments: AuthArgs) -> Result<(), CliError> {
    let context = CommandContext::new(arguments.connection)?;
    context.check_one_cluster().await?;
    match arguments.command {
        AuthCommand::Enable => change(&context, &AuthRequest::Enable {}, "authentication is enabled").await,
        AuthCommand::Disable => change(&context, &AuthRequest::Disable {}, "authentication is disabled").await,
        AuthCommand::Status => {
            let reply = context.client.auth(context.timeout()).await?;
            let AuthReply { enabled, caller, grants } = &reply;
            let state = if *enabled { "enabled" } else { "disabled" };
            context.print(&reply, || format!("authentication is {state}; you are {caller}; roles: {}", roles(grants)))
        }
    }
}

/// Sends the request. Prints the new token if the reply has a token, and otherwise prints `done`.
async fn change(context: &CommandContext, request: &AuthRequest, done: &str) -> Result<(), CliError> {
    match context.client.change_auth(request, context.timeout()).await {
        Ok(reply) => context.print(&reply, || reply.token.as_ref().map_or(done, |token| &token.0).to_owned()),
        Err(HttpError::Api { code: ErrorCode::BadInput, message, .. }) => Err(CliError::Usage(message)),
        Err(error) => Err(context.explain(error.into()).await),
    }
}

async fn list(context: &CommandContext) -> Result<(), CliError> {
    let reply = context.client.users(context.timeout()).await?;
    let rows = reply.users.iter().map(|UserReply { name, has_password, tokens, grants, named_roles }| {
        let named = named_roles.iter().map(|role| {
            let grants = reply.named_roles.get(role).map(Vec::as_slice).unwrap_or_default();
            format!("{} ({})", ShownName(role), roles(grants))
        });
        let all: Vec<String> = grants.iter().map(Grant::to_string).chain(named).collect();
        let name = ShownName(name);
        format!("{name}\t{}\t{}\t{}", if *has_password { "yes" } else { "no" }, listed(tokens), listed(&all))
    });
    context.print(&reply, || table(std::iter::once("user\tpassword\ttokens\troles".to_owned()).chain(rows)))
}

fn roles(grants: &[Grant]) -> String {
    listed(&grants.iter().map(Grant::to_string).collect::<Vec<_>>())
}

fn listed(items: &[String]) -> String {
    if items.is_empty() { "none".to_owned() } else { items.join(", ") }
}

fn parse_roles(text: &str) -> Result<Vec<UserRole>, CliError> {
    let parse = |word| match word {
        "read" => Ok(UserRole::Read),
        "write" => Ok(UserRole::Write),
        "admin" => Ok(UserRole::Admin),
        _ => Err(CliError::Usage(format!("there is no role '{word}'; use read, write or admin"))),
    };
    text.split(',').map(parse).collect()
}
