//! Lets connections use datagrams above Ethernet's usual size, on loopback and on networks with jumbo frames.
//!
//! Most of QUIC's CPU cost for a large message is paid per packet. A connection starts with datagrams of 1,200 bytes,
//! and uses a larger size only after a probe of that size was acknowledged (RFC 8899). So other paths keep working.

use quinn::{EndpointConfig, MtuDiscoveryConfig};

/// The maximum UDP payload. quinn passes up to ten datagrams to the kernel in one call, and the kernel rejects the call
/// if they exceed 65,507 bytes together.
const DATAGRAM_BYTES_MAX: u16 = 6500;

/// The size of a receive buffer, in datagrams of the maximum size. The kernel merges UDP datagrams only up to 64 KiB,
/// so a larger buffer would never be filled.
pub(crate) const RECEIVE_SEGMENTS_MAX: usize = (64_usize << 10).div_ceil(DATAGRAM_BYTES_MAX as usize);

/// Returns the configuration of an endpoint that accepts datagrams of the maximum size.
pub(crate) fn endpoint_config() -> EndpointConfig {
    let mut config = EndpointConfig::default();
    let is_valid = config.max_udp_payload_size(DATAGRAM_BYTES_MAX).is_ok();
    assert!(is_valid, "QUIC does not allow datagrams of {DATAGRAM_BYTES_MAX} bytes");
    config
}

/// Returns the configuration of a search for the path's MTU, up to the maximum size.
pub(crate) fn discovery_config() -> MtuDiscoveryConfig {
    let mut config = MtuDiscoveryConfig::default();
    config.upper_bound(DATAGRAM_BYTES_MAX);
    config
}
