//! Accepts the name of a network interface as the zone of an IPv6 address (RFC 4007 §11).
//!
//! The standard library parses only numeric zones. It passes any other host to the resolver with its brackets, which
//! the resolver rejects.

use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs};

/// Replaces the interface name in `[IP%NAME]` with this machine's index of that interface: `[fe80::1%lo]:7001` becomes
/// `[fe80::1%1]:7001`. Returns any other text unchanged, also if there is no such interface. Sends no DNS query.
pub fn with_numeric_zone(address: &str) -> String {
    replace_zone(address).unwrap_or_else(|| address.to_owned())
}

fn replace_zone(address: &str) -> Option<String> {
    let (before, rest) = address.split_once('[')?;
    let (host, after) = rest.split_once(']')?;
    let (ip, zone) = host.split_once('%')?;
    if ip.parse::<Ipv6Addr>().is_err() || zone.parse::<u32>().is_ok() {
        return None;
    }
    let SocketAddr::V6(found) = (host, 0_u16).to_socket_addrs().ok()?.next()? else { return None };
    Some(format!("{before}[{ip}%{}]{after}", found.scope_id()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// On Linux, the loopback interface always has index 1.
    #[cfg(target_os = "linux")]
    #[test]
    fn an_interface_name_becomes_its_index() {
        assert_eq!(with_numeric_zone("[fe80::1%lo]:7001"), "[fe80::1%1]:7001");
        assert_eq!(with_numeric_zone("2=[fe80::2%lo]:7002"), "2=[fe80::2%1]:7002");
    }

    #[test]
    fn other_addresses_are_unchanged() {
        for address in ["[fe80::1%7]:7001", "[fe80::1%missing0]:7001", "[::1]:7001", "[a%lo]:1", "a.example:1", ""] {
            assert_eq!(with_numeric_zone(address), address);
        }
    }
}
