//! Entries that the state machine calls [quick](consensus_api::StateMachine::is_quick) are applied without any access to
//! the tables. The driver applies these entries on the engine's thread, where a slow disk would stop the heartbeats.

use consensus_api::{LogIndex, NodeId};

use super::{Violation, violated};

pub(super) fn applied(node: NodeId, first: LogIndex, table_accesses: u64) -> Result<(), Violation> {
    if table_accesses == 0 {
        return Ok(());
    }
    violated!("fast path", "node {node} accesses its tables {table_accesses} times for the quick entries from {first}")
}
