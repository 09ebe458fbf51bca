//! Runs the conversions between JSON and gRPC. A large message is converted on another thread, because the thread of a
//! connection also serves the lease renewals of other clients.

use std::sync::Arc;

use kv_core::fairness::AccountLimits;
use tokio::sync::Semaphore;

use crate::{Client, Error};

/// A message up to this size is converted on the thread of its connection.
const INLINE_BYTES_MAX: usize = 16 << 10;
/// The maximum number of large conversions in progress. Each needs several times the memory of its message.
const THREADS_MAX: usize = 2;

#[derive(Clone)]
pub(super) struct Converter {
    threads: Arc<Semaphore>,
    threads_of_users: AccountLimits,
}

impl Converter {
    pub(super) fn new() -> Converter {
        Converter { threads: Arc::new(Semaphore::new(THREADS_MAX)), threads_of_users: AccountLimits::new(THREADS_MAX) }
    }

    /// Runs the conversion of a message that has `bytes`.
    pub(super) async fn run<R: Send + 'static>(
        &self,
        sender: &Client,
        bytes: usize,
        convert: impl FnOnce() -> Result<R, Error> + Send + 'static,
    ) -> Result<R, Error> {
        if bytes <= INLINE_BYTES_MAX {
            return convert();
        }
        let of_user = self.threads_of_users.acquire(sender.account()).await;
        // The semaphore is never closed.
        let of_node = self.threads.clone().acquire_owned().await.ok();
        let task = runtime::task::spawn_blocking(move || {
            // The conversion continues if the call is cancelled, so it must own the permits.
            let _permits = (of_user, of_node);
            convert()
        });
        task.await.unwrap_or_else(|_| Err(Error::Unknown("the node has stopped".into())))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::thread;

    use super::*;
    use crate::test_node::TestNode;

    #[tokio::test]
    async fn only_a_large_message_is_converted_on_another_thread() {
        let (node, converter) = (TestNode::new(), Converter::new());
        for (bytes, is_inline) in [(INLINE_BYTES_MAX, true), (INLINE_BYTES_MAX + 1, false)] {
            let converted_on = converter.run(&node.client, bytes, || Ok(thread::current().id())).await.unwrap();
            assert_eq!(converted_on == thread::current().id(), is_inline);
        }
    }
}
