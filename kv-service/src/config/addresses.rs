//! Where a node listens, which addresses it advertises, and where it finds other nodes.
//!
//! Without `--tls-dir` or `--insecure` a node listens on loopback only.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use consensus_api::NodeId;
use kv_client::HttpClient;
use transport_quic::dev_certs::is_loopback;
use transport_quic::with_numeric_zone;

use super::{Join, NodeConfig, usage};
use crate::error::ServiceError;
use crate::settings::Settings;

/// By default node `n` listens for peers on this port plus `n`.
const LISTEN_PORT_BASE: u16 = 7000;
/// By default node `n` serves HTTP on this port plus `n`.
const HTTP_PORT_BASE: u16 = 8000;
/// The highest node id that has default ports.
const DEFAULT_PORT_IDS: u64 = 999;
/// How long the checks wait for DNS. They only find mistakes, and the node's ports are not bound yet.
const LOOKUPS_TIME_MAX: Duration = Duration::from_secs(1);

/// The checked addresses of a node. Each field is described at the field of [`NodeConfig`] with the same name.
pub(super) struct Addresses {
    pub(super) listen: SocketAddr,
    pub(super) http: SocketAddr,
    pub(super) advertise: Option<String>,
    pub(super) advertise_http: Option<String>,
    pub(super) etcd: Option<SocketAddr>,
    pub(super) advertise_etcd: Option<String>,
    pub(super) http_names: Vec<String>,
    pub(super) peers: BTreeMap<NodeId, String>,
    pub(super) join: Option<Join>,
}

impl Addresses {
    pub(super) fn check(settings: &Settings, node: NodeId) -> Result<Addresses, ServiceError> {
        let settings = &with_numeric_zones(settings.clone());
        let listen = address("listen", settings.listen.clone(), LISTEN_PORT_BASE, node)?;
        let http = address("http", settings.http.clone(), HTTP_PORT_BASE, node)?;
        let mut peers = parse_peers(settings.peers.as_deref().unwrap_or_default())?;
        let own = peers.remove(&node);
        let advertise = settings.advertise.clone().or(own.clone().filter(|_| listen.ip().is_unspecified()));
        let advertise = check_advertised("advertise", advertise, node)?;
        let advertise_http = check_advertised("advertise-http", settings.advertise_http.clone(), node)?;
        let etcd = settings.etcd.as_deref().map(|given| resolve("etcd", given)).transpose()?;
        let advertise_etcd = check_advertised("advertise-etcd", settings.advertise_etcd.clone(), node)?;
        let http_names = http_names(settings, &advertise);
        let addresses =
            Addresses { listen, http, advertise, advertise_http, etcd, advertise_etcd, http_names, peers, join: None };
        addresses.check_listeners(settings.tls_dir.is_some() || settings.insecure == Some(true))?;
        addresses.check_peers(node, own, lookup_deadline(settings))?;
        Ok(Addresses { join: addresses.join(settings)?, ..addresses })
    }

    fn check_listeners(&self, may_leave_loopback: bool) -> Result<(), ServiceError> {
        let (listen, http) = (self.listen, self.http);
        if listen.ip().is_unspecified() && self.advertise.is_none() {
            return usage(format!(
                "--listen is {listen}, which peers cannot dial; add --advertise HOST:PORT with the address at which they reach it"
            ));
        }
        if !may_leave_loopback
            && let Some(open) = [listen, http].into_iter().chain(self.etcd).find(|address| !address.ip().is_loopback())
        {
            return usage(format!(
                "{open} can be reached from other machines, and there is no --tls-dir; make certificates with 'kv-service \
                 cert cluster' and add --tls-dir DIR, listen on 127.0.0.1, or add --insecure in a trusted network"
            ));
        }
        if listen == http && listen.port() != 0 {
            return usage(format!("--listen and --http are both {listen}; give each a port of its own"));
        }
        if self.etcd == Some(http) && http.port() != 0 {
            return usage(format!("--etcd and --http are both {http}; give each a port of its own"));
        }
        if self.etcd.is_none() && self.advertise_etcd.is_some() {
            return usage("--advertise-etcd needs --etcd; add --etcd HOST:PORT, or leave it out".into());
        }
        Ok(())
    }

    /// Checks the peers. The same list may be given to every node; `own` is this node's entry in it.
    fn check_peers(&self, me: NodeId, own: Option<String>, deadline: Option<Instant>) -> Result<(), ServiceError> {
        let is_here = |address: &str| match self.advertise.as_deref() == Some(address) {
            true => Some(true),
            false => is_at(address, self.listen, deadline),
        };
        if let Some(own) = own.filter(|own| is_here(own) == Some(false)) {
            let conflict = match &self.advertise {
                Some(advertise) => format!("advertises {advertise}; correct --peer, --advertise or --id"),
                None => format!("listens on {}; correct --peer, --listen or --id", self.listen),
            };
            return usage(format!("the peers give node {me}, which is this one, the address {own}, but it {conflict}"));
        }
        self.peers
            .iter()
            .find(|(_, address)| is_here(address) == Some(true))
            .map_or(Ok(()), |(other, address)| clash(me, *other, address))
    }

