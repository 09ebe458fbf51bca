//! Starts a node in one call, which also opens its store.

use std::sync::Arc;
use std::time::Duration;

use consensus_api::{Store, StoreId, StoreOwner};
use memory::MemoryStore;
use runtime::time::Instant;

use super::builder::Builder;
use super::error::StartError;
use super::handle::Node;
use super::join::{JoinRequest, JoinTicket};
use super::startup::Listening;
use super::store::{SupervisedStore, on_disk};
use crate::machine::{BoxError, Machine, read_applied};

/// How long a start waits for its directory or its port. An earlier start that was dropped, or a process that was killed,
/// releases them in the background.
const IN_USE_TIMEOUT: Duration = Duration::from_secs(5);
const IN_USE_PAUSE: Duration = Duration::from_millis(20);

/// Where a node keeps its data: [`InMemory`], or with the feature `rocksdb` the path of a directory, which is created if
/// necessary. Implement it to start a node on any other store.
pub trait OpenStore: Sync {
    /// The store that is opened.
    type Store: SupervisedStore;

    /// Opens the store with [`TABLES`](crate::store::TABLES) and [`read_applied`](crate::store::read_applied). If the
    /// cluster has switched its engine, `owner` may name a later engine than the store does.
    ///
    /// # Errors
    /// Fails if the store is unusable, or belongs to another node.
    fn open(&self, owner: StoreOwner) -> impl Future<Output = Result<Arc<Self::Store>, StartError>> + Send;
}

/// A blank store in memory. Its data is lost when the node stops, and the node can then only return under a new id.
#[derive(Clone, Copy, Debug)]
pub struct InMemory;

impl OpenStore for InMemory {
    type Store = MemoryStore;

    async fn open(&self, owner: StoreOwner) -> Result<Arc<MemoryStore>, StartError> {
        let store = StoreId(runtime::random().into());
        Ok(Arc::new(MemoryStore::new(store, owner, read_applied)))
    }
}

impl Builder {
    /// Starts a founder of a cluster, or restarts any member. `machine` is the initial state of a new cluster.
    /// Otherwise the node restores it from `store`, and repairs damaged tables first.
    ///
    /// With a blank store the call bootstraps a new cluster, and waits without a time limit until **all**
    /// [peers](Builder::peers) have started. Without peers, the new cluster has this node as its only member. A restart
    /// waits for no peer. Drop the future to give up.
    ///
    /// # Errors
    /// Fails if a setting is invalid, if the directory belongs to another node or engine, if it or the port stays in use
    /// for five seconds, if the peers know this node with a store that it has lost ([`StartError::StoreReplaced`]), or if
    /// the founders have different initial states ([`StartError::OtherInitialState`]).
    pub async fn start<M: Machine>(self, store: impl OpenStore, machine: M) -> Result<Node<M>, StartError> {
        self.open(store).await?.bootstrap().await?.start(machine).await
    }

    /// Joins a running cluster as a learner, or restarts any member. `machine` and `store` are as for
    /// [`start`](Builder::start).
    ///
    /// If the store belongs to no cluster yet, the node calls `ask`. That function must carry the request to any
    /// member, for example through the program's own API, and return the result of [`Node::add_learner`] there. The call returns once the node has
    /// a snapshot of a member. The node votes after [`Node::promote`].
    ///
    /// # Errors
    /// Fails like [`start`](Builder::start), or with [`StartError::Join`] if `ask` fails. It is safe to try again with
    /// the same directory.
    pub async fn join<M: Machine>(
        self,
        store: impl OpenStore,
        machine: M,
        ask: impl AsyncFnOnce(JoinRequest) -> Result<JoinTicket, BoxError>,
    ) -> Result<Node<M>, StartError> {
        self.open(store).await?.join(ask).await?.start(machine).await
    }

    async fn open<O: OpenStore>(self, store: O) -> Result<Listening<O::Store>, StartError> {
        // Check the settings first, because each opening counts as a start of the store.
        let mut settings = on_disk(move || self.settings.prepare()).await?;
        let owner = StoreOwner::new(settings.node, settings.engine.name());
        let store = while_in_use(|| store.open(owner)).await?;
        let ident = store.ident();
        if settings.engine.engines().position_of(ident.owner.engine).is_some() {
            settings.engine = settings.engine.starting_with(ident.owner.engine);
        }
        settings.check(&ident)?;
        while_in_use(|| Listening::bind(settings.clone(), store.clone())).await
    }
}

/// Repeats an attempt while it finds the directory or the port in use.
pub(super) async fn while_in_use<T, F: Future<Output = Result<T, StartError>>>(
    attempt: impl Fn() -> F,
) -> Result<T, StartError> {
    let deadline = Instant::now() + IN_USE_TIMEOUT;
    loop {
        match attempt().await {
            Err(error) if error.is_in_use() && Instant::now() < deadline => {}
            outcome => return outcome,
        }
        runtime::time::sleep(IN_USE_PAUSE).await;
    }
}
