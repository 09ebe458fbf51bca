#!/usr/bin/env python3
"""Tests the Helm chart, the image, compose.yaml and `compare --kubernetes`; see README.md in this directory."""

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

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent / "kubernetes"))

import chart_steps
import compare_steps
import docker
import image
import load
import page
import processes
import shard_steps
import upgrade
import values
from checks import Failure, expect_equal
from machine import IS_IPV6, Machine
from release import Release
from store import ENGINES

TARGET = page.ROOT / "target"
STEPS_WITHOUT_ENGINE = {"values": values.every_combination_is_accepted, "image": docker.image_runs_with_any_user}
COMPARE_STEPS = compare_steps.STEPS | shard_steps.STEPS
STEPS = [*STEPS_WITHOUT_ENGINE, *chart_steps.STEPS, "upgrade", "compose", *COMPARE_STEPS, "ipv6"]
# A file of each Debian package that the test needs.
PACKAGES = {
    "containerd": "containerd",
    "runc": "runc",
    "containernetworking-plugins": "/usr/lib/cni/bridge",
    "buildah": "buildah",
    "debootstrap": "debootstrap",
    "docker.io": "dockerd",
    "iptables": "iptables",
    "iproute2": "ip",
    "curl": "curl",
    "procps": "ps",
}


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)

    def add_path(flag, default, description):
        parser.add_argument(flag, type=lambda text: Path(text).resolve(), default=default, help=description)

    parser.add_argument("steps", nargs="*", default=STEPS, metavar="STEP", help="the steps to run")
    parser.add_argument("--engine", choices=["all", *ENGINES], default="all", help="the engine to test")
    parser.add_argument("--keep-logs", action="store_true", help="keep the logs even if all steps pass")
    add_path("--kv-service", TARGET / "release/kv-service", "the program to test; it must run on Debian 12")
    parser.add_argument("--previous", metavar="REF", help="the git ref of the chart that the step 'upgrade' begins with")
    add_path("--previous-kv-service", None, "the program of that ref")
    add_path("--compare", TARGET / "release/compare", "the program of the steps that begin with 'compare'")
    add_path("--kv-engines", TARGET / "release/kv-engines", "the program that simulates in the steps with shards")
    add_path(
        "--kubernetes", TARGET / "kubernetes/bin", "the directory with Kubernetes' programs, Helm, CoreDNS and Compose"
    )
    add_path("--directory", TARGET / "pods", "the parent directory of the data and logs")
    add_path(
        "--base", TARGET / "pods/debian", "the files of the base image; debootstrap makes them if they are missing"
    )
    add_path("--in-sandbox", None, argparse.SUPPRESS)
    options = parser.parse_args()
    if unknown := set(options.steps) - set(STEPS):
        parser.error(f"there is no step {', '.join(sorted(unknown))}; choose from {' '.join(STEPS)}")
    if os.geteuid() != 0:
        parser.error("a kubelet needs root")
    if missing := [package for package, program in PACKAGES.items() if not shutil.which(program)]:
        parser.error(f"programs are missing; run 'apt-get install {' '.join(missing)}'")
    compare = [options.compare] if any(step.startswith("compare") for step in options.steps) else []
    kv_engines = [options.kv_engines] if set(options.steps) & set(shard_steps.STEPS) else []
    previous = [options.previous_kv_service] if "upgrade" in options.steps else []
    if previous and not (options.previous and options.previous_kv_service and options.previous_kv_service.is_file()):
        parser.error("the step 'upgrade' needs --previous and --previous-kv-service; run 'make test-pods'")
    for program in options.kv_service, options.kubernetes / "kubelet", *compare, *kv_engines, *previous:
        if not os.access(program, os.X_OK):
            parser.error(f"{program} is missing; run 'make test-pods'")
    return options


