//! The tasks that the driver, the receiver and the applier send to the transfers thread.

use consensus_api::{Membership, NodeId, SendSnapshot};

use crate::transfer::TransferMessage;

pub(crate) enum TransferTask {
    Message {
        from: NodeId,
        message: TransferMessage,
    },
    Send(SendSnapshot),
    /// The applier has reported an installation.
    Wake,
    /// The peers to be connected to from now on.
    PeersChanged(Membership),
    Finish,
}
