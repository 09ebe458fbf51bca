//! The cost model of a simulation. `compare --fit` measures it, and `docs/reference/plans.md` lists its fields.

use serde::{Deserialize, Serialize};

use crate::ClientApi;

/// The maximum of each time in its unit.
const TIME_MAX: u64 = 100_000_000;

/// What the steps of a node and of its clients cost on one kind of machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CostModel {
    /// The machine on which the model was fitted.
    pub machine: String,
    /// The time of the engine's thread for sending or receiving a message.
    pub message_ns: u64,
    /// The further time of the engine's thread for each KiB of a message.
    pub message_kibibyte_ns: u64,
    /// The time of the engine's thread for a write to the log.
    pub write_ns: u64,
    /// The further time of the engine's thread for each record of a write.
    pub record_ns: u64,
    /// The time of the applier for a change of a key.
    pub change_ns: u64,
    /// The distribution of the time of a sync: shares in permille that ascend from 0 to 1000, each with its quantile.
    /// The times include the handover between the threads.
    pub sync_us: Vec<[u64; 2]>,
    /// The further time of a sync for each KiB.
    pub sync_kibibyte_ns: u64,
    /// The delay of every link, beyond that of the plan.
    pub link_us: u64,
    /// The delay of every link in place of `link_us` if the case has links, for which a real run needs its relay.
    pub relayed_link_us: u64,
    /// The number of threads that serve the clients of a node, from 1 to 1,024.
    pub client_threads: u64,
    /// The costs of a request.
    pub clients: ProtocolCosts,
}

/// The costs of a request in each protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ProtocolCosts {
    /// The costs in the protocol of the Rust client.
    pub native: ClientCosts,
    /// The costs over HTTP.
    pub http: ClientCosts,
    /// The costs in etcd's API.
    pub etcd: ClientCosts,
}

/// The costs of a request, apart from its replication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClientCosts {
    /// The time from the client to an idle node and back, without `request_ns`. It is at least 2.
    pub round_trip_us: u64,
    /// The time of a thread that serves clients, if each client has its own connection.
    pub request_ns: u64,
    /// The time of a thread that serves clients, if the clients share connections.
    pub shared_request_ns: u64,
}

impl ProtocolCosts {
    /// Returns the costs of one protocol.
    pub fn of(&self, protocol: ClientApi) -> ClientCosts {
        match protocol {
            ClientApi::Native => self.native,
            ClientApi::Http => self.http,
            ClientApi::Etcd => self.etcd,
        }
    }
}

impl CostModel {
    /// Checks the bounds of the fields.
    ///
    /// # Errors
    /// The remedy, if a field is out of its bounds.
    pub fn check(&self) -> Result<(), &'static str> {
        let CostModel { message_ns, message_kibibyte_ns, write_ns, record_ns, change_ns, sync_us, .. } = self;
        let clients = [self.clients.native, self.clients.http, self.clients.etcd];
        let times = [*message_ns, *message_kibibyte_ns, *write_ns, *record_ns, *change_ns].into_iter();
        let mut times = times
            .chain([self.sync_kibibyte_ns, self.link_us, self.relayed_link_us])
            .chain(sync_us.iter().map(|[_, us]| *us))
            .chain(clients.iter().flat_map(|it| [it.round_trip_us, it.request_ns, it.shared_request_ns]));
        let ascends = sync_us.windows(2).all(|pair| pair[0][0] < pair[1][0] && pair[0][1] <= pair[1][1]);
        let rules = [
            (
                ascends && matches!(sync_us[..], [[0, _], .., [1000, _]]),
                "give sync_us ascending pairs, from share 0 to 1000",
            ),
            (times.all(|time| time <= TIME_MAX), "use times of at most 100000000"),
            ((1..=1024).contains(&self.client_threads), "set client_threads to 1 to 1024"),
            // Otherwise a closed loop of stale reads would never advance the time.
            (clients.iter().all(|it| it.round_trip_us >= 2), "set each round_trip_us to at least 2"),
        ];
        rules.into_iter().try_for_each(|(holds, remedy)| if holds { Ok(()) } else { Err(remedy) })
    }
}
