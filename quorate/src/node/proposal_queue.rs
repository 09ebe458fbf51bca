//! Lets the concurrent commands of a node share entries. The [throttle](replica::throttle) is that of the key-value
//! service, so a lone command does not wait.

use std::sync::{Arc, Weak};

use consensus_api::{ReplicatedLog, RequestError};
use futures_util::StreamExt;
use futures_util::stream::{self, FuturesUnordered};
use replica::throttle::{DEADLINE_SPREAD_MAX, PROPOSAL_PERMITS, Throttle};

use super::batch_channel::Receiver;
use super::handle::Shared;
use super::proposer::{Queued, reply_of};
use crate::machine::{CommandBatch, Format, Outcome, Terms};

/// An entry is applied as a whole, so reads and the replies of its first commands wait for all of them.
const COMMANDS_MAX: usize = 1024;
const BYTES_MAX: usize = 256 << 10;

/// Proposes the queued commands until the node is dropped.
pub(super) async fn run(shared: Weak<Shared>, queue: Receiver<Queued>) {
    let (throttle, shared) = (&Throttle::new(PROPOSAL_PERMITS), &shared);
    let rounds = stream::unfold(queue, |mut queue| async move {
        queue.wait().await?;
        let started = throttle.start().await;
        Some(((started, shared.upgrade()?, queue.take()), queue))
    });
    let proposals = rounds.for_each_concurrent(None, |(started, shared, waiting): (_, Arc<Shared>, _)| async move {
        FuturesUnordered::from_iter(shared.pack(waiting).into_iter().map(|batch| shared.propose(batch))).count().await;
        drop(started);
    });
    proposals.await;
}

impl Shared {
    /// Splits the commands whose callers still wait into batches. A command above a limit gets an entry of its own.
    fn pack(&self, mut waiting: Vec<Queued>) -> Vec<Vec<Queued>> {
        let count_max = COMMANDS_MAX.min(self.replica.batch_commands_max());
        let bytes_max = BYTES_MAX.min(self.replica.batch_bytes_max()).min(self.settings.limits.command_bytes_max / 2);
        waiting.retain(|queued| !queued.reply.is_closed());
        let (mut rest, mut batches) = (waiting.into_iter(), Vec::new());
        while let [first, others @ ..] = rest.as_slice() {
            let (deadlines, mut bytes) = (
                first.deadline - DEADLINE_SPREAD_MAX..=first.deadline + DEADLINE_SPREAD_MAX,
                first.command().size_bytes(),
            );
            let fits = |queued: &&Queued| {
                bytes += queued.command().size_bytes();
                bytes <= bytes_max && deadlines.contains(&queued.deadline)
            };
            let count = 1 + others.iter().take(count_max.saturating_sub(1)).take_while(fits).count();
            batches.push(rest.by_ref().take(count).collect());
        }
        batches
    }

    /// Proposes one entry, and replies to its callers. Gives up once all of them have left.
    async fn propose(&self, mut batch: Vec<Queued>) {
        let Some(deadline) = batch.iter().map(|queued| queued.deadline).min() else { return };
        let (progress, commands) = (&self.proposer.progress, batch.iter().map(Queued::command).collect());
        let checksum = progress.build.checksum(batch.iter().map(|queued| queued.encoded.exact_hash));
        let terms = Terms {
            keys_max: progress.keys_max(),
            version: progress.build.version,
            checksum,
            ages: Some(*progress.ages.lock()),
        };
        let encoded =
            CommandBatch { format: Format::default(), key_ttl_ms: self.key_ttl_ms(), terms, commands }.encode();
        let proposal = self.as_member(self.propose_in_session(encoded, batch.len(), deadline));
        let all_left = async {
            for queued in &mut batch {
                queued.reply.closed().await;
            }
        };
        // A caller may have left, so each reply may be dropped.
        match tokio::select! { biased; outcome = proposal => outcome, () = all_left => return } {
            Ok(replies) => {
                batch
                    .into_iter()
                    .zip(Outcome::all_in(&replies))
                    .for_each(|(it, outcome)| _ = it.reply.send(reply_of(outcome, terms.keys_max.into())));
            }
            Err(error) => {
                for queued in batch {
                    // Only the lost outcomes would tell whether there was capacity for a key.
                    let is_in_doubt =
                        matches!(error, RequestError::ReplyLost { .. }) && !queued.command().key.is_empty();
                    let _ = queued.reply.send(Err(if is_in_doubt {
                        RequestError::Unknown { waited_ms: 0 }
                    } else {
                        error.clone()
                    }));
                }
            }
        }
    }
}
