"""Child processes. All are registered here, so that a wait notices a crash and the runner can kill them."""

import os
import subprocess

# These variables would configure the programs, or send their requests to a proxy.
ENVIRONMENT = {
    name: value
    for name, value in os.environ.items()
    if not name.startswith(("QUORATE_", "ETCD_", "KUBE")) and not name.upper().endswith("_PROXY")
}

_running = []


class Process:
    """A program that must run until it is killed. Its output is appended to `log`."""

    def __init__(self, command, log):
        self.name = log.stem
        with open(log, "ab") as output:
            self.child = subprocess.Popen(
                command, env=ENVIRONMENT, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT
            )
        _running.append(self)

    def signal(self, number):
        self.child.send_signal(number)

    def kill(self):
        self.child.kill()
        self.child.wait()
        if self in _running:
            _running.remove(self)


def unexpected_exits():
    exited = [process for process in _running if process.child.poll() is not None]
    return [f"{process.name} exited with status {process.child.returncode}" for process in exited]


def kill_all():
    for process in list(_running):
        process.kill()


def run(command, timeout_s=120, variables=None):
    """Runs a command and returns its output. Raises a `SubprocessError` if it fails or times out."""
    return subprocess.run(
        command,
        env=ENVIRONMENT | (variables or {}),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=timeout_s,
        check=True,
    ).stdout
