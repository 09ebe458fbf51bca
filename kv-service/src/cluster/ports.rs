//! Checks the ports of a local cluster before any node starts.
//!
//! The ports of etcd's API need no check, because a node gets such a port only if it is free.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};

use super::nodes::Nodes;
use super::{ClusterArgs, HTTP_OFFSET};
use crate::error::ServiceError;

/// Fails with a list of all ports that the nodes or the relay cannot bind.
pub(super) fn check(arguments: &ClusterArgs, nodes: &Nodes) -> Result<(), ServiceError> {
    let mut udp: Vec<u16> = nodes.nodes.iter().map(|node| node.port).collect();
    // A node's port serves peers over UDP, and native clients over TCP.
    let mut tcp: Vec<u16> = udp.iter().flat_map(|port| [*port, port.saturating_add(HTTP_OFFSET)]).collect();
    if arguments.relay {
        tcp.push(super::nodes::relay_control(arguments).port());
        for node in &nodes.nodes {
            udp.extend(node.peers.iter().map(|(peer, _)| super::nodes::relay_port(arguments, node.id, *peer).port()));
        }
    }
    udp.retain(|port| UdpSocket::bind((Ipv4Addr::LOCALHOST, *port)).is_err());
    tcp.retain(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_err());
    let udp = udp.iter().map(|port| format!("UDP {port}"));
    let taken: Vec<String> = udp.chain(tcp.iter().map(|port| format!("TCP {port}"))).collect();
    if taken.is_empty() {
        return Ok(());
    }
    let alternative = match nodes.has_data {
        true => "start a new cluster with another --base-port and --dir, because a cluster with data keeps its ports",
        false => "choose other ports with --base-port",
    };
    Err(ServiceError::Failed(format!(
        "these ports of 127.0.0.1 are not available: {}; stop the cluster or program that uses them, or {alternative}",
        taken.join(", ")
    )))
}