    /// Returns the members at which the node joins. The same list may be given to every node.
    fn join(&self, settings: &Settings) -> Result<Option<Join>, ServiceError> {
        let (given, learner) = (settings.join.as_deref().unwrap_or_default(), settings.learner.unwrap_or(false));
        if given.is_empty() {
            return match learner {
                true => usage("--learner needs --join; add --join HOST:PORT, or leave --learner out".into()),
                false => Ok(None),
            };
        }
        if settings.peers.as_ref().is_some_and(|peers| !peers.is_empty()) {
            return usage("--peer starts a new cluster, --join joins a running one; leave out one of the two".into());
        }
        let http = self.http;
        let own =
            self.advertise_http.clone().unwrap_or_else(|| default_http(http, self.listen, self.advertise.as_deref()));
        let (mut endpoints, deadline) = (Vec::new(), lookup_deadline(settings));
        for text in given {
            let (scheme, address) = parse_member(text, settings)?;
            if address != own && is_at(address, http, deadline) != Some(true) {
                endpoints.push(format!("{scheme}{address}"));
            }
        }
        if endpoints.is_empty() {
            return usage(format!("--join names only {own}, where this node itself serves HTTP; name another member"));
        }
        Ok(Some(Join { endpoints, learner }))
    }
}

impl NodeConfig {
    pub(crate) fn requires_https(&self) -> bool {
        self.requires_tls_on(self.http)
    }

    pub(crate) fn requires_tls_on(&self, address: SocketAddr) -> bool {
        !self.insecure && !address.ip().is_loopback()
    }

    /// Returns the URL at which clients reach etcd's API, which listens on `bound`.
    pub(crate) fn advertised_etcd(&self, bound: SocketAddr) -> String {
        let default = || default_http(bound, self.listen, self.advertise.as_deref());
        let scheme = if self.requires_tls_on(bound) { "https" } else { "http" };
        format!("{scheme}://{}", self.advertise_etcd.clone().unwrap_or_else(default))
    }

    /// Returns the address at which others reach the HTTP server, which is bound to `port`. It is `host:port`, preceded
    /// by `https://` if HTTPS is required.
    pub(crate) fn advertised_http(&self, port: u16) -> String {
        let default = || default_http(SocketAddr::new(self.http.ip(), port), self.listen, self.advertise.as_deref());
        let scheme = if self.requires_https() { "https://" } else { "" };
        format!("{scheme}{}", self.advertise_http.clone().unwrap_or_else(default))
    }
}

/// Replaces the interface names in all IPv6 addresses, so that both forms of a zone are checked and compared alike.
fn with_numeric_zones(mut settings: Settings) -> Settings {
    let Settings { listen, http, etcd, advertise, advertise_http, advertise_etcd, peers, join, .. } = &mut settings;
    let single = [listen, http, etcd, advertise, advertise_http, advertise_etcd].into_iter().flatten();
    for address in single.chain([peers, join].into_iter().flatten().flatten()) {
        *address = with_numeric_zone(address);
    }
    settings
}

/// Returns the default advertised address of the listener at `http`: the host at which peers reach the node, with the
/// listener's port. If the listener is bound to another specific IP address than `listen`, returns `http` itself.
fn default_http(http: SocketAddr, listen: SocketAddr, advertise: Option<&str>) -> String {
    if !http.ip().is_unspecified() && http.ip() != listen.ip() {
        return http.to_string();
    }
    match advertise.and_then(host) {
        Some(host) => format!("{host}:{}", http.port()),
        None => SocketAddr::new(listen.ip(), http.port()).to_string(),
    }
}

fn host(address: &str) -> Option<&str> {
    Some(address.rsplit_once(':')?.0)
}

/// Checks an advertised address. A host name is not resolved here, because it may resolve only on other machines, or
/// only later.
fn check_advertised(setting: &str, given: Option<String>, node: NodeId) -> Result<Option<String>, ServiceError> {
    match given.as_deref().map(|address| kv_client::protocol::check_address(node, address)) {
        Some(Err(error)) => usage(format!("--{setting}: {error}")),
        _ => Ok(given),
    }
}

/// Returns the given address, or loopback at the node's default port.
fn address(setting: &str, given: Option<String>, port_base: u16, node: NodeId) -> Result<SocketAddr, ServiceError> {
    match given {
        Some(given) => resolve(setting, &given),
        None if node.0 > DEFAULT_PORT_IDS => {
            no_address(setting, "", &format!("node {node} has no default port, only ids up to {DEFAULT_PORT_IDS} do"))
        }
        // The cast is exact: the id is at most DEFAULT_PORT_IDS.
        None => Ok(SocketAddr::from(([127, 0, 0, 1], port_base + node.0 as u16))),
    }
}

