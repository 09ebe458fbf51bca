//! `kv-service verify`: makes a running node read all its data, and reports the damage.

use hyper::Method;
use kv_cli::commands::connection::SlowConnection;
use kv_cli::commands::context::CommandContext;
use kv_client::protocol::VerifyReply;

use crate::error::ServiceError;

/// Prints the report of the first node that responds. Fails afterwards if there is damage.
pub(crate) async fn run(flags: SlowConnection) -> Result<(), ServiceError> {
    let context = CommandContext::new(flags.connection)?;
    context.select_responding_node().await;
    let timeout = context.timeout();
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
