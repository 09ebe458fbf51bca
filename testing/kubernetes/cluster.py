"""A store and an apiserver on it, with their files in one directory."""

import re
import shutil

import processes
from apiserver import Apiserver
from certificates import Certificates
from store import Etcd, Quorate

LOG_LINES = 12
# Matches the warnings and errors of Kubernetes, Quorate and etcd.
PROBLEM = re.compile(r'^[WEF]\d{4} |\b(WARN|ERROR)\b|panic|"level":"(warn|error|fatal)"')
# The apiserver logs dozens of these warnings at every start.
HARMLESS = re.compile("Skipping API|operation was canceled|context canceled")


class Cluster:
    """Creating a cluster starts no process. A cluster uses the 100 ports from `options.base_port`."""

    def __init__(self, options, engine, directory):
        self.options, self.engine, self.directory = options, engine, directory
        (directory / "data").mkdir(parents=True)
        self.certificates = Certificates(options.kv_service, directory / "certs")
        port = options.base_port
        self.etcd = Etcd("etcd", options.etcd, self.certificates, directory, port + 30)
        is_etcd = engine == "etcd"
        self.store = self.etcd if is_etcd else Quorate(engine, options.kv_service, self.certificates, directory, port)
        self.api = Apiserver(options.kubernetes / "kube-apiserver", self.certificates, directory, port + 60)

    def start(self):
        self.store.bootstrap()
        self.api.start(self.store)

    def destroy(self):
        """Kills all processes and removes the data. The logs remain."""
        processes.kill_all()
        shutil.rmtree(self.directory / "data", ignore_errors=True)

    def print_logs(self):
        """Prints each log's last warnings and errors, and its last lines."""
        for log in sorted(self.directory.glob("*.log")):
            lines = log.read_text(errors="replace").splitlines()
            problems = [line for line in lines[:-3] if PROBLEM.search(line) and not HARMLESS.search(line)]
            print(f"--- {log}")
            for line in (problems + lines[-3:])[-LOG_LINES:]:
                print(f"    {line[:400]}")
