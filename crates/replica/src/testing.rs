//! Gives the fuzz targets and the tests of released formats access to the replica's own messages.

use serde::{Deserialize, Serialize};

use crate::early_reply::EarlyReplyMessage;
use crate::message::ReplicaMessage;
use crate::pressure::PressureMessage;

/// A message between replicas that does not concern their engines.
#[derive(Debug, Serialize, Deserialize)]
pub struct BulkMessage(ReplicaMessage);

/// A request for an early reply, or the reply.
#[derive(Debug, Serialize, Deserialize)]
pub struct EarlyReply(EarlyReplyMessage);

/// A marker or a report with which replicas measure their queues.
#[derive(Debug, Serialize, Deserialize)]
pub struct QueueMessage(PressureMessage);