fn resolve(setting: &str, given: &str) -> Result<SocketAddr, ServiceError> {
    match given.to_socket_addrs().map(|mut found| found.next()) {
        // `[::]` stands for all addresses of both families, also on a machine without IPv6.
        Ok(Some(SocketAddr::V6(any)))
            if any.ip().is_unspecified() && std::net::UdpSocket::bind((*any.ip(), 0)).is_err() =>
        {
            Ok(SocketAddr::from(([0; 4], any.port())))
        }
        Ok(Some(address)) => Ok(address),
        Ok(None) => no_address(setting, given, "the name has no address"),
        Err(_) if given.contains('%') => no_address(setting, given, "it is not link-local, or has no such interface"),
        Err(error) => no_address(setting, given, &error.to_string()),
    }
}

fn no_address(setting: &str, found: &str, reason: &str) -> Result<SocketAddr, ServiceError> {
    usage(format!("'{found}' is not an address for --{setting}: {reason}; write HOST:PORT, for example 127.0.0.1:7001"))
}

/// Returns the hosts of the listening and advertised addresses, and the names of `--http-name`.
fn http_names(settings: &Settings, advertise: &Option<String>) -> Vec<String> {
    let Settings { http, listen, advertise_http, etcd, advertise_etcd, .. } = settings;
    let addresses = [http, listen, advertise, advertise_http, etcd, advertise_etcd].into_iter().flatten();
    let hosts = addresses.filter_map(|address| host(address)).map(str::to_owned);
    hosts.chain(settings.http_names.iter().flatten().cloned()).collect()
}

fn clash<T>(first: NodeId, second: NodeId, address: &str) -> Result<T, ServiceError> {
    usage(format!("nodes {first} and {second} both have the address {address}; give every node its own"))
}

fn parse_peers(given: &[String]) -> Result<BTreeMap<NodeId, String>, ServiceError> {
    let mut named: BTreeMap<NodeId, String> = BTreeMap::new();
    for text in given {
        let (node, address) = parse_peer(text).map_err(|reason| {
            ServiceError::Usage(format!(
                "'{text}' is not a peer: {reason}; write --peer ID=HOST:PORT, for example --peer 2=127.0.0.1:7002"
            ))
        })?;
        if let Some((first, _)) = named.iter().find(|(other, known)| **other != node && **known == address) {
            return clash(*first, node, &address);
        }
        if named.insert(node, address).is_some() {
            return usage(format!("node {node} is named twice among the peers; give every node an id of its own"));
        }
    }
    Ok(named)
}

/// Splits a value of `--join` into `https://` or nothing, and `host:port`. A node with certificates sends plain HTTP to
/// another machine only if `http://` or `--insecure` allows it.
fn parse_member<'a>(text: &'a str, settings: &Settings) -> Result<(&'static str, &'a str), ServiceError> {
    let (text, has_tls) = (text.trim().trim_end_matches('/'), settings.tls_dir.is_some());
    let (is_https, address) = match text.split_once("://") {
        Some(("http", address)) => (false, address),
        Some(("https", address)) if has_tls => (true, address),
        _ => (has_tls && settings.insecure != Some(true) && !is_loopback(text), text),
    };
    match HttpClient::new([address]) {
        Ok(_) => Ok((if is_https { "https://" } else { "" }, address)),
        Err(error) => usage(format!("cannot join: {error}")),
    }
}

/// Returns until when a check waits for DNS, or `None` if it must not ask DNS.
fn lookup_deadline(settings: &Settings) -> Option<Instant> {
    (!settings.is_hosted).then(|| Instant::now() + LOOKUPS_TIME_MAX)
}

/// Returns whether `named`, an IP address or a name that resolves now, refers to `address`. Returns `None` if DNS has
/// not responded by the deadline.
fn is_at(named: &str, address: SocketAddr, deadline: Option<Instant>) -> Option<bool> {
    if let Ok(literal) = named.parse::<SocketAddr>() {
        return Some(literal == address);
    }
    let (deadline, named, (sender, outcome)) = (deadline?, named.to_owned(), mpsc::channel());
    let look_up =
        move || sender.send(named.to_socket_addrs().is_ok_and(|mut found| found.any(|found| found == address)));
    std::thread::Builder::new().name("lookup".to_owned()).spawn(look_up).ok()?;
    outcome.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok()
}

fn parse_peer(text: &str) -> Result<(NodeId, String), &'static str> {
    let (id, address) = text.split_once('=').ok_or("there is no '='")?;
    let id: u64 = id.trim().parse().map_err(|_| "the part before the '=' is not a number")?;
    let address = address.trim();
    let (host, port) = address.rsplit_once(':').ok_or("the address has no port")?;
    match port.parse::<u16>() {
        _ if id == 0 => Err("ids begin at 1"),
        _ if host.is_empty() => Err("the address has no host"),
        Ok(port) if port > 0 => Ok((NodeId(id), address.to_owned())),
        _ => Err("the port is not a number between 1 and 65535"),
    }
}
