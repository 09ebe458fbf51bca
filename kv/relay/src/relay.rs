//! Starts a relay: opens its ports and spawns its tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use runtime::time::Instant;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::control;
use crate::error::RelayError;
use crate::forwarder::Forwarder;
use crate::links::Links;
use crate::names::{LinkName, LinkPattern};
use crate::route::{self, Route};

/// The maximum number of routes, which is enough for every ordered pair of 16 nodes.
const ROUTES_MAX: usize = 240;

/// The configuration of a route, which is a port of the relay that one node dials to reach another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RouteConfig {
    /// The link that carries packets to the target. Responses use the reverse link.
    pub link: LinkName,
    /// The address that `link.from` dials. Port 0 selects any free port.
    pub listen: SocketAddr,
    /// The address at which `link.to` listens.
    pub target: SocketAddr,
}

/// The configuration of a [`Relay`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayConfig {
    /// The seed of all random decisions.
    pub seed: u64,
    /// The control address, on loopback. Port 0 selects any free port.
    pub control: SocketAddr,
    /// The routes, from 1 to 240, each for a different link.
    pub routes: Vec<RouteConfig>,
}

/// A running relay. Dropping this value stops the relay and closes its ports.
#[derive(Debug)]
pub struct Relay {
    links: Links,
    control: SocketAddr,
    ports: BTreeMap<LinkName, SocketAddr>,
    blocked: BTreeMap<LinkName, Arc<AtomicBool>>,
    _tasks: JoinSet<()>,
}

impl Relay {
    /// Starts a relay whose links have no faults. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// [`RelayError::Listen`] if a port cannot be bound. [`RelayError::NotOnLoopback`], [`RelayError::Count`] or
    /// [`RelayError::DuplicateRoute`] if the configuration is invalid.
    pub fn start(config: RelayConfig) -> Pin<Box<dyn Future<Output = Result<Relay, RelayError>> + Send>> {
        // An unboxed future, and every task that it spawns, would be compiled again in each caller's crate.
        Box::pin(Relay::open(config))
    }

    async fn open(config: RelayConfig) -> Result<Relay, RelayError> {
        check(&config)?;
        let control = control_port(config.control).await?;
        let control_address = control.local_addr().map_err(listen_error(config.control, "control"))?;
        let started = Instant::now();
        let names: BTreeSet<LinkName> =
            config.routes.iter().flat_map(|route| [route.link, route.link.reverse()]).collect();
        let forwarders: BTreeMap<LinkName, Arc<Forwarder>> =
            names.into_iter().map(|name| (name, Arc::new(Forwarder::new(name, config.seed, started)))).collect();
        let mut tasks = JoinSet::new();
        let (mut ports, mut blocked) = (BTreeMap::new(), BTreeMap::new());
        for route in &config.routes {
            let failed = |source| listen_error(route.listen, &format!("link {}", route.link))(source);
            let port = route::open_socket(route.listen).map_err(failed)?;
            let address = port.local_addr().map_err(failed)?;
            ports.insert(route.link, address);
            tracing::info!(link = %route.link, listen = %address, target = %route.target, "relaying packets");
            let [to_target, to_client] = [route.link, route.link.reverse()].map(|link| forwarders[&link].clone());
            let is_blocked = Arc::new(AtomicBool::new(false));
            blocked.insert(route.link, is_blocked.clone());
            tasks.spawn(Route::new(port, route.target, to_target, to_client).run(is_blocked));
        }
        for forwarder in forwarders.values() {
            tasks.spawn(forwarder.clone().deliver());
        }
        let links = Links::new(forwarders);
        tasks.spawn(control::serve(control, links.clone()));
        tracing::info!(control = %control_address, seed = config.seed, "control port open");
        Ok(Relay { links, control: control_address, ports, blocked, _tasks: tasks })
    }

    /// Returns the links, through which faults are changed and counters are read.
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// Permanently drops all packets that nodes send to the ports of these routes, without counting them.
    ///
    /// Unlike a cut of the link `2:1`, blocking the route `2:1` lets node 2 respond on a connection that node 1 has
    /// dialed. Nodes send messages only on connections that they have dialed, so QUIC's acknowledgements pass, but the
    /// consensus protocol's acknowledgements do not.
    pub fn block_routes(&self, routes: LinkPattern) {
        for (_, is_blocked) in self.blocked.iter().filter(|(link, _)| routes.matches(**link)) {
            is_blocked.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the address that the control port is bound to.
    pub fn control(&self) -> SocketAddr {
        self.control
    }

    /// Returns the address that `link.from` dials to reach `link.to`; `None` if there is no such route.
    pub fn port(&self, link: LinkName) -> Option<SocketAddr> {
        self.ports.get(&link).copied()
    }
}

fn check(config: &RelayConfig) -> Result<(), RelayError> {
    if !config.control.ip().is_loopback() {
        return Err(RelayError::NotOnLoopback { address: config.control });
    }
    let found = config.routes.len();
    if !(1..=ROUTES_MAX).contains(&found) {
        return Err(RelayError::Count {
            what: "routes",
            found,
            range: "between 1 and 240, which is enough for 16 nodes",
        });
    }
    let mut seen = BTreeSet::new();
    match config.routes.iter().find(|route| !seen.insert(route.link)) {
        Some(route) => Err(RelayError::DuplicateRoute { link: route.link }),
        None => Ok(()),
    }
}

async fn control_port(address: SocketAddr) -> Result<TcpListener, RelayError> {
    TcpListener::bind(address).await.map_err(listen_error(address, "control"))
}

fn listen_error(address: SocketAddr, purpose: &str) -> impl FnOnce(std::io::Error) -> RelayError {
    let purpose = purpose.to_owned();
    move |source| RelayError::Listen { address, purpose, source }
}
