"""Three nodes that serve etcd's API with TLS: Quorate with any engine, or etcd itself."""

import base64
import contextlib

import processes
from checks import Failure, wait_for
from json_client import JsonClient

ENGINES = ("raft", "paxos", "quepaxa")
NODES = (1, 2, 3)


def encode(data):
    return base64.b64encode(data).decode()


def prefix_range(prefix):
    """Returns the range of all keys with this prefix, which must end with a slash."""
    return {"key": encode(prefix.encode()), "range_end": encode(prefix[:-1].encode() + b"0")}


class Store:
    """The part that is the same for both systems. A store uses the 30 ports from `base_port`."""

    def __init__(self, name, program, certificates, directory, base_port):
        self.name, self.program, self.certificates, self.directory = name, program, certificates, directory
        self.peer_ports = {node: base_port + node for node in NODES}
        self.etcd_ports = {node: base_port + 10 + node for node in NODES}
        self.http_ports = {node: base_port + 20 + node for node in NODES}
        self.urls = {node: f"https://127.0.0.1:{port}" for node, port in self.etcd_ports.items()}
        context = certificates.client_context()
        self.clients = {node: JsonClient(port, context) for node, port in self.etcd_ports.items()}
        self.processes = {}

    def data_directory(self, node):
        return self.directory / "data" / f"{self.name}-{node}"

    def start(self, nodes=NODES, timeout_s=60):
        """Starts these nodes, and waits until every node serves linearizable reads."""
        for node in nodes:
            self.processes[node] = processes.Process(self.command(node), self.directory / f"{self.name}-{node}.log")
        self.wait_until_ready(timeout_s)

    def wait_until_ready(self, timeout_s=60):
        for node in NODES:
            wait_for(f"a read at node {node}", lambda: self.call("kv/range", prefix_range("none/"), node), timeout_s)

    def kill(self, nodes=NODES):
        for node in nodes:
            self.processes.pop(node).kill()

    def call(self, method, request, node=1, timeout_s=70):
        """Calls etcd's JSON gateway."""
        return self.clients[node].request("POST", f"/v3/{method}", request, timeout_s=timeout_s)

    def get(self, key):
        return self.call("kv/range", {"key": encode(key.encode())})["kvs"][0]

    def count(self, prefix, node=1):
        return int(self.call("kv/range", prefix_range(prefix) | {"count_only": True}, node).get("count", 0))

    def leader(self, candidates=NODES):
        """Waits until one of the candidates reports that it is the leader."""

        def find():
            for node in candidates:
                with contextlib.suppress(Failure):
                    status = self.call("maintenance/status", {}, node, timeout_s=5)
                    if status.get("leader") == status["header"]["member_id"]:
                        return node
            return None

        return wait_for(f"a leader among the nodes {candidates}", find)


class Quorate(Store):
    """A cluster whose name is its initial engine."""

    def bootstrap(self):
        for node in NODES:
            processes.run([*self.command(node), "--init"])
        self.start()

    def command(self, node):
        return [
            self.program,
            f"--engine={self.name}",
            f"--id={node}",
            f"--data-dir={self.data_directory(node)}",
            f"--tls-dir={self.certificates.node(node)}",
            f"--listen=127.0.0.1:{self.peer_ports[node]}",
            f"--http=127.0.0.1:{self.http_ports[node]}",
            f"--etcd=127.0.0.1:{self.etcd_ports[node]}",
            *(f"--peer={peer}=127.0.0.1:{port}" for peer, port in self.peer_ports.items()),
        ]

    def administer(self, *arguments):
        """Runs a command of `kv-service` with the admin certificate, and returns its output."""
        endpoints = ",".join(f"127.0.0.1:{port}" for port in self.http_ports.values())
        return processes.run([self.program, *arguments, "--endpoints", endpoints, "--tls-dir", self.certificates.admin])

    def import_from(self, etcd):
        self.administer("import", "--from-etcd", ",".join(map(etcd.plain_url, NODES)))


class Etcd(Store):
    """A cluster of etcd. It also serves its API without TLS, for the import."""

    def plain_url(self, node):
        return f"http://127.0.0.1:{self.http_ports[node]}"

    def bootstrap(self):
        self.start()

    def command(self, node):
        peer_urls = {peer: f"http://127.0.0.1:{port}" for peer, port in self.peer_ports.items()}
        tls = self.certificates.node(node)
        return [
            self.program,
            f"--name={node}",
            f"--data-dir={self.data_directory(node)}",
            f"--listen-client-urls={self.urls[node]},{self.plain_url(node)}",
            f"--advertise-client-urls={self.urls[node]}",
            f"--listen-peer-urls={peer_urls[node]}",
            f"--initial-advertise-peer-urls={peer_urls[node]}",
            "--initial-cluster=" + ",".join(f"{peer}={url}" for peer, url in peer_urls.items()),
            f"--cert-file={tls / 'node.pem'}",
            f"--key-file={tls / 'node.key'}",
            f"--trusted-ca-file={tls / 'ca.pem'}",
            "--client-cert-auth",
        ]
