//! The network between clients and nodes: TCP, DNS and a load balancer.

mod stream;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use runtime::net::{Network, VirtualListener, VirtualStream};
use runtime::simulation::{Process, wait_until};
use runtime::time::{Instant, sleep};
use tokio::sync::mpsc;

use self::stream::{Connection, Stream};

/// The name of a load balancer. It passes each connection to the next node that listens on the same port.
pub const BALANCER: &str = "balancer";
const BALANCER_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 255, 0, 1));
/// How long a lookup takes while DNS is silent.
const DNS_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after which a lost SYN is sent again.
const SYN_INTERVAL: Duration = Duration::from_secs(1);

/// How the name server behaves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dns {
    #[default]
    Working,
    Failing,
    Silent,
}

/// The network. Clones share it.
#[derive(Clone, Default)]
pub struct TcpNetwork(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The time from any host to any other.
    delay: Duration,
    /// The further time to some hosts.
    distances: BTreeMap<IpAddr, Duration>,
    names: BTreeMap<String, IpAddr>,
    dns: Dns,
    lookups: u64,
    listeners: BTreeMap<SocketAddr, mpsc::UnboundedSender<Stream>>,
    /// The hosts that drop all packets.
    vanished: BTreeSet<IpAddr>,
    /// Each connection with the host that has accepted it.
    connections: Vec<(IpAddr, Weak<Mutex<Connection>>)>,
    balanced: usize,
    /// The source port of the last connection, by which a node tells the connections of a host apart.
    last_port: u16,
}

impl State {
    fn delay_to(&self, host: IpAddr) -> Duration {
        self.delay + self.distances.get(&host).copied().unwrap_or_default()
    }
}

/// A machine in the network.
#[derive(Clone)]
pub struct Host {
    network: TcpNetwork,
    pub ip: IpAddr,
    /// Whether a firewall lets this host reach only the balancer.
    pub is_outside: bool,
    pub requests: Arc<Mutex<RequestCosts>>,
}

/// The CPU time that a host's requests cause at the nodes. TLS hides the requests, so their cost travels with the next bytes.
#[derive(Debug, Default)]
pub struct RequestCosts {
    /// The cost of the requests that were started and not written yet.
    pub unsent: Duration,
    /// The maximum cost that one write carries.
    pub per_write_max: Duration,
}

impl TcpNetwork {
    pub fn set_delay(&self, delay: Duration) {
        self.0.lock().delay = delay;
    }

    pub fn set_dns(&self, dns: Dns) {
        self.0.lock().dns = dns;
    }

    /// Returns the number of queries that the name server has received.
    pub fn lookups(&self) -> u64 {
        self.0.lock().lookups
    }

    /// Returns the host with this name. A new name gets a new address.
    pub fn host(&self, name: &str) -> Host {
        let mut state = self.0.lock();
        let next = Ipv4Addr::from_bits((10 << 24) + 1 + state.names.len() as u32);
        let ip = *state.names.entry(name.to_owned()).or_insert(next.into());
        Host { network: self.clone(), ip, is_outside: false, requests: Arc::default() }
    }

    /// Delays the packets of later connections to this host by a further time in each direction.
    pub fn set_distance(&self, name: &str, one_way: Duration) {
        let ip = self.host(name).ip;
        self.0.lock().distances.insert(ip, one_way);
    }

    /// Lets a host drop all packets. Its connections stay silent forever.
    pub fn vanish(&self, name: &str) {
        let ip = self.host(name).ip;
        self.0.lock().vanished.insert(ip);
        self.connections(|server| server == ip).iter().for_each(|connection| connection.lock().fall_silent());
    }

    /// Drops all further packets of each open connection with this probability, as a NAT does that has lost its table.
    pub fn drop_connections(&self, percent: u64) {
        self.connections(|_| runtime::random() % 100 < percent).iter().for_each(|it| it.lock().fall_silent());
    }

    /// Resets all open connections.
    pub fn reset_connections(&self) {
        self.connections(|_| true).iter().for_each(|connection| connection.lock().reset());
    }

