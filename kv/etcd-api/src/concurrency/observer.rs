//! Observes an election. An observer sends each value of the leader until the leader's key is deleted, and then looks
//! up the current leader. So, as in etcd, an observer that lags may skip leaders.

use std::collections::VecDeque;
use std::sync::Arc;

use consensus_api::Data;
use etcd_proto::election::LeaderResponse;
use kv_api::mvcc::{EventQuery, Op, Rejection};
use kv_api::{Change, KeyRange, ScanItem};

use super::queue::{Queues, first_of, only_item};
use crate::backend::Slot;
use crate::convert::{header, key_value};
use crate::{Client, Error, Need};

const PAGE_EVENTS_MAX: usize = 64;
const PAGE_BYTES_MAX: usize = 16 << 10;

pub(super) struct Observer {
    queues: Queues,
    client: Arc<Client>,
    queue: KeyRange,
    /// The leader's key and its mod revision, as of just before `next_revision`.
    leader: Option<(Data, u64)>,
    next_revision: u64,
    /// Values from at most one page of events, each with the revision for its header.
    unsent: VecDeque<(u64, ScanItem)>,
    _slot: Slot,
}

impl Observer {
    pub(super) async fn start(queues: Queues, client: Arc<Client>, queue: KeyRange) -> Result<Observer, Error> {
        client.authorize(Need::Range(&queue)).await?;
        let slot = queues.reserve(&client)?;
        queues.store.initialize().await?;
        queues.store.read_barrier().await?;
        let mut observer =
            Observer { queues, client, queue, leader: None, next_revision: 0, unsent: VecDeque::new(), _slot: slot };
        observer.read_leader().await?;
        Ok(observer)
    }

    pub(super) async fn next(&mut self) -> Result<LeaderResponse, Error> {
        loop {
            if let Some((revision, leader)) = self.unsent.pop_front() {
                self.client.authorize(Need::Range(&self.queue)).await?;
                return Ok(LeaderResponse {
                    header: header(&self.queues.store, revision),
                    kv: Some(key_value(leader)),
                });
            }
            self.next_revision = self.queues.store.wait_for_change(&[self.followed_keys()], self.next_revision).await?;
            self.read_events().await?;
        }
    }

    /// Returns the leader's key, or the whole queue while it is empty.
    fn followed_keys(&self) -> KeyRange {
        self.leader.as_ref().map_or_else(|| self.queue.clone(), |(key, _)| KeyRange::key(key.clone()))
    }

    /// Reads the leader, and continues at the current revision.
    async fn read_leader(&mut self) -> Result<(), Error> {
        let reply = self.queues.store.read(&Op::Range(first_of(self.queue.clone()))).await?;
        let revision = reply.revision;
        self.next_revision = revision + 1;
        match only_item(reply) {
            Some(leader) => self.set_leader(revision, leader),
            None => self.leader = None,
        }
        Ok(())
    }

    async fn read_events(&mut self) -> Result<(), Error> {
        let query = EventQuery {
            keys: self.followed_keys(),
            from_revision: self.next_revision,
            changes_passed: 0,
            with_previous: false,
            events_max: PAGE_EVENTS_MAX,
            bytes_max: PAGE_BYTES_MAX,
        };
        let page = match self.queues.store.events(query).await {
            Err(Error::Rejected(Rejection::Compacted { .. })) => return self.read_leader().await,
            page => page?,
        };
        self.next_revision = page.next_revision;
        for event in page.events {
            let Change { revision, key, item } = event.change;
            // If the queue was empty, the first key that is put becomes the leader.
            if self.leader.as_ref().is_none_or(|(leader, _)| *leader == key) {
                let Some(item) = item else { return self.read_leader().await };
                self.set_leader(revision, ScanItem { key, item });
            }
        }
        Ok(())
    }

    fn set_leader(&mut self, revision: u64, found: ScanItem) {
        let leader = Some((found.key.clone(), found.item.mod_revision));
        if self.leader != leader {
            self.leader = leader;
            self.unsent.push_back((revision, found));
        }
    }
}
