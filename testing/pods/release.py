"""A release of the chart in a namespace of its own, which enforces the restricted Pod Security Standard."""

import base64
import contextlib
import http.client
import json
import os
import socket
import ssl
import subprocess
from pathlib import Path

import image
import page
from checks import Failure, expect, expect_equal, wait_for
from load import Load

REQUEST_TIMEOUT_S = 10


class Namespace:
    def __init__(self, machine, name):
        self.machine, self.api, self.name = machine, machine.api, name
        self.path = f"/api/v1/namespaces/{name}"
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        self.api.create("/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        self.variables = {
            "PATH": f"{machine.programs}:{os.environ['PATH']}",
            "HOME": str(machine.directory / "config"),
            "KUBECONFIG": str(machine.kubeconfig(name)),
        }

    def shell(self, script):
        return page.shell(f"{page.commands('Define')}\n{script}", self.variables)


class Release(Namespace):
    def __init__(self, machine, name, engine):
        super().__init__(machine, name)
        self.engine, self.host = engine, f"quorate.{name}.svc"
        self.service = self.context = None
        self.load = Load(self.request)

    def run(self, title):
        """Runs a paragraph of docs/kubernetes.md."""
        return self.shell(page.commands(title))

    def install(self, chart="deploy/chart", image_name=image.NAMES[0]):
        engine = "" if self.engine == "raft" else f" --set engine={self.engine}"
        commands = page.commands("Install").replace("deploy/chart", str(chart)).replace(image.NAMES[0], image_name)
        self.shell(commands.replace(" --wait", f"{engine} --wait"))
        self.service = self.api.get(f"{self.path}/services/quorate")["spec"]["clusterIP"]
        secret = self.secret()
        self.context = ssl.create_default_context(cadata=secret["ca.crt"])
        self.context.load_cert_chain(self.machine.write(f"{self.name}.pem", secret["tls.crt"] + secret["tls.key"]))
        self.settle(3)

    def secret(self):
        data = self.api.get(f"{self.path}/secrets/quorate-tls")["data"]
        return {name: base64.b64decode(value).decode() for name, value in data.items()}

    def recorded_cluster(self):
        return self.api.get(f"{self.path}/configmaps/quorate-cluster").get("data", {}).get("cluster-id")

    def send(self, method, path, body=None, address=None, port=8001):
        """Returns the status and the text of the response. Opens a new connection, by default through the Service."""
        connection = http.client.HTTPConnection(self.host, port)
        try:
            plain = socket.create_connection((address or self.service, port), REQUEST_TIMEOUT_S)
            connection.sock = self.context.wrap_socket(plain, server_hostname=self.host)
            connection.request(method, path, body)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            raise Failure(f"{method} {path} failed: {error!r}") from None
        finally:
            connection.close()

    def request(self, method, path, body=None, **destination):
        """Returns the text of a successful response, or None if there is no such key."""
        status, text = self.send(method, path, body, **destination)
        if (method, status) == ("GET", 404):
            return None
        expect(status == 200, f"{method} {path} to succeed", (status, text))
        return text

    def status(self, address=None):
        return json.loads(self.request("GET", "/v1/status", address=address))

    def pods(self):
        """Returns the pods of the nodes by their ordinals."""
        pods = self.api.get(f"{self.path}/pods", labelSelector="app.kubernetes.io/component=node")["items"]
        return {int(pod["metadata"]["labels"]["apps.kubernetes.io/pod-index"]): pod for pod in pods}

    def uids(self):
        return {ordinal: pod["metadata"]["uid"] for ordinal, pod in self.pods().items()}

    def data_dir(self, ordinal):
        claim = self.api.get(f"{self.path}/persistentvolumeclaims/data-quorate-{ordinal}")
        return Path("/var/lib/volumes") / claim["metadata"]["uid"] / "data"

    def stop(self):
        self.shell("change replicas=0; kubectl wait --for=delete pods --selector $nodes --timeout=2m")

    def start(self):
        """Starts three pods, and does not wait until they are ready."""
        self.shell("helm upgrade quorate deploy/chart --reset-then-reuse-values --set replicas=3")

    def signal(self, ordinal, number):
        flag = f"--advertise=quorate-{ordinal}.quorate-pods.{self.name}.svc:".encode()
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            with contextlib.suppress(OSError):
                if flag in path.read_bytes():
                    return os.kill(int(path.parent.name), number)
        raise Failure(f"pod {ordinal} has no process")

    def settle(self, size):
        """Waits until exactly `size` pods are ready and are the voters of one cluster. Returns their node ids."""

        def ids():
            pods = self.pods()
            expect_equal(
                {ordinal: is_ready(pod) for ordinal, pod in pods.items()},
                dict.fromkeys(range(size), True),
                "the ready pods",
            )
            statuses = [self.status(pods[ordinal]["status"]["podIP"]) for ordinal in range(size)]
            voters = {(status["node_id"], f"quorate-{ordinal}", True) for ordinal, status in enumerate(statuses)}
            for status in statuses:
                members = {
                    (member["id"], member["address"].split(".")[0], member["voter"]) for member in status["members"]
                }
                expect_equal(
                    (members, status["members_changing"]), (voters, False), "the members, and whether they change,"
                )
                expect_equal(status["cluster_id"], self.recorded_cluster(), "the id of the cluster")
            return [status["node_id"] for status in statuses]

        found = wait_for(f"a cluster of {size} pods", ids, timeout_s=180)
        wait_for("the Service", self.status)
        return found

    def leader(self, ids):
        """Returns the ordinal of the leader's pod."""
        return ids.index(wait_for("a leader", lambda: self.status()["leader_id"]))

    def describe(self):
        """Saves the events and the failed requests beside the logs of the pods, and returns a summary."""
        folder = self.machine.logs / self.name
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "failed-requests.txt").write_text("\n".join(self.load.failures))
        with contextlib.suppress(subprocess.SubprocessError):
            (folder / "events.txt").write_text(self.shell("kubectl events"))
            return self.shell("kubectl get pods,pvc; kubectl logs --prefix --tail=5 --ignore-errors --selector $nodes")
        return ""

    def destroy(self):
        self.shell("kubectl delete statefulsets,deployments,jobs --all; kubectl delete pods --all --grace-period=1")
        self.api.request("DELETE", self.path)


def is_ready(pod):
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def restarts(pod):
    return sum(container["restartCount"] for container in pod["status"].get("containerStatuses", []))
