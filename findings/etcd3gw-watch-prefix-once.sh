#!/usr/bin/env bash
# etcd3gw 2.8.0, with etcd 3.4.23 (Debian 12).
# Expected: watch_prefix_once returns the first event of a key with the prefix, as watch_prefix does.
# Behaviour: it encodes the end of the range in base64 twice. So it reports other keys, or misses those with the prefix.
set -euo pipefail

seen='watch_prefix /app/: /app/1
watch_prefix_once /app/: /other
watch_prefix app/: app/1
watch_prefix_once app/: no event'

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

python3 -m pip install --quiet --no-compile --target . etcd3gw==2.8.0
for key in /other /app/1 app/1; do etcdctl put $key value >/dev/null; done
cat > main.py <<'END'
import sys
import etcd3gw

client = etcd3gw.client("127.0.0.1", int(sys.argv[1]))
for prefix in ("/app/", "app/"):
    events, cancel = client.watch_prefix(prefix, start_revision=1)
    print(f"watch_prefix {prefix}:", next(events)["kv"]["key"].decode())
    cancel()
    try:
        key = client.watch_prefix_once(prefix, timeout=3, start_revision=1)["kv"]["key"].decode()
    except etcd3gw.exceptions.WatchTimedOut:
        key = "no event"
    print(f"watch_prefix_once {prefix}:", key)
END
output=$(python3 main.py "${url##*:}")
echo "$output"
[ "$output" = "$seen" ] || { echo "the behaviour has changed" >&2; exit 1; }
