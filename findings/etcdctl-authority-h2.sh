#!/usr/bin/env bash
# etcdctl 3.4.23 (Debian 12) and the crate h2 0.4.21, on which hyper and tonic build.
# Expected: an HTTP/2 server that accepts one call of etcdctl accepts the others with the same endpoint.
# Behaviour: for `endpoint status`, etcdctl sends the endpoint's whole URL as `:authority`. h2 resets that stream, so the
# application never sees the call. `get` arrives, and so does `endpoint status` if the endpoint has no scheme.
set -euo pipefail

seen='get, with a scheme: arrives
endpoint status, without a scheme: arrives
endpoint status, with a scheme: PROTOCOL_ERROR'

directory=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$directory"' EXIT
cd "$directory"
apt-get download -qq 'etcd-client=3.4.23-*'
dpkg --extract etcd-client*.deb .
cargo init --quiet --vcs none --name server --edition 2021
cargo add --quiet h2@=0.4.21 http@1
cargo add --quiet tokio@=1.54.1 --features rt,net,macros
cat >src/main.rs <<'RUST'
#[tokio::main(flavor = "current_thread")]
async fn main() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    println!("{}", listener.local_addr().unwrap());
    while let Ok((socket, _)) = listener.accept().await {
        tokio::spawn(async move {
            let Ok(mut connection) = h2::server::handshake(socket).await else { return };
            while let Some(Ok((_, mut answer))) = connection.accept().await {
                let head = http::Response::builder().header("content-type", "application/grpc");
                let head = head.header("grpc-status", "12").header("grpc-message", "arrives");
                let _ = answer.send_response(head.body(()).unwrap(), true);
            }
        });
    }
}
RUST
cargo build --quiet --target-dir target
mkfifo address
target/debug/server >address &
read -r address <address

outcome() { { usr/bin/etcdctl --endpoints "$@" 2>&1 || true; } | grep -oE 'arrives|PROTOCOL_ERROR' | sort -u | xargs; }
output="get, with a scheme: $(outcome "http://$address" get key)
endpoint status, without a scheme: $(outcome "$address" endpoint status)
endpoint status, with a scheme: $(outcome "http://$address" endpoint status)"
echo "$output"
[ "$output" = "$seen" ] || { echo "the behaviour has changed" >&2; exit 1; }