def run_step(engine, name, step):
    """Returns whether the step has passed. A step may return a remark."""
    print(f"{time.strftime('%H:%M:%S')} {engine:<8}{name:<16}", end="", flush=True)
    start = time.monotonic()
    try:
        remark = step()
        expect_equal(processes.unexpected_exits(), [], "the list of crashes")
    except Exception as error:
        print(f"FAILED after {time.monotonic() - start:.0f} s")
        if isinstance(error, subprocess.SubprocessError):
            output = error.output.decode() if isinstance(error.output, bytes) else error.output
            print(f"{error}\n{output}", flush=True)
        else:
            print(error if isinstance(error, Failure) else traceback.format_exc(), flush=True)
        return False
    print(f"passed in {time.monotonic() - start:.0f} s{remark or ''}", flush=True)
    return True


def run_chart_step(release, step, install):
    if release.service is None:
        install(release)
    operations, failures = len(release.load.operations), len(release.load.failures)
    step(release)
    release.load.check()
    return f"; {len(release.load.failures) - failures} of {len(release.load.operations) - operations} requests failed"


def run_chart_steps(machine, engine, names, steps=chart_steps.STEPS, install=Release.install):
    """Returns the failed steps. Steps share a release until a step fails, so that a failure causes no others."""
    failed, release = [], None
    for name in names:
        release = release or Release(machine, f"{engine}-{name}", engine)
        has_passed = run_step(engine, name, lambda: run_chart_step(release, steps[name], install))
        is_installed = release.service is not None
        if not has_passed or name == names[-1]:
            summary = release.describe()
            release = release.destroy()
        if not has_passed:
            print(summary, flush=True)
            failed.append(f"{name} on {engine}")
        if not is_installed:
            print(f"The other steps of the chart are skipped for {engine}, because the installation has failed.")
            break
    return failed


def run_steps(options):
    load.checker_finds_known_faults()
    machine = Machine(options, options.in_sandbox)
    if not run_step("", "start", machine.start):
        return ["start"]
    engines = ENGINES if options.engine == "all" else [options.engine]
    if IS_IPV6:
        return [step for engine in engines for step in run_chart_steps(machine, engine, ["install", "lost-volume"])]
    chosen = [name for name in STEPS_WITHOUT_ENGINE if name in options.steps]
    failed = [name for name in chosen if not run_step("", name, lambda: STEPS_WITHOUT_ENGINE[name](machine))]
    for engine in engines:
        failed += run_chart_steps(machine, engine, [name for name in chart_steps.STEPS if name in options.steps])
        if "upgrade" in options.steps:
            failed += run_chart_steps(machine, engine, ["upgrade"], upgrade.STEPS, upgrade.install_previous)
        if "compose" in options.steps and not run_step(
            engine, "compose", lambda: docker.compose_runs_three_nodes(machine, engine)
        ):
            failed.append(f"compose on {engine}")
    for name, step in COMPARE_STEPS.items():
        if name in options.steps and not run_step("", name, lambda: step(machine, list(engines))):
            failed.append(name)
    if not failed and set(options.steps) == set(STEPS):
        failed += [f"no step runs '{paragraph.splitlines()[0]}'" for paragraph in page.unused]
    return failed


def run_in_sandbox(options):
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    options.directory.mkdir(parents=True, exist_ok=True)
    image.make_base(options.base)
    directory = Path(tempfile.mkdtemp(prefix="test-", dir=options.directory))
    print(f"The logs are in {directory}, and remain after a failure.", flush=True)
    sandbox = subprocess.Popen(
        [HERE / "sandbox", directory, sys.executable, __file__, *sys.argv[1:], f"--in-sandbox={directory}"]
    )
    try:
        sandbox.wait()
    finally:
        sandbox.terminate()
        keeps_logs = sandbox.wait() != 0 or options.keep_logs
        shutil.rmtree(directory / "var" if keeps_logs else directory, ignore_errors=True)
    return sandbox.returncode


def main():
    options = parse_options()
    if not options.in_sandbox:
        status = run_in_sandbox(options) if set(options.steps) != {"ipv6"} else 0
        if "ipv6" in options.steps:
            print("The following steps run on a machine whose pods have only IPv6.")
            os.environ["PODS_IPV6"] = "1"
            status = run_in_sandbox(options) or status
        sys.exit(status)
    if failed := run_steps(options):
        sys.exit(f"failed: {', '.join(failed)}")


if __name__ == "__main__":
    main()
