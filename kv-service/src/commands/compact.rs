//! `kv-service compact` and `kv-service defragment`: give up the history, and free its space at once.

use clap::Args;
use hyper::Method;
use kv_cli::commands::connection::{Connection, SlowConnection};
use kv_cli::commands::context::CommandContext;
use kv_client::protocol::{CompactReply, DefragmentReply};
use serde::de::DeserializeOwned;

use crate::error::ServiceError;

#[derive(Args, Clone, Debug)]
pub(crate) struct CompactArgs {
    /// The oldest revision to keep [default: the current revision]
    revision: Option<u64>,
    #[command(flatten)]
    connection: Connection,
}

pub(crate) async fn compact(arguments: CompactArgs) -> Result<(), ServiceError> {
    let context = CommandContext::new(arguments.connection)?;
    context.check_one_cluster().await?;
    let query = arguments.revision.map(|revision| format!("?revision={revision}")).unwrap_or_default();
    let reply: CompactReply = post(&context, &format!("/v1/compact{query}")).await?;
    Ok(context.print(&reply, || format!("the history before revision {} is compacted", reply.revision))?)
}

/// Defragments the first node that responds.
pub(crate) async fn defragment(flags: SlowConnection) -> Result<(), ServiceError> {
    let context = CommandContext::new(flags.connection)?;
    context.select_responding_node().await;
    let reply: DefragmentReply = post(&context, "/v1/defragment").await?;
    Ok(context.print(&reply, || format!("node {}: its tables have {} bytes", reply.node_id, reply.tables_bytes))?)
}

/// Sends a POST without a body.
pub(super) async fn post<R: DeserializeOwned>(context: &CommandContext, path: &str) -> Result<R, ServiceError> {
    match context.client.call(Method::POST, path, None::<&()>, context.timeout()).await {
        Ok(reply) => Ok(reply),
        Err(error) => Err(context.explain(error.into()).await.into()),
    }
}
