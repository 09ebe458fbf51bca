//! `kv-service verify`: makes a running node read all its data, and reports the damage.

use kv_cli::commands::connection::SlowConnection;
use kv_cli::commands::context::CommandContext;
use kv_client::protocol::VerifyReply;

use super::compact::post;
use crate::error::ServiceError;

/// Prints the report of the first node that responds. Fails afterwards if there is damage.
pub(crate) async fn run(flags: SlowConnection) -> Result<(), ServiceError> {
    let context = CommandContext::new(flags.connection)?;
    context.select_responding_node().await;
    let reply: VerifyReply = post(&context, "/v1/verify").await?;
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
