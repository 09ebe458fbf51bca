//! Hands out ports for nodes. Another process must not take the ports of a node that is being restarted, so each process
//! reserves blocks of ports: it listens on the first port of each block until it exits.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

use parking_lot::Mutex;

use crate::error::ClusterError;

/// The blocks are below the system's ephemeral ports, so that no client takes the port of a node that is down.
const BLOCKS: Range<u16> = 100..300;
const BLOCK_LEN: u16 = 100;
/// The maximum number of blocks of one process. A long benchmark then uses its oldest block again.
const HELD_BLOCKS_MAX: usize = 100;
/// Each `--base-port` of `kv-service cluster`, which uses up to 200 ports from there, and as many 1,000 higher.
const BASES: [u16; 10] = [3000, 3200, 3400, 3600, 3800, 5000, 5200, 5400, 5600, 5800];

struct Block {
    first: u16,
    _reservation: TcpListener,
}

struct Ports {
    /// The reserved blocks, oldest first. A used block stays reserved, because its nodes may still run.
    blocks: VecDeque<Block>,
    /// The ports of the newest block that were not handed out yet.
    unused: Range<u16>,
}

impl Ports {
    const fn new() -> Ports {
        Ports { blocks: VecDeque::new(), unused: 0..0 }
    }

    fn take(&mut self, held_blocks_max: usize) -> Option<u16> {
        for _ in BLOCKS {
            if let Some(port) = self.unused.find(|port| is_free(*port)) {
                return Some(port);
            }
            let block = if self.blocks.len() < held_blocks_max { reserve_block() } else { self.blocks.pop_front() }?;
            self.unused = block.first + 1..block.first + BLOCK_LEN;
            self.blocks.push_back(block);
        }
        None
    }
}

/// Returns a port that is free for UDP and TCP, and that no other process gets from this function.
///
/// # Errors
/// [`ClusterError::NoFreePort`] if other processes hold every block.
pub fn free_port() -> Result<u16, ClusterError> {
    static PORTS: Mutex<Ports> = Mutex::new(Ports::new());
    PORTS.lock().take(HELD_BLOCKS_MAX).ok_or(ClusterError::NoFreePort)
}

/// Returns a `--base-port` for `kv-service cluster`, and the listener that reserves it.
///
/// # Errors
/// [`ClusterError::NoFreePort`] if every base port is in use.
pub fn base_port() -> Result<(u16, TcpListener), ClusterError> {
    let reserve = |base: u16| {
        let reservation = listen(base)?;
        (base + 1..base + 200).chain(base + 1001..base + 1070).all(is_free).then_some((base, reservation))
    };
    BASES.into_iter().find_map(reserve).ok_or(ClusterError::NoFreePort)
}

/// Returns the address of this port on 127.0.0.1.
pub fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

fn reserve_block() -> Option<Block> {
    BLOCKS.map(|block| block * BLOCK_LEN).find_map(|first| Some(Block { first, _reservation: listen(first)? }))
}

fn listen(port: u16) -> Option<TcpListener> {
    TcpListener::bind(loopback(port)).ok()
}

fn is_free(port: u16) -> bool {
    UdpSocket::bind(loopback(port)).is_ok() && listen(port).is_some()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_process_at_its_limit_reuses_its_own_ports_and_never_takes_those_of_another() {
        let (mut own, mut other) = (Ports::new(), Ports::new());
        let foreign = other.take(2).unwrap();
        let taken: Vec<u16> = (0..3 * BLOCK_LEN).map(|_| own.take(2).unwrap()).collect();
        assert_eq!(own.blocks.len(), 2);
        assert!(taken[1..].contains(&taken[0]));
        assert!(taken.iter().all(|port| port / BLOCK_LEN != foreign / BLOCK_LEN));
    }
}
