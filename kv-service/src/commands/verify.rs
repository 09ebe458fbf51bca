//! `kv-service verify`: makes a running node read all its data, and reports the damage.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use hyper::Method;
use kv_cli::commands::context::{self, CommandContext, Connection};
use kv_cli::commands::credentials::CredentialArgs;
use kv_cli::commands::flags::millis;
use kv_client::protocol::VerifyReply;

use crate::error::ServiceError;

#[derive(Args, Clone, Debug)]
pub(crate) struct VerifyArgs {
    /// HTTP addresses of nodes; only the first node that responds is checked
    #[arg(
        long,
        env = "QUORATE_ENDPOINTS",
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        default_value = context::DEFAULT_ENDPOINTS
    )]
    endpoints: Vec<String>,
    /// Use HTTPS: the directory with ca.pem and, optionally, the certificate and key of a client or node
    #[arg(long, env = "QUORATE_TLS_DIR", value_name = "DIR")]
    tls_dir: Option<PathBuf>,
    #[command(flatten)]
    credentials: CredentialArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// How long the check may take, in milliseconds
    #[arg(long = "timeout-ms", value_name = "MS", default_value = "600000", value_parser = millis(1..=86_400_000))]
    timeout: Duration,
}

/// Prints the node's report. Fails afterwards if there is damage.
pub(crate) async fn run(arguments: VerifyArgs) -> Result<(), ServiceError> {
    let VerifyArgs { endpoints, tls_dir, credentials, json, timeout } = arguments;
    let context = CommandContext::new(Connection { endpoints, tls_dir, credentials, json, timeout })?;
    let reply: VerifyReply = match context.client.call(Method::POST, "/v1/verify", None::<&()>, timeout).await {
        Ok(reply) => reply,
        Err(error) => return Err(context.explain(error.into()).await.into()),
    };
    context.print(&reply, || text(&reply))?;
    if reply.damage.is_empty() {
        return Ok(());
    }
    Err(ServiceError::Failed(format!(
        "node {} has found damage, listed above; check its disk; the node deletes a damaged snapshot, restarts to \
         repair damaged tables, and stops if its log is damaged",
        reply.node_id
    )))
}

fn text(reply: &VerifyReply) -> String {
    let summary = format!("node {}: {} bytes checked", reply.node_id, reply.checked_bytes);
    match reply.damage.is_empty() {
        true => format!("{summary}, no damage"),
        false => format!("{summary}\ndamage: {}", reply.damage.join("\ndamage: ")),
    }
}
