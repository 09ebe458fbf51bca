//! Lets the founders of a cluster compare their [origins](Origin), so that none serves unless all begin alike.
//!
//! ```text
//!   blank founder ── Asking: its origin ──▶ founder
//!                 ◀─ Waiting: its origin, or Running: the cluster's origin ─┘
//! ```
//!
//! A founder saves its initial state only after every other founder has shown the same origin. So the origin of one
//! running founder stands for all of them, and after a difference every store is still blank.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use consensus_api::{Incoming, Lane, Membership, NodeId, Transport, codec};
use serde::{Deserialize, Serialize};

use super::error::StartError;
use super::greeter::REPEAT_INTERVAL;
use crate::machine::Origin;

/// The first byte of these messages. No message of a replica, and no greeting, begins with it.
const TAG: u8 = 0xe3;
/// How long a founder keeps responding after it has found a difference, so that the others find it too.
const LINGER_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Stage {
    Asking,
    Waiting,
    Running,
}

/// A transport that responds to blank founders, and passes all other messages on.
pub(super) struct Responder {
    pub(super) transport: Arc<dyn Transport>,
    pub(super) origin: Origin,
}

impl Responder {
    fn tell(&self, to: NodeId, stage: Stage) {
        let encoded = codec::encode(&(stage, self.origin)).unwrap_or_else(|error| unreachable!("{error}"));
        self.transport.send(to, Lane::Control, [&[TAG], &encoded[..]].concat().into());
    }

    /// Returns the message if it is a founder's, and responds to a question with `own`.
    fn on_message(&self, incoming: &Incoming, own: Stage) -> Option<(Stage, Origin)> {
        let message: (Stage, Origin) = codec::decode(incoming.payload.strip_prefix(&[TAG])?).ok()?;
        if message.0 == Stage::Asking {
            self.tell(incoming.from, own);
        }
        Some(message)
    }

    /// Waits without a time limit for the origins of these other founders, and fails if one differs.
    pub(super) async fn compare_with(&self, peers: &[NodeId]) -> Result<(), StartError> {
        let is_complete =
            |heard: &Heard| heard.len() == peers.len() || heard.values().any(|(stage, _)| *stage == Stage::Running);
        let heard = self.exchange(peers, is_complete).await?;
        let outcome = heard.iter().try_for_each(|(peer, (_, origin))| self.check(*peer, origin));
        if outcome.is_err() {
            let _ = runtime::time::timeout(LINGER_TIME, self.exchange(&[], |_| false)).await;
        }
        outcome
    }

    /// Asks the peers, and responds to their questions, until enough of them are heard.
    async fn exchange(&self, peers: &[NodeId], is_complete: impl Fn(&Heard) -> bool) -> Result<Heard, StartError> {
        let (mut heard, mut batch, mut repeat) = (Heard::new(), Vec::new(), runtime::time::interval(REPEAT_INTERVAL));
        while !is_complete(&heard) {
            tokio::select! {
                biased;
                _ = repeat.tick() => peers.iter().for_each(|peer| self.tell(*peer, Stage::Asking)),
                is_open = self.transport.receive(&mut batch) => is_open.then_some(()).ok_or(StartError::TransportClosed)?,
            }
            let messages = batch.drain(..).filter_map(|it| Some((it.from, self.on_message(&it, Stage::Waiting)?)));
            heard.extend(messages.filter(|(from, _)| peers.contains(from)));
        }
        Ok(heard)
    }

    fn check(&self, peer: NodeId, other: &Origin) -> Result<(), StartError> {
        let own = &self.origin;
        own.build.check_against(&other.build)?;
        if own.build.version == other.build.version && own.fingerprint != other.fingerprint {
            return Err(StartError::OtherInitialState { peer });
        }
        Ok(())
    }
}

/// The last message of each founder.
type Heard = BTreeMap<NodeId, (Stage, Origin)>;

#[async_trait]
impl Transport for Responder {
    fn send(&self, to: NodeId, lane: Lane, payload: Bytes) {
        self.transport.send(to, lane, payload);
    }

    async fn receive(&self, batch: &mut Vec<Incoming>) -> bool {
        let is_open = self.transport.receive(batch).await;
        batch.retain(|incoming| self.on_message(incoming, Stage::Running).is_none());
        is_open
    }

    async fn next_crash_hint(&self) -> NodeId {
        self.transport.next_crash_hint().await
    }

    fn set_membership(&self, membership: &Membership) {
        self.transport.set_membership(membership);
    }

    async fn close(&self) {
        self.transport.close().await;
    }
}
