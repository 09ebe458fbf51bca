#!/usr/bin/env bash
# ZooKeeper 3.8.0 (Debian 12); 3.9.6 also keeps these metrics. It needs Java.
# Expected: the response to the monitoring command `mntr` has about the same size whatever the data is.
# Behaviour: each child of the root that was written adds five lines, which remain after the child is deleted. Nodes further
# down add none. With 20,000 children of the root, each response has several MB.
set -euo pipefail

seen='500 nodes below one parent: 5 further lines
500 children of the root: 2500 further lines
after their deletion: 0 further lines'

directory=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$directory"' EXIT
cd "$directory"
apt-get download -qq 'libzookeeper-java=3.8.0-*' lib{commons-cli,commons-io,dropwizard-metrics,slf4j,snappy,netty}-java
for package in *.deb; do dpkg --extract "$package" .; done
jars=(usr/share/java/{zookeeper{,-jute},slf4j-{api,nop},metrics-core,snappy-java,commons-{io,cli},netty-{handler,common,buffer,transport,codec}}.jar)
java=(java -cp "$(IFS=: && echo "${jars[*]}")" -Dzookeeper.admin.enableServer=false -Dzookeeper.4lw.commands.whitelist=mntr)
port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
printf '%s\n' "dataDir=$directory/data" clientPortAddress=127.0.0.1 "clientPort=$port" >zoo.cfg
"${java[@]}" org.apache.zookeeper.server.ZooKeeperServerMain "$directory/zoo.cfg" >server.log 2>&1 &

run() { "${java[@]}" org.apache.zookeeper.ZooKeeperMain -server "127.0.0.1:$port" >client.log 2>&1 || { tail client.log server.log >&2; exit 1; }; }
lines() { (exec 3<>"/dev/tcp/127.0.0.1/$port" && printf mntr >&3 && grep -c write_per_namespace <&3); }
step() {
    local before=$(lines)
    run
    echo "$1: $(($(lines) - before)) further lines"
}
for _ in {1..60}; do
    ! (exec 3<>"/dev/tcp/127.0.0.1/$port" && printf mntr >&3 && grep -q zk_version <&3) 2>/dev/null || break
    sleep 0.5
done
echo 'create /ready' | run
output="$({ echo 'create /parent' && seq -f 'create /parent/n%g' 500; } | step '500 nodes below one parent')
$(seq -f 'create /n%g' 500 | step '500 children of the root')
$(seq -f 'delete /n%g' 500 | step 'after their deletion')"
echo "$output"
[ "$output" = "$seen" ] || { echo "the behaviour has changed" >&2; exit 1; }
