//! The limits of an engine. At a limit, a request is rejected or the sender waits.

/// Bounds on memory and on messages in flight. Entries are measured with
/// [`Entry::size_bytes`](crate::Entry::size_bytes).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Limits {
    /// The maximum size of the entries in one message. A single larger entry is sent alone.
    pub message_bytes_max: usize,
    /// The maximum size of a command, in bytes. It must fit in a frame of the transport, with some space left for the
    /// rest of the message.
    pub command_bytes_max: usize,
    /// The maximum size of the entries that were sent to a peer and not acknowledged.
    pub inflight_bytes_max: usize,
    /// The maximum number of messages with entries that were sent to a peer and not acknowledged.
    pub inflight_messages_max: usize,
    /// The maximum number of entries that a leader has proposed and not committed. As many commands of each node may
    /// wait for these entries.
    pub uncommitted_entries_max: usize,
    /// The maximum size of the entries that a leader has proposed and not committed.
    pub uncommitted_bytes_max: usize,
    /// The maximum size of the cache of recent entries.
    pub cache_bytes_max: usize,
    /// The maximum size of the committed entries that wait for the state machine.
    pub unapplied_bytes_max: usize,
    /// The maximum number of reads of each node and mode that wait for a read index.
    pub reads_max: usize,
}

impl Limits {
    /// Returns these settings as `change` alters them. Use it in place of a struct expression, since later versions may
    /// add fields.
    #[must_use]
    pub fn with(mut self, change: impl FnOnce(&mut Limits)) -> Limits {
        change(&mut self);
        self
    }
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            message_bytes_max: 1 << 20,
            command_bytes_max: 7 << 20,
            inflight_bytes_max: 16 << 20,
            inflight_messages_max: 1024,
            uncommitted_entries_max: 4096,
            uncommitted_bytes_max: 64 << 20,
            cache_bytes_max: 96 << 20,
            unapplied_bytes_max: 32 << 20,
            reads_max: 65_536,
        }
    }
}