    fn connections(&self, select: impl Fn(IpAddr) -> bool) -> Vec<Arc<Mutex<Connection>>> {
        self.0.lock().connections.iter().filter_map(|(ip, it)| it.upgrade().filter(|_| select(*ip))).collect()
    }
}

impl Host {
    /// Starts a process on this host, which returns if it has vanished.
    pub fn start_process(&self, cpus: usize) -> Process {
        self.network.0.lock().vanished.remove(&self.ip);
        let process = Process::start();
        process.set_machine(Rc::new(self.clone()), cpus);
        process
    }

    /// Delivers a SYN. Returns `None` if it is lost.
    fn try_connect(&self, dialed: SocketAddr) -> Option<io::Result<Stream>> {
        let mut state = self.network.0.lock();
        state.listeners.retain(|_, listener| !listener.is_closed());
        let (mut from, mut to) = (self.ip, dialed);
        if dialed.ip() == BALANCER_IP {
            state.balanced += 1;
            let healthy = Vec::from_iter(state.listeners.keys().filter(|address| address.port() == dialed.port()));
            (from, to) = (BALANCER_IP, healthy.get(state.balanced % healthy.len().max(1)).map_or(dialed, |it| **it));
        } else if self.is_outside || state.vanished.contains(&dialed.ip()) {
            return None;
        }
        state.last_port = state.last_port.wrapping_add(1);
        let (client, server) = Stream::pair(
            [SocketAddr::new(from, state.last_port), dialed],
            state.delay_to(to.ip()),
            self.requests.clone(),
        );
        state.connections.push((to.ip(), client.connection()));
        let is_accepted = state.listeners.get(&to).is_some_and(|listener| listener.send(server).is_ok());
        Some(if is_accepted { Ok(client) } else { Err(ErrorKind::ConnectionRefused.into()) })
    }

    fn round_trip(&self, to: Option<IpAddr>) -> impl Future<Output = ()> + use<> {
        let state = self.network.0.lock();
        wait_until(Instant::now() + 2 * to.map_or(state.delay, |ip| state.delay_to(ip)))
    }
}

impl Network for Host {
    fn lookup(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        if let Ok(literal) = address.parse() {
            return Box::pin(async move { Ok(vec![literal]) });
        }
        let (round_trip, mut state) = (self.round_trip(None), self.network.0.lock());
        state.lookups += 1;
        let (dns, ip_of) =
            (state.dns, |name| if name == BALANCER { Some(BALANCER_IP) } else { state.names.get(name).copied() });
        let found =
            address.split_once(':').and_then(|(name, port)| Some(SocketAddr::new(ip_of(name)?, port.parse().ok()?)));
        Box::pin(async move {
            round_trip.await;
            if dns == Dns::Silent {
                sleep(DNS_TIMEOUT).await;
            }
            Ok(vec![
                found.filter(|_| dns == Dns::Working).ok_or_else(|| io::Error::other("the name lookup has failed"))?,
            ])
        })
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn VirtualStream>>> {
        let host = self.clone();
        Box::pin(async move {
            loop {
                host.round_trip(Some(address.ip())).await;
                if let Some(stream) = host.try_connect(address) {
                    return Ok(Box::new(stream?) as Box<dyn VirtualStream>);
                }
                sleep(SYN_INTERVAL).await;
            }
        })
    }

    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn VirtualListener>> {
        let (sender, backlog) = mpsc::unbounded_channel();
        self.network.0.lock().listeners.insert(address, sender);
        Ok(Box::new(Listener { address, backlog: Mutex::new(backlog) }))
    }
}

#[derive(Debug)]
struct Listener {
    address: SocketAddr,
    backlog: Mutex<mpsc::UnboundedReceiver<Stream>>,
}

impl VirtualListener for Listener {
    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<Box<dyn VirtualStream>> {
        match self.backlog.lock().poll_recv(context) {
            Poll::Ready(Some(stream)) => Poll::Ready(Box::new(stream)),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }

    fn local_addr(&self) -> SocketAddr {
        self.address
    }
}
