//! Proposes requests as the service does: under the users that the proposing node has applied.

use consensus_api::{NodeId, RequestId};
use kv_machine::{Batch, Request};

use super::ClientError;
use crate::world::World;

/// Proposes a request at a node. Returns `None` if the node is down or paused. If the users change before the entry is
/// applied, the reply is [`AUTH_CHANGED_REPLY`](kv_machine::AUTH_CHANGED_REPLY).
pub(super) fn propose(
    world: &mut World,
    node: NodeId,
    request: impl Into<Request>,
) -> Result<Option<RequestId>, ClientError> {
    let Some(reader) = world.reader(node) else { return Ok(None) };
    let data = reader.auth().encode_batch(&Batch { requests: vec![request.into()] })?;
    Ok(world.propose(node, data)?)
}
