"""A kube-apiserver process, and a client of it with the rights of an admin."""

import secrets
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlencode

from checks import wait_for
from json_client import JsonClient
from processes import Process

# The watch cache serves most lists and watches, and so hides the store. It is turned off for one resource.
UNCACHED = "podtemplates"

EVENT_TTL_S = 5


class Apiserver(JsonClient):
    def __init__(self, program, certificates, directory, port):
        self.program, self.certificates, self.directory = program, certificates, directory
        self.token = secrets.token_hex(16)
        self.process = None
        super().__init__(port, certificates.client_context(), {"Authorization": f"Bearer {self.token}"})

    def start(self, store, *flags, timeout_s=120):
        """Starts or restarts the apiserver, and waits until it is ready. `flags` override the usual flags."""
        self.kill()
        self.process = Process([*self.command(store), *flags], self.directory / "kube-apiserver.log")
        wait_for("the apiserver to be ready", lambda: self.get("/readyz"), timeout_s)

    def kill(self):
        if self.process:
            self.process.kill()
        self.idle.clear()

    def command(self, store):
        tokens = self.directory / "tokens.csv"
        tokens.write_text(f"{self.token},tester,tester,system:masters\n")
        certificates = self.certificates
        return [
            self.program,
            f"--etcd-servers={','.join(store.urls.values())}",
            f"--etcd-cafile={certificates.ca}",
            f"--etcd-certfile={certificates.client_certificate}",
            f"--etcd-keyfile={certificates.client_key}",
            f"--watch-cache-sizes={UNCACHED}#0",
            f"--event-ttl={EVENT_TTL_S}s",
            "--bind-address=127.0.0.1",
            f"--secure-port={self.port}",
            # The address must not be a loopback address. This one is reserved for documentation, and is never dialled.
            "--advertise-address=203.0.113.1",
            "--service-cluster-ip-range=10.96.0.0/24",
            f"--token-auth-file={tokens}",
            "--authorization-mode=RBAC",
            # Any key pair will do for these flags, so the test needs no tool to make further pairs.
            f"--tls-cert-file={certificates.node(1) / 'node.pem'}",
            f"--tls-private-key-file={certificates.node(1) / 'node.key'}",
            f"--service-account-key-file={certificates.client_certificate}",
            f"--service-account-signing-key-file={certificates.client_key}",
            "--service-account-issuer=https://localhost",
        ]

    def get(self, path, status=200, **query):
        return self.request("GET", f"{path}?{urlencode(query)}" if query else path, status=status)

    def create(self, path, body):
        return self.request("POST", path, body, status=201)

    def create_many(self, path, bodies):
        """Creates the objects concurrently, and returns them in the order of `bodies`."""
        with ThreadPoolExecutor(8) as pool:
            return list(pool.map(lambda body: self.create(path, body), bodies))

    def create_namespace(self, name):
        """Returns the path of the new namespace."""
        self.create("/api/v1/namespaces", {"metadata": {"name": name}})
        return f"/api/v1/namespaces/{name}"

    def next_page(self, path, page, limit, status=200):
        return self.get(path, status, limit=limit, **{"continue": page["metadata"]["continue"]})

    def items(self, path, limit=500):
        """Yields all objects of a collection, which it reads in pages as kubectl does."""
        page = self.get(path, limit=limit)
        yield from page["items"]
        while page["metadata"].get("continue"):
            page = self.next_page(path, page, limit)
            yield from page["items"]

    def wait_for_cache(self, path, timeout_s=120):
        """Waits until the watch cache has read a resource. Until then the apiserver rejects this list."""
        query = {"resourceVersion": 0, "labelSelector": "none"}
        wait_for(f"the watch cache of {path}", lambda: self.get(path, **query), timeout_s)
