#!/usr/bin/env bash
# etcd 3.4.23 (Debian 12).
# Expected: a range with a sort target and a limit returns the first keys of the same range without a limit.
# Behaviour: without a sort order, etcd reads only limit + 1 keys in the order of keys, and sorts those.
set -euo pipefail

seen='no limit: d c b a
limit 1: b
limit 1, ascending: d'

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

for key in d c b a; do etcdctl put $key $key >/dev/null; done
oldest() { etcdctl get a z --sort-by=CREATE --keys-only "$@" | xargs; }
output="no limit: $(oldest)
limit 1: $(oldest --limit=1)
limit 1, ascending: $(oldest --limit=1 --order=ASCEND)"
echo "$output"
[ "$output" = "$seen" ] || { echo "the behaviour has changed" >&2; exit 1; }
