//! Reads of single keys that may wait for the disk or for a large revision.
//!
//! A connection's thread must not block. But most of these reads take less time than waking another thread, so reads
//! that are ready together go to that thread as one batch.

use std::sync::Arc;

use etcd_api::Error;
use futures_util::{StreamExt, stream};
use kv_machine::mvcc::{Op, Reply};
use tokio::sync::{mpsc, oneshot};

use super::errors;
use crate::service::Service;

const WAITING_MAX: usize = 65_536;
/// The maximum number of reads in a batch. Each read may return a megabyte.
const BATCH_READS_MAX: usize = 32;
const BATCHES_MAX: usize = 4;

type Read = (Op, oneshot::Sender<Result<Reply, Error>>);

pub(super) struct KeyReads(mpsc::Sender<Read>);

impl KeyReads {
    /// Spawns a task that ends when the result is dropped.
    pub(super) fn start(service: Arc<Service>) -> KeyReads {
        let (sender, mut queue) = mpsc::channel(WAITING_MAX);
        let batches = stream::poll_fn(move |context| queue.poll_recv(context)).ready_chunks(BATCH_READS_MAX);
        tokio::spawn(batches.for_each_concurrent(BATCHES_MAX, move |batch| answer(service.clone(), batch)));
        KeyReads(sender)
    }

    pub(super) async fn read(&self, op: &Op) -> Result<Reply, Error> {
        let (sender, reply) = oneshot::channel();
        self.0.try_send((op.clone(), sender)).map_err(|_| Error::Busy)?;
        reply.await.unwrap_or(Err(Error::Stopping))
    }
}

async fn answer(service: Arc<Service>, batch: Vec<Read>) {
    let (ops, senders): (Vec<_>, Vec<_>) = batch.into_iter().filter(|(_, sender)| !sender.is_closed()).unzip();
    let read = move |op: Op| Ok(service.kv.read(&op).map_err(|error| errors::of_kv(&service, error))??);
    // The task fails only if the node stops.
    let replies: Vec<_> = tokio::task::spawn_blocking(|| ops.into_iter().map(read).collect()).await.unwrap_or_default();
    for (sender, reply) in senders.into_iter().zip(replies) {
        // The client may be gone.
        let _ = sender.send(reply);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use futures_util::future::join_all;
    use kv_machine::mvcc::{Command, Put, Range};
    use kv_machine::{KeyRange, KvLimits};

    use super::*;
    use crate::test_service;

    #[tokio::test]
    async fn each_read_of_several_batches_gets_its_own_key() {
        let service = Arc::new(test_service::service(KvLimits::default(), Default::default()).1);
        let mut ops = Vec::new();
        for key in (0..=BATCHES_MAX * BATCH_READS_MAX).map(|key| key.to_string().into_bytes()) {
            let put = Put { key: key.clone().into(), value: Some("v".into()), ..Put::default() };
            service.propose_mvcc(Command::Op(Op::Put(put))).await.unwrap();
            ops.push(Op::Range(Range::new(KeyRange::key(key))));
        }
        let reads = KeyReads::start(service.clone());
        let expected: Vec<_> = ops.iter().map(|op| Ok(service.kv.read(op).unwrap().unwrap())).collect();
        assert_ne!(expected[0], expected[1]);
        assert_eq!(join_all(ops.iter().map(|op| reads.read(op))).await, expected);
    }
}
