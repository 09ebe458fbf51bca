//! Collects the settings of a node.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use consensus_api::{Limits, NodeId, ReadMode, StoreIdent, Timing, WriteQuorum};
use replica::SnapshotSettings;
#[cfg(feature = "quic")]
use transport_quic::TransportLimits;

use super::database_folder::DatabaseFolder;
use super::error::StartError;
use super::link::Network;
use super::settings::Settings;
use super::startup::Listening;
use super::store::SupervisedStore;
use crate::engine::EngineFactory;

/// Configures and starts a [`Node`](crate::Node).
///
/// A founder of a cluster needs [`peers`](Builder::peers) and [`start`](Builder::start). A node that comes later needs
/// [`listen`](Builder::listen) and [`join`](Builder::join). Both restart with the same calls. Every other setting has a
/// default.
#[derive(Clone, Debug)]
#[must_use]
pub struct Builder {
    pub(super) settings: Settings,
}

impl Builder {
    /// Creates the builder of node `node`. Ids start at 1, and an id belongs to one data directory forever.
    ///
    /// `engine` is the engine with which the cluster was bootstrapped. After a [switch](crate::Node::switch_engine), a
    /// member may name any engine at its restart. `network` is a `Security` for QUIC, or an `Arc` of another transport.
    pub fn new(node: NodeId, engine: EngineFactory, network: impl Into<Network>) -> Builder {
        let settings = Settings {
            node,
            engine,
            network: network.into(),
            listen: None,
            advertise: None,
            peers: BTreeMap::new(),
            timing: Timing::default(),
            request_timeout: Duration::from_secs(5),
            read_mode: ReadMode::Index,
            key_ttl: Duration::from_secs(600),
            scrub_bytes_per_second: NonZeroU64::new(replica::scrub::BYTES_PER_SECOND_DEFAULT),
            snapshots: SnapshotSettings::default(),
            write_quorum: WriteQuorum::Majority,
            engine_options: Vec::new(),
            limits: Limits::default(),
            #[cfg(feature = "quic")]
            transport_limits: TransportLimits::default(),
            seed: None,
            database_folder: None,
            #[cfg(feature = "quic")]
            service_address: None,
        };
        Builder { settings }
    }

    /// Adds founders of the cluster, each with its address as `host:port`. Give every founder the same list. This
    /// node's own entry is the address that it [advertises](Builder::advertise).
    ///
    /// At a restart the list only helps to find the peers; the log decides who the members are.
    pub fn peers(mut self, peers: impl IntoIterator<Item = (NodeId, impl Into<String>)>) -> Builder {
        let settings = &mut self.settings;
        settings.peers.extend(peers.into_iter().map(|(node, address)| (node, parse_address(address))));
        let own = settings.peers.remove(&settings.node);
        settings.advertise = settings.advertise.take().or(own);
        self
    }

    /// Sets the address to listen on, as `host:port`. The default is the advertised address. Port 0 picks a free
    /// port.
    pub fn listen(mut self, address: impl Into<String>) -> Builder {
        self.settings.listen = Some(parse_address(address));
        self
    }

    /// Sets the address at which peers reach this node. The default is the listening address.
    ///
    /// If the membership lists another address for this node, the node replaces it with this address after its start,
    /// once another member has reached it there.
    pub fn advertise(mut self, address: impl Into<String>) -> Builder {
        self.settings.advertise = Some(parse_address(address));
        self
    }

    /// Sets the heartbeat interval and the election timeout. The defaults are 50 ms and 500 ms.
    pub fn timing(mut self, timing: Timing) -> Builder {
        self.settings.timing = timing;
        self
    }

    /// Sets how long [`propose`](crate::Node::propose) and [`read`](crate::Node::read) wait. The default is 5 s.
    pub fn request_timeout(mut self, timeout: Duration) -> Builder {
        self.settings.request_timeout = timeout;
        self
    }

