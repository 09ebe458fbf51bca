//! Ports for the nodes under test. Another test must not take the ports of a node that is being restarted. So each test
//! process reserves a block of ports: it listens on the block's first port until it exits.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::sync::Mutex;

/// The blocks are below the system's ephemeral ports.
const BLOCKS: std::ops::Range<u16> = 100..300;
const BLOCK_LEN: u16 = 100;
/// Each `--base-port` of a local cluster, which uses up to 200 ports from there, and as many 1,000 higher.
const BASES: [u16; 10] = [3000, 3200, 3400, 3600, 3800, 5000, 5200, 5400, 5600, 5800];

struct Block {
    _reservation: TcpListener,
    ports: std::ops::Range<u16>,
}

/// A port that is free for UDP and TCP, and that no other test process gets.
pub fn free_port() -> u16 {
    static BLOCK: Mutex<Option<Block>> = Mutex::new(None);
    let mut block = BLOCK.lock().unwrap();
    loop {
        match block.as_mut().and_then(|block| block.ports.next()) {
            Some(port) if is_free(port) => return port,
            Some(_) => {}
            // Keep the used block reserved: its nodes may still run.
            None => {
                if let Some(used) = block.take() {
                    std::mem::forget(used);
                }
                *block = Some(reserve_block());
            }
        }
    }
}

/// A base port for a local cluster, and the listener that reserves it.
pub fn base_port() -> (u16, TcpListener) {
    for base in BASES {
        let Some(reservation) = listen(base) else { continue };
        if (base + 1..base + 200).chain(base + 1001..base + 1070).all(is_free) {
            return (base, reservation);
        }
    }
    panic!("every base port for a local cluster is in use");
}

fn reserve_block() -> Block {
    for first in BLOCKS.map(|block| block * BLOCK_LEN) {
        if let Some(reservation) = listen(first) {
            return Block { _reservation: reservation, ports: first + 1..first + BLOCK_LEN };
        }
    }
    panic!("every block of ports is in use");
}

fn listen(port: u16) -> Option<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()
}

fn is_free(port: u16) -> bool {
    UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok() && listen(port).is_some()
}
