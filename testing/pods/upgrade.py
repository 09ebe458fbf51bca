"""The step that installs the chart and the image of the previous release, and upgrades both."""

import functools
from pathlib import Path

import image
import page
import processes
from checks import expect, expect_equal

PREVIOUS_IMAGE = "registry.example/quorate:previous"


@functools.cache
def prepare_previous(machine):
    """Gives containerd the image of the previous release, and returns the folder of its chart."""
    source, options = Path("/var/lib/previous"), machine.options
    source.mkdir()
    page.shell(f"git archive '{options.previous}' Dockerfile deploy | tar --extract --directory {source}", {})
    archive = image.build_last_stage(source, options.previous_kv_service, PREVIOUS_IMAGE, source / "image")
    processes.run(["ctr", "--namespace=k8s.io", "images", "import", archive], timeout_s=600)
    return source / "deploy/chart"


def install_previous(release):
    release.install(prepare_previous(release.machine), PREVIOUS_IMAGE)


def expect_program(release, program):
    expected = processes.run([program, "--version"])
    for ordinal in range(3):
        found = release.shell(f"kubectl exec quorate-{ordinal} -- kv-service --version")
        expect_equal(found, expected, f"the version of pod {ordinal}")


def upgrade(release):
    def identity():
        return release.settle(3), release.recorded_cluster(), release.secret()

    options, before = release.machine.options, identity()
    expect_program(release, options.previous_kv_service)
    with release.load.running(may_fail=False):
        release.load.wait_for_progress()
    release.shell(page.commands("Upgrade").replace("NEW", image.NAMES[0]))
    expect(identity() == before, "the same members, cluster and certificate", "others")
    expect_program(release, options.kv_service)
    expect_equal(release.request("GET", "/v1/kv/greeting"), "hello", "the greeting")
    with release.load.running(may_fail=False):
        release.load.wait_for_progress()
    release.load.check()


STEPS = {"upgrade": upgrade}
