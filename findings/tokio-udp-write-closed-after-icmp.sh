#!/usr/bin/env bash
# tokio 1.55.1 on Linux, with a UDP socket that receives ICMP errors, as a transport needs to detect a crashed peer.
# Expected: once the error is taken, the socket is as before, and `WouldBlock` from `try_io` clears its readiness.
# Behaviour: one "port unreachable" marks the socket as closed for writing, although it still delivers datagrams.
# `WouldBlock` does not clear that mark.
set -euo pipefail

seen='before: write-closed false
error: Some(ConnectionRefused)
the restarted peer receives 5 bytes
after: write-closed true'

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
cargo init --quiet --vcs none --name closed --edition 2021
cargo add --quiet tokio@=1.55.1 --features rt,net,time
cat >src/main.rs <<'RUST'
use std::io;
use tokio::{io::Interest, net::UdpSocket};

async fn run() -> io::Result<()> {
    let (socket, peer) = (UdpSocket::bind("127.0.0.1:0").await?, UdpSocket::bind("127.0.0.1:0").await?);
    let address = peer.local_addr()?;
    socket.connect(address).await?;
    println!("before: write-closed {}", socket.ready(Interest::WRITABLE).await?.is_write_closed());
    drop(peer);
    socket.send(b"lost").await?;
    socket.ready(Interest::ERROR).await?;
    println!("error: {:?}", socket.take_error()?.map(|error| error.kind()));
    let peer = UdpSocket::bind(address).await?;
    socket.send(b"hello").await?;
    println!("the restarted peer receives {} bytes", peer.recv(&mut [0; 8]).await?);
    let _ = socket.try_io(Interest::WRITABLE, || Err::<(), _>(io::ErrorKind::WouldBlock.into()));
    let ready = tokio::time::timeout(std::time::Duration::from_secs(1), socket.ready(Interest::WRITABLE)).await??;
    println!("after: write-closed {}", ready.is_write_closed());
    Ok(())
}

fn main() -> io::Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(run())
}
RUST
output=$(cargo run --quiet --target-dir target)
echo "$output"
[ "$output" = "$seen" ] || { echo "the behaviour has changed" >&2; exit 1; }
