#!/usr/bin/env python3
"""Tests Kubernetes' control plane on three nodes of each engine; see README.md in this directory."""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from pathlib import Path

import processes
from checks import Failure, expect_equal
from cluster import Cluster
from steps import NEED_QUORATE, START_THEIR_OWN_CLUSTER, STEPS
from store import ENGINES

TARGET = Path(__file__).resolve().parents[2] / "target"


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("steps", nargs="*", default=list(STEPS), metavar="STEP", help="the steps to run")
    add("--engine", choices=["all", *ENGINES, "etcd"], default="all", help="etcd checks the test itself")
    add("--kv-service", type=Path, default=TARGET / "release/kv-service", help="the program to test")
    add("--kubernetes", type=Path, default=TARGET / "kubernetes/bin", help="the directory with Kubernetes' programs")
    add("--etcd", type=Path, default=TARGET / "etcd/etcd", help="the program etcd")
    add("--directory", type=Path, default=TARGET / "kubernetes", help="the parent directory of the data and logs")
    add("--base-port", type=int, default=24600, help="the first of 100 ports on loopback")
    add("--scale-objects", type=int, default=100_000, help="the number of objects in the step 'scale'")
    options = parser.parse_args()
    if unknown := set(options.steps) - set(STEPS):
        parser.error(f"there is no step {', '.join(sorted(unknown))}; choose from {' '.join(STEPS)}")
    programs = {options.kv_service: "cargo build --release --bin kv-service", options.kubernetes / "kube-apiserver": "scripts/get-kubernetes"}
    if options.engine == "etcd" or "migration" in options.steps:
        programs[options.etcd] = "scripts/get-etcd"
    for program, remedy in programs.items():
        if not os.access(program, os.X_OK):
            parser.error(f"{program} is missing; run '{remedy}'")
    return options


def run_step(name, cluster, needs_start):
    """Returns whether the step has passed. The time that it prints includes the start of the cluster."""
    print(f"{cluster.engine:<8}{name:<18}", end="", flush=True)
    start = time.monotonic()
    try:
        if needs_start:
            cluster.start()
        STEPS[name](cluster)
        expect_equal(processes.unexpected_exits(), [], "the list of crashes")
    except Exception as error:
        print(f"FAILED after {time.monotonic() - start:.0f} s")
        print(error if isinstance(error, Failure) else traceback.format_exc())
        if isinstance(error, subprocess.SubprocessError):
            print(error.output)
        cluster.print_logs()
        return False
    print(f"passed in {time.monotonic() - start:.0f} s")
    return True


def run_engine(options, engine, directory):
    """Returns the failed steps. Steps share a cluster until a step fails, so that a failure causes no others."""
    failed, cluster = [], None
    try:
        for name in (name for name in STEPS if name in options.steps):
            if engine == "etcd" and name in NEED_QUORATE:
                print(f"{engine:<8}{name:<18}skipped, because it needs Quorate")
                continue
            is_shared = name not in START_THEIR_OWN_CLUSTER
            if cluster and not is_shared:
                cluster = cluster.destroy()
            is_new = cluster is None
            cluster = cluster or Cluster(options, engine, directory / f"{engine}-{name}")
            has_passed = run_step(name, cluster, needs_start=is_new and is_shared)
            if not has_passed:
                failed.append(f"{name} on {engine}")
            if not (has_passed and is_shared):
                cluster = cluster.destroy()
    finally:
        if cluster:
            cluster.destroy()
    return failed


def main():
    options = parse_options()
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    options.directory.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix="test-", dir=options.directory.resolve()))
    engines = ENGINES if options.engine == "all" else [options.engine]
    if failed := [step for engine in engines for step in run_engine(options, engine, directory)]:
        sys.exit(f"failed: {', '.join(failed)}; the logs are in {directory}")
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
