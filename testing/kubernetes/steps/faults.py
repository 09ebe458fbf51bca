"""Faults of the store while clients write and watch through the apiserver."""

import contextlib
import itertools
import json
import signal
import threading

from apiserver import UNCACHED
from checks import Failure, expect_equal, expect_same_items, wait_for
from manifests import name_of, version_of
from store import ENGINES, NODES
from watch import Watch, additions

from .objects import RESOURCES


class Writer(threading.Thread):
    """Creates objects of one resource, and records the version of each acknowledged object."""

    def __init__(self, api, path, make):
        super().__init__(daemon=True)
        self.api, self.path, self.make = api, path, make
        self.acknowledged = {}
        self.last_failure = None
        self.stopping = threading.Event()

    def run(self):
        for number in itertools.count():
            try:
                # The apiserver keeps sending requests to a frozen node, so a long timeout would stall the writer.
                created = self.api.create(f"{self.path}?timeout=1s", self.make(f"object-{number:05}"))
                self.acknowledged[name_of(created)] = version_of(created)
            except Failure as failure:
                self.last_failure = failure
            if self.stopping.wait(0.05):
                return


def wait_for_writes(writers, phase):
    """Waits until each writer has had five more objects acknowledged."""
    for writer, goal in [(writer, len(writer.acknowledged) + 5) for writer in writers]:
        try:
            wait_for(f"writes {phase}", lambda: len(writer.acknowledged) >= goal, timeout_s=120)
        except Failure as failure:
            raise Failure(f"{failure}; the last failed write: {writer.last_failure}") from None


@contextlib.contextmanager
def checked_writes(cluster, name):
    """Writes during the block, which gets a function that waits for progress. Then checks that nothing is lost."""
    api = cluster.api
    namespace = api.create_namespace(name)
    writers = {resource: Writer(api, f"{namespace}/{resource}", make) for resource, make in RESOURCES.items()}
    watched = writers[UNCACHED].path
    with Watch(api, watched, resourceVersion=version_of(api.get(watched))) as watch:
        try:
            for writer in writers.values():
                writer.start()
            wait_for_writes(writers.values(), "before the fault")
            yield lambda phase: wait_for_writes(writers.values(), phase)
            wait_for_writes(writers.values(), "after the fault")
        finally:
            for writer in writers.values():
                writer.stopping.set()
        for writer in writers.values():
            writer.join()

        # A write that timed out may still be applied, and a cache may still be reloading, so the checks are repeated.
        for resource, writer in writers.items():
            prefix = f"/registry/{resource}/{name}/"
            wait_for(f"a complete list of {resource}", lambda: check_list(cluster, writer, prefix))
        wait_for("a complete watch", lambda: check_watch(api, watch))


def check_list(cluster, writer, prefix):
    listed = {name_of(item): version_of(item) for item in cluster.api.items(writer.path)}
    expect_equal(writer.acknowledged.items() - listed.items(), set(), "the set of lost writes")
    for node in NODES:
        expect_equal(cluster.store.count(prefix, node), len(listed), f"the number of objects at node {node}")
    return True


def check_watch(api, watch):
    """Checks that the watch has reported each stored object once, in the order of their versions."""
    watch.resume()
    expected = additions(api.items(watch.path))
    expect_same_items(watch.changes(len(watch.events)), expected, "the watched events")
    return True


def others(node):
    return [other for other in NODES if other != node]


def writes_survive_a_killed_leader(cluster):
    store = cluster.store
    with checked_writes(cluster, "killed-leader") as wait_for_progress:
        leader = store.leader()
        store.kill([leader])
        store.leader(others(leader))
        wait_for_progress("without the old leader")
        store.start([leader])


def writes_survive_a_frozen_leader(cluster):
    store = cluster.store
    with checked_writes(cluster, "frozen-leader") as wait_for_progress:
        leader = store.leader()
        store.processes[leader].signal(signal.SIGSTOP)
        store.leader(others(leader))
        wait_for_progress("while the old leader is frozen")
        store.processes[leader].signal(signal.SIGCONT)
        store.wait_until_ready()


def writes_survive_a_switch_and_back(cluster):
    with checked_writes(cluster, "switch") as wait_for_progress:
        other_engines = [engine for engine in ENGINES if engine != cluster.engine]
        for engine in (step for other in other_engines for step in (other, cluster.engine)):
            cluster.store.administer("engine", "switch", engine)
            wait_for_progress(f"after the switch to {engine}")
            expect_equal(json.loads(cluster.store.administer("engine", "--json"))["engine"], engine, "the engine")


def writes_survive_a_restart_of_all_nodes(cluster):
    with checked_writes(cluster, "restart"):
        cluster.store.kill()
        cluster.store.start()
