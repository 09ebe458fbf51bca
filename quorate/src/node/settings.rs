//! The settings of a node, and the rules that relate them to each other and to the node's cluster.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

use consensus_api::{
    AgreedOptions, EngineError, EngineOptions, InitialCluster, Limits, Member, Membership, NodeId, ReadMode, StoreId,
    StoreIdent, Timing, WriteQuorum, membership_change,
};
use engine_core::direct_acks::check_settings;
use engine_core::local_reads::LOCAL_READS_HOLD_MS;
use replica::{ReplicaError, SnapshotSettings};

use super::database_folder::DatabaseFolder;
use super::error::StartError;
use super::link::Network;
use crate::engine::EngineFactory;

/// The values of a [`Builder`](super::Builder), whose methods describe them.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) node: NodeId,
    pub(super) engine: EngineFactory,
    pub(super) network: Network,
    pub(super) listen: Option<String>,
    pub(super) advertise: Option<String>,
    /// The other founders.
    pub(super) peers: BTreeMap<NodeId, String>,
    pub(super) timing: Timing,
    pub(super) request_timeout: Duration,
    pub(super) read_mode: ReadMode,
    pub(super) key_ttl: Duration,
    pub(super) scrub_bytes_per_second: Option<NonZeroU64>,
    pub(super) snapshots: SnapshotSettings,
    pub(super) write_quorum: WriteQuorum,
    pub(super) engine_options: Vec<String>,
    pub(super) limits: Limits,
    #[cfg(feature = "quic")]
    pub(super) transport_limits: transport_quic::TransportLimits,
    pub(super) seed: Option<u64>,
    /// The folder that a test keeps across restarts.
    pub(super) database_folder: Option<DatabaseFolder>,
    #[cfg(feature = "quic")]
    pub(super) service_address: Option<String>,
}

impl Settings {
    /// Checks everything that does not depend on the store, and loads the certificates.
    pub(super) fn prepare(self) -> Result<Settings, StartError> {
        let listen = self.listen_address()?;
        // Port zero is replaced by a real port when the transport binds it.
        let bound = || listen.strip_suffix(":0").map_or_else(|| listen.clone(), |host| format!("{host}:1"));
        check_peer(self.node, self.advertise.clone().unwrap_or_else(bound))?;
        self.peers.iter().try_for_each(|(node, address)| check_peer(*node, address.clone()))?;
        self.check_read_mode(&self.given_options()?)?;
        if self.write_quorum != WriteQuorum::Majority && !self.engine.engines().first().has_flexible_quorums {
            let error = EngineError::WriteQuorum { engine: self.engine.name(), found: self.write_quorum };
            return Err(ReplicaError::Engine(error).into());
        }
        #[cfg(feature = "quic")]
        if let super::link::Kind::Quic(security) = &self.network.0 {
            let network = super::Security::Loaded(Box::new(security.load(self.node, listen)?)).into();
            return Ok(Settings { network, ..self });
        }
        Ok(self)
    }

    fn check_read_mode(&self, options: &EngineOptions) -> Result<(), StartError> {
        let needs = match self.read_mode {
            // An added engine that lacks the default mode can still serve commands.
            ReadMode::Index => return Ok(()),
            mode if !self.engine.engines().first().reads.contains(&mode) => "another engine",
            ReadMode::Lease if self.timing.lease.is_none() => "a lease in the timing",
            ReadMode::Local if options.number(&LOCAL_READS_HOLD_MS) == 0 => {
                "the engine options local-reads-hold-ms and local-reads-clock-skew-ms"
            }
            _ => return Ok(()),
        };
        Err(StartError::ReadMode { mode: self.read_mode, needs })
    }

    /// Checks the settings against the cluster of a store.
    pub(super) fn check(&self, ident: &StoreIdent) -> Result<(), StartError> {
        if ident.cluster.is_some() {
            self.options_in(&ident.initial)?;
        }
        Ok(())
    }

    pub(super) fn listen_address(&self) -> Result<&String, StartError> {
        self.listen.as_ref().or(self.advertise.as_ref()).ok_or(StartError::NoAddress { node: self.node })
    }

    /// Returns the cluster that these founders form, each with its address and its store.
    pub(super) fn new_cluster(
        &self,
        founders: impl Iterator<Item = (NodeId, String, StoreId)>,
        ident: &StoreIdent,
    ) -> Result<InitialCluster, StartError> {
        let founders = founders.map(|(node, address, store)| (node, Member { address, store, priority: 0 }));
        Ok(InitialCluster {
            write_quorum: self.write_quorum,
            options: self.options_for_new_cluster()?,
            ..InitialCluster::new(founders, ident.initial.restored_from)
        })
    }

    /// Returns the engine options that were set explicitly.
    pub(super) fn given_options(&self) -> Result<EngineOptions, StartError> {
        let options = EngineOptions::parse(&self.engine.engines().options(), &self.engine_options)?;
        check_settings(&options, &self.timing)?;
        Ok(options)
    }

    /// Returns the values that this node wants for the options on which a new cluster must agree.
    pub(super) fn options_for_new_cluster(&self) -> Result<AgreedOptions, StartError> {
        Ok(AgreedOptions::for_new_cluster(&self.engine.engines().options(), &self.given_options()?))
    }

    /// Returns the engine options of this node as a member of `cluster`; see [`member_options`].
    pub(super) fn options_in(&self, cluster: &InitialCluster) -> Result<EngineOptions, StartError> {
        let options = member_options(self.engine, &self.engine_options, self.write_quorum, cluster)?;
        check_settings(&options, &self.timing)?;
        Ok(options)
    }
}

/// Returns the engine options of a member with these settings. A setting that is left out takes the cluster's value,
/// and a setting that contradicts the cluster is an error.
pub(super) fn member_options(
    engine: EngineFactory,
    assignments: &[String],
    write_quorum: WriteQuorum,
    cluster: &InitialCluster,
) -> Result<EngineOptions, StartError> {
    let declared = engine.engines().options();
    let options = cluster.options.apply_to(&declared, EngineOptions::parse(&declared, assignments)?)?;
    match write_quorum.fixed_size() {
        Some(size) if write_quorum != cluster.write_quorum => {
            Err(StartError::OtherWriteQuorum { size, cluster: cluster.write_quorum })
        }
        _ => Ok(options),
    }
}

/// Checks an id and an address by the rules for members.
fn check_peer(node: NodeId, address: String) -> Result<(), StartError> {
    let alone = Membership::of_voters([(node, Member { address, store: StoreId(1), priority: 0 })]);
    membership_change::check(&alone, &alone).map_err(StartError::InvalidPeer)
}
