//! Encodes the commands that the [proposer](replica::proposer) has admitted together as one entry.

use std::time::Duration;

use bytes::Bytes;
use consensus_api::{Pressure, Queue, Rejection, ReplicatedLog, RequestError};
use replica::proposer::{INITIAL_COMMANDS_OF_UNKNOWN_COST, Proposer, Target};
use runtime::time::Instant;

use super::handle::Shared;
use super::propose::{KeyedCommand, reply_of};
use crate::machine::{CommandBatch, Format, Outcome, Terms};

/// An entry is applied as a whole, so reads and the replies to its first commands wait for all of its bytes.
const ENTRY_BYTES_MAX: usize = 256 << 10;

pub(super) enum Proposed {
    Done(Result<Bytes, RequestError>),
    /// The command has not got an entry, so its caller may submit it again.
    Refused(Box<KeyedCommand>, Rejection),
}

impl Target for Shared {
    type Command = KeyedCommand;
    type Reply = Proposed;
    type Key = ();
    /// The bytes of the commands.
    type Size = usize;

    const INITIAL_COMMANDS: usize = INITIAL_COMMANDS_OF_UNKNOWN_COST;

    fn proposer(&self) -> &Proposer<Shared> {
        &self.proposer
    }

    fn size_bytes(command: &KeyedCommand) -> usize {
        command.batched().size_bytes()
    }

    fn fits(&self, bytes: &mut usize, command: &KeyedCommand) -> bool {
        *bytes += Shared::size_bytes(command);
        *bytes <= ENTRY_BYTES_MAX.min(self.settings.limits.command_bytes_max / 2)
    }

    fn current_pressure(&self) -> Pressure {
        self.replica.pressure()
    }

    async fn execute(
        &self,
        (): &(),
        batch: Vec<KeyedCommand>,
        deadline: Instant,
    ) -> Result<Vec<Proposed>, RequestError> {
        let (progress, commands) = (&self.session.progress, batch.iter().map(KeyedCommand::batched).collect());
        let terms = Terms {
            keys_max: progress.keys_max(),
            version: progress.build.version,
            checksum: progress.build.checksum(batch.iter().map(|command| command.encoded.exact_hash)),
            ages: Some(*progress.ages.lock()),
        };
        let encoded =
            CommandBatch { format: Format::default(), key_ttl_ms: self.key_ttl_ms(), terms, commands }.encode();
        match self.as_member(self.propose_in_session(encoded, deadline)).await {
            Ok(replies) => {
                Ok(Outcome::all_in(&replies).map(|it| Proposed::Done(reply_of(it, terms.keys_max.into()))).collect())
            }
            Err(lost @ RequestError::ReplyLost { .. }) => {
                // Only the lost outcomes would tell whether there was capacity for a key.
                let in_doubt = || RequestError::Unknown { waited_ms: 0 };
                let error_of = |it: &KeyedCommand| if it.key.is_empty() { lost.clone() } else { in_doubt() };
                Ok(batch.iter().map(|command| self.failed(error_of(command))).collect())
            }
            Err(error) => Err(error),
        }
    }

    fn failed(&self, error: RequestError) -> Proposed {
        Proposed::Done(Err(error))
    }

    fn refused(&self, command: KeyedCommand, queue: Queue, waited: Duration) -> Proposed {
        Proposed::Refused(Box::new(command), self.replica.refuse(queue, waited))
    }
}
