//! Publishes the URL at which this node serves etcd's API.

use std::time::Duration;

use kv_api::mvcc::Command;
use kv_api::protocol::Consistency;
use runtime::time::{Instant, sleep};

use crate::backend::Backend;
use crate::error::Error;
use crate::write::Writer;

const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The interval at which the published URL is checked again. A node that catches up may apply an outdated URL from its
/// previous run.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Nodes that start together have a leader within this time, so a failure is reported only after it has elapsed.
const START_GRACE: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps `client_url` published. With `None`, withdraws the URL of an earlier run. Runs until the future is dropped.
pub(crate) async fn run(backend: &Backend, writer: &Writer, client_url: Option<String>) {
    let mut warn_at = None;
    loop {
        if backend.kv.client_urls().get(&backend.node()) == client_url.as_ref() {
            warn_at = None;
            sleep(CHECK_INTERVAL).await;
            continue;
        }
        let status = backend.log.status().engine;
        if status.leader.is_some()
            && backend.settings.identity.is_in(&status.membership)
            && let Err(error) = publish(backend, writer, client_url.clone()).await
            && Instant::now() >= *warn_at.get_or_insert(Instant::now() + START_GRACE)
        {
            tracing::warn!(%error, "the client URL for etcd's API is not published yet");
            warn_at = Some(Instant::now() + WARNING_INTERVAL);
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn publish(backend: &Backend, writer: &Writer, client_url: Option<String>) -> Result<(), Error> {
    backend.barrier(Consistency::Linearizable, backend.settings.request_timeout).await?;
    writer.propose_own_mvcc(Command::Publish { node: backend.node(), client_url }).await.map(drop)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use consensus_api::{Member, Membership, NodeId, StoreId};

    use super::*;
    use crate::testing::FakeLog;

    #[tokio::test(start_paused = true)]
    async fn a_url_is_published_while_a_member_is_down_and_a_node_without_one_only_withdraws() {
        let member = |id: u64| {
            (NodeId(id), Member { address: format!("h:{id}"), store: StoreId(u128::from(id) + 6), priority: 0 })
        };
        let log = FakeLog::new(Membership::of_voters([1, 2].map(member)));
        let service = log.service();
        let backend = &service.backend;
        // The columns are the wanted URL, and the number of entries after the task has run.
        for (wanted, entries) in [(None, 0), (Some("a"), 1), (Some("b"), 2), (None, 3)] {
            runtime::time::timeout(3 * CHECK_INTERVAL, run(backend, service.write(), wanted.map(str::to_owned)))
                .await
                .unwrap_err();
            assert_eq!(backend.kv.client_urls().get(&NodeId(1)).map(String::as_str), wanted);
            assert_eq!(backend.log.status().applied_index.0, entries);
        }
    }
}