    /// Sets how [`read`](crate::Node::read) makes its result linearizable. The default is [`ReadMode::Index`].
    ///
    /// The node does not start unless the engine supports the mode. [`ReadMode::Lease`] also needs a lease in the
    /// [timing](Builder::timing), and [`ReadMode::Local`] needs the [options](Builder::engine_options) `local-reads-hold-ms` and
    /// `local-reads-clock-skew-ms`.
    pub fn read_mode(mut self, mode: ReadMode) -> Builder {
        self.settings.read_mode = mode;
        self
    }

    /// Sets how long the cluster remembers an [idempotency key](crate::Node::propose_with_key) that this node proposes. The
    /// default is ten minutes. While the cluster holds 1,048,576 keys, or 64 MiB of their replies, it rejects new keys.
    pub fn key_ttl(mut self, ttl: Duration) -> Builder {
        self.settings.key_ttl = ttl;
        self
    }

    /// Sets how fast the node reads its store, once an hour, to find damage. `None` turns that off. The default is 4 MiB.
    pub fn scrub_bytes_per_second(mut self, rate: Option<NonZeroU64>) -> Builder {
        self.settings.scrub_bytes_per_second = rate;
        self
    }

    /// Sets when the node takes snapshots, and how much of the log it keeps. By default it takes a snapshot after
    /// 100,000 entries or 256 MiB.
    pub fn snapshots(mut self, snapshots: SnapshotSettings) -> Builder {
        self.settings.snapshots = snapshots;
        self
    }

    /// Sets how many voters must store an entry; see `docs/protocols.md`. The number is fixed when the cluster is
    /// bootstrapped.
    /// The default is a majority for a new cluster, and otherwise the cluster's value.
    pub fn write_quorum(mut self, write_quorum: WriteQuorum) -> Builder {
        self.settings.write_quorum = write_quorum;
        self
    }

    /// Adds values for the engine's [options](consensus_api::EngineSet::options), each as `NAME=VALUE`.
    pub fn engine_options(mut self, assignments: impl IntoIterator<Item = impl Into<String>>) -> Builder {
        self.settings.engine_options.extend(assignments.into_iter().map(Into::into));
        self
    }

    /// Sets the engine's bounds on memory and on messages in flight.
    pub fn limits(mut self, limits: Limits) -> Builder {
        self.settings.limits = limits;
        self
    }

    /// Sets QUIC's bounds on queues and connections.
    #[cfg(feature = "quic")]
    pub fn transport_limits(mut self, limits: TransportLimits) -> Builder {
        self.settings.transport_limits = limits;
        self
    }

    pub(crate) fn database_folder(mut self, folder: DatabaseFolder) -> Builder {
        self.settings.database_folder = Some(folder);
        self
    }

    /// Sets the seed of the random election timeouts. By default each start has a new seed.
    pub fn seed(mut self, seed: u64) -> Builder {
        self.settings.seed = Some(seed);
        self
    }

    /// Tells the peers the address at which this node serves the program's clients. A peer reads it from
    /// [`Listening::quic`].
    #[cfg(feature = "quic")]
    pub fn service_address(mut self, service_address: impl Into<String>) -> Builder {
        self.settings.service_address = Some(service_address.into());
        self
    }

    /// Checks the settings against the cluster of a store, as [`bind`](Builder::bind) does. Opening a store writes to
    /// it, so a program may prefer to read its identity and call this first.
    ///
    /// # Errors
    /// Fails if the write quorum or an engine option contradicts the cluster.
    pub fn check(&self, ident: &StoreIdent) -> Result<(), StartError> {
        self.settings.check(ident)
    }

    /// Starts to listen for peers, on a store that the program has opened. This is the first of the steps that
    /// [`start`](Builder::start) and [`join`](Builder::join) take at once.
    ///
    /// # Errors
    /// Fails if a setting is invalid or contradicts the store, or if the certificates or the address are unusable.
    pub async fn bind<S: SupervisedStore>(self, store: Arc<S>) -> Result<Listening<S>, StartError> {
        let settings = self.settings.prepare()?;
        settings.check(&store.ident())?;
        Listening::bind(settings, store).await
    }
}

fn parse_address(address: impl Into<String>) -> String {
    let address: String = address.into();
    #[cfg(feature = "quic")]
    let address = transport_quic::with_numeric_zone(&address);
    address
}
