//! Puts a proposer in front of the commands that a program passes to a replica as bytes. Their format is the program's, so
//! each command has an entry of its own.

use std::time::Duration;

use bytes::Bytes;
use consensus_api::{Applied, Pressure, Queue, ReplicatedLog, RequestError};
use runtime::time::Instant;

use super::Replica;
use crate::proposer::{INITIAL_COMMANDS_OF_UNKNOWN_COST, Proposer, Target};

#[doc(hidden)]
impl Target for Replica {
    type Command = Bytes;
    type Reply = Result<Applied, RequestError>;
    type Key = ();
    type Size = ();

    const INITIAL_COMMANDS: usize = INITIAL_COMMANDS_OF_UNKNOWN_COST;
    const CAN_SHARE: bool = false;

    fn proposer(&self) -> &Proposer<Replica> {
        &self.proposer
    }

    fn current_pressure(&self) -> Pressure {
        self.pressure()
    }

    fn size_bytes(command: &Bytes) -> usize {
        command.len()
    }

    fn fits(&self, (): &mut (), _: &Bytes) -> bool {
        true
    }

    async fn execute(
        &self,
        (): &(),
        mut commands: Vec<Bytes>,
        deadline: Instant,
    ) -> Result<Vec<Self::Reply>, RequestError> {
        Ok(vec![Ok(self.append(commands.remove(0), deadline - Instant::now()).await?)])
    }

    fn failed(&self, error: RequestError) -> Self::Reply {
        Err(error)
    }

    fn refused(&self, _: Bytes, queue: Queue, waited: Duration) -> Self::Reply {
        Err(self.refuse(queue, waited).into())
    }
}
