//! The parts of a replica, as trait objects.
//!
//! The threads and queues of a replica are then compiled once, in this crate, instead of once for each combination of
//! engine, store, transport and state machine. The cost is one virtual call for each batch or message.

use std::sync::Arc;

use consensus_api::{LogStore, SnapshotStore, StateMachine, Transport};

/// The storage, the transport and the state machine that a replica runs on.
pub struct Parts {
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) machine: Box<dyn StateMachine>,
    pub(crate) snapshots: Arc<dyn SnapshotStore>,
    pub(crate) is_log_quick: bool,
}

impl Parts {
    /// Collects the parts of a replica. For a state machine without snapshots, pass
    /// [`NoSnapshots`](crate::NoSnapshots).
    pub fn new(
        log: Arc<impl LogStore>,
        transport: Arc<impl Transport>,
        machine: impl StateMachine,
        snapshots: Arc<impl SnapshotStore>,
    ) -> Parts {
        Parts { log, transport, machine: Box::new(machine), snapshots, is_log_quick: false }
    }

    /// Says whether the log never waits, as in memory. The engine's task then writes it, which saves two thread switches.
    #[must_use]
    pub fn with_quick_log(self, is_log_quick: bool) -> Parts {
        Parts { is_log_quick, ..self }
    }
}
