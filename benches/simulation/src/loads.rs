//! Runs the load generator for each load of a scenario, in a process of its own.

use std::time::Duration;

use kv_cli::CliError;
use kv_cli::bench::EmbeddedLoad;
use runtime::simulation::Process;
use runtime::task::JoinHandle;
use scenario::{ClientApi, ClientCosts, Failure, Load, Route};
use serde_json::Value;
use service_simulator::Port;
use service_simulator::tcp::Host;

use crate::simulation::{Simulated, Simulation, invalid};

/// A load generator that is connected, and waits for its start.
pub(crate) struct PreparedLoad {
    host: Host,
    process: Process,
    load: EmbeddedLoad,
}

impl Simulation<'_> {
    pub(crate) async fn prepare_load(&self, number: usize, Load { flags, route }: &Load) -> Simulated<PreparedLoad> {
        let port = if self.scenario.protocol == ClientApi::Etcd { Port::Etcd } else { Port::Http };
        let (addresses, routing) = match *route {
            Route::Node(node) => (vec![self.cluster.address(self.id(node), port)], Some("--pin")),
            Route::Spread => (self.cluster.addresses(port), Some("--spread")),
            Route::Leader => (self.cluster.addresses(port), None),
        };
        let mut flags = [flags.clone(), vec![format!("--endpoints=http://{}", addresses.join(",http://"))]].concat();
        flags.extend(routing.map(str::to_owned).filter(|flag| !flags.contains(flag)));
        flags.extend((port == Port::Http).then(|| format!("--tls-dir={}", self.cluster.admin_tls.display())));
        let host = self.cluster.tcp.host(&format!("load{number}"));
        let process = host.start_process(1);
        match process.spawn(EmbeddedLoad::prepare(flags)).await.map_err(invalid)? {
            Ok(load) => Ok(PreparedLoad { host, process, load }),
            Err(error @ CliError::Usage(_)) => Err(invalid(error)),
            Err(error) => Err(Failure::Unfit(error.to_string())),
        }
    }
}

impl PreparedLoad {
    pub(crate) fn start(self, costs: ClientCosts) -> JoinHandle<Result<Value, CliError>> {
        let (requests, is_shared) = (self.host.requests, self.load.shares_connections());
        let cost = Duration::from_nanos(if is_shared { costs.shared_request_ns } else { costs.request_ns });
        // Connections that are shared carry many requests in one write, except with HTTP, where sharing saves nothing.
        requests.lock().per_write_max =
            if cost < Duration::from_nanos(costs.request_ns) { Duration::MAX } else { cost };
        self.process.spawn(self.load.run(Box::new(move || requests.lock().unsent += cost)))
    }
}
