#!/usr/bin/env bash
# etcd 3.4.23 (Debian 12).
# Expected: a watch from the revision of a compaction has that revision's events, or is canceled.
# Behaviour: if that revision deletes a key, the watch begins without an error and lacks the deletion.
set -euo pipefail

seen='before: DELETE a PUT b 2
after: PUT b 2'

directory=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$directory"' EXIT
cd "$directory"
apt-get download -qq 'etcd-server=3.4.23-*' 'etcd-client=3.4.23-*'
for package in *.deb; do dpkg --extract "$package" .; done
read -r url peer < <(python3 -c 'import socket
free = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]
print(*("http://%s:%d" % server.getsockname() for server in free))')
usr/bin/etcd --listen-client-urls "$url" --advertise-client-urls "$url" --listen-peer-urls "$peer" 2>etcd.log &
etcdctl() { usr/bin/etcdctl --endpoints "$url" --command-timeout 30s "$@"; }
etcdctl get ready

{ etcdctl put a 1; etcdctl del a; etcdctl put b 2; } >/dev/null
events() { { timeout 3 usr/bin/etcdctl --endpoints "$url" watch a z --rev=3 2>&1 || true; } | xargs; }
before=$(events)
etcdctl compaction --physical 3 >/dev/null
output="before: $before
after: $(events)"
echo "$output"
[ "$output" = "$seen" ] || { echo "the behaviour has changed" >&2; exit 1; }
