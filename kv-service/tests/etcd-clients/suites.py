#!/usr/bin/env python3
"""Runs the test suites of two client libraries, and compares their failures with the list in README.md.

Usage: suites.py [raft|paxos|quepaxa|etcd]...

The default is every engine. `etcd` checks this script against target/etcd/etcd, where no test may fail. Run
scripts/install-etcd-clients first. The suites are fetched into target/etcd-suites, and need port 2379.
"""
import contextlib
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path
from xml.etree import ElementTree

from common import wait_for

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
TARGET = ROOT / "target/etcd-suites"
FAILURES = HERE / "README.md"
AETCD = "aetcd==1.0.0"
# Both suites have this port in their source.
PORT = 2379
TIMEOUT_S = 300
ENVIRONMENT = os.environ | {"PATH": f"{ROOT / 'target/etcd'}:{os.environ['PATH']}", "no_proxy": "localhost,127.0.0.1"}


def output_of(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def run(*command, **options):
    """Runs a client of the server. Its exit status is for the caller to judge."""
    options = {"env": ENVIRONMENT, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT} | options
    return subprocess.run(command, text=True, timeout=TIMEOUT_S, **options)


def free_address(kind):
    with socket.socket(type=kind) as probe:
        probe.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{probe.getsockname()[1]}"


def is_listening():
    with contextlib.suppress(OSError), socket.create_connection(("localhost", PORT)):
        return True
    return False


@contextlib.contextmanager
def blank_node(server):
    """Runs a cluster of one node without data, so that a failed test leaves nothing behind for the next test."""
    if is_listening():
        sys.exit(f"port {PORT} is in use, and the suites delete all keys there; stop that server")
    with tempfile.TemporaryDirectory() as directory, open(TARGET / f"{server}.log", "a") as log:
        address, other = f"127.0.0.1:{PORT}", free_address(socket.SOCK_STREAM)
        if server == "etcd":
            command = [ROOT / "target/etcd/etcd", f"--listen-peer-urls=http://{other}", "--auth-token-ttl=2"]
        else:
            command = [ROOT / "target/release/kv-service", f"--engine={server}", "--id=1", f"--etcd={address}"]
            command += [f"--http={other}", f"--listen={free_address(socket.SOCK_DGRAM)}"]
        node = subprocess.Popen([*command, "--data-dir=data"], cwd=directory, stdout=log, stderr=log)
        try:
            wait_for(lambda: node.poll() is not None or is_listening() and run("etcdctl", "get", "k").returncode == 0)
            if node.poll() is None:
                yield
            if node.poll() is not None:
                sys.exit(f"the node has stopped; see {log.name}")
        finally:
            node.kill()
            node.wait()


def build_etcd_client():
    """Builds the tests of the version that rust/Cargo.lock pins, and returns their programs."""
    metadata = output_of("cargo", "metadata", "--format-version=1", "--locked", cwd=HERE / "rust")
    package = next(package for package in json.loads(metadata)["packages"] if package["name"] == "etcd-client")
    source = TARGET / f"etcd-client-{package['version']}"
    if not source.exists():
        shutil.copytree(Path(package["manifest_path"]).parent, source)
        with open(source / "Cargo.toml", "a") as manifest:
            manifest.write("\n[workspace]\n\n[profile.dev]\ndebug = false\nincremental = false\n")
    build = ["cargo", "test", "--no-run", "--locked", "--quiet", "--message-format=json-render-diagnostics"]
    messages = output_of("nice", *build, "--test=client", "--test=namespace", "--target-dir=target", cwd=source)
    return [program for line in messages.splitlines() if (program := json.loads(line).get("executable"))]


def run_etcd_client(programs, server):
    """Yields the name of each test that the suite does not ignore, and its output if it has failed."""
    for program in programs:
        listed, ignored = (output_of(program, "--list", *flags) for flags in ([], ["--ignored"]))
        for test in re.findall(r"^(\S+): test$", listed, re.MULTILINE):
            if f"{test}: test" in ignored.splitlines():
                continue
            with blank_node(server):
                # The suite expects this user to exist.
                for line in ["user add root:rootpwd", "role add root", "user grant-role root root"]:
                    run("etcdctl", *line.split())
                ended = run(program, "--exact", test)
            yield test, ended.stdout if ended.returncode else None


def fetch_aetcd():
    """Installs aetcd's source package and what its tests need, and returns the package's directory."""
    source, requirements = TARGET / AETCD.replace("==", "-"), HERE / "aetcd-requirements.txt"
    installed = source / "packages" / requirements.name
    if not installed.exists() or installed.read_text() != requirements.read_text():
        shutil.rmtree(source, ignore_errors=True)
        pip = [sys.executable, "-m", "pip", "--quiet"]
        output_of(*pip, "download", "--no-deps", "--no-binary=aetcd", f"--dest={TARGET}", AETCD)
        output_of("tar", "--extract", "--no-same-owner", f"--file={source}.tar.gz", cwd=TARGET)
        output_of(*pip, "install", "--no-deps", f"--target={installed.parent}", f"--requirement={requirements}")
        shutil.copy(requirements, installed)
    return source


def run_aetcd(source, server):
    """Works like `run_etcd_client`, with a node for each file. The suite's other tests use no server."""
    report, environment = source / "report.xml", ENVIRONMENT | {"PYTHONPATH": str(source / "packages")}
    for file in sorted(source.glob("tests/integration/test_*.py")):
        report.unlink(missing_ok=True)
        with blank_node(server):
            # The suite's own options would measure its coverage.
            pytest = [sys.executable, "-m", "pytest", "--override-ini=addopts=", f"--junit-xml={report}", file]
            ended = run(*pytest, cwd=source, env=environment)
        if ended.returncode not in (0, 1) or not report.exists():
            sys.exit(f"cannot run {file}:\n{ended.stdout}")
        for case in ElementTree.parse(report).iter("testcase"):
            if case.find("skipped") is None:
                problems = [problem.text or "failed" for problem in case if problem.tag in ("failure", "error")]
                yield case.get("name"), "\n".join(problems) or None


def expected_failures(suite):
    """Reads the table whose rows begin with the suite and the test."""
    return set(re.findall(rf"^\| {suite} \| `(\S+)` \| \S", FAILURES.read_text(), re.MULTILINE))


def check(server, suite, outcomes):
    """Prints how the outcomes differ from the list, and returns whether they match it."""
    expected = set() if server == "etcd" else expected_failures(suite)
    failed = {test: output for test, output in outcomes if output is not None}
    for test in sorted(failed.keys() - expected):
        print(f"{server}: {suite}'s {test} has failed; fix that, or list it in {FAILURES}:\n{failed[test]}")
    for test in sorted(expected - failed.keys()):
        print(f"{server}: {suite}'s {test} has not failed; remove it from {FAILURES}")
    print(f"{server}: {len(outcomes) - len(failed)} of {len(outcomes)} tests of {suite} pass", flush=True)
    return bool(outcomes) and failed.keys() == expected


def main():
    TARGET.mkdir(parents=True, exist_ok=True)
    for log in TARGET.glob("*.log"):
        log.unlink()
    suites = [("etcd-client", run_etcd_client, build_etcd_client()), ("aetcd", run_aetcd, fetch_aetcd())]
    servers = sys.argv[1:] or ["raft", "paxos", "quepaxa"]
    matches = [check(server, name, list(tests(files, server))) for server in servers for name, tests, files in suites]
    sys.exit(0 if all(matches) else 1)


if __name__ == "__main__":
    main()
