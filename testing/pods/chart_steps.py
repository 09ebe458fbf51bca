"""The steps on a running release. Each begins and ends with three ready pods, and the runner checks the history."""

import json
import shutil
import signal
import time

import page
import processes
from checks import expect, expect_equal, wait_for
from release import is_ready, restarts

# How long blank pods must refuse to bootstrap.
REFUSAL_S = 10


def install(release):
    with release.load.running(may_fail=False):
        expect_equal(release.settle(3), [1, 2, 3], "the node ids")
        expect_equal(release.status()["engine"], release.engine, "the engine")
        expect_equal(release.request("GET", "/v1/kv/greeting"), "hello", "the greeting")
        expect_equal([restarts(pod) for pod in release.pods().values()], [0, 0, 0], "the restarts")
        release.shell("kubectl exec quorate-2 -- kv-service status; kubectl exec quorate-2 -- kv-service members")
        budget = f"/apis/policy/v1/namespaces/{release.name}/poddisruptionbudgets/quorate"
        wait_for("a budget of one disruption", lambda: release.api.get(budget)["status"]["disruptionsAllowed"] == 1)


def rolling_update(release):
    def identity():
        return release.settle(3), release.recorded_cluster(), release.secret()

    before, uids = identity(), release.uids()
    with release.load.running(may_fail=False):
        release.run("Change a setting")
        expect(identity() == before, "the same members, cluster and certificate", "others")
    expect_equal(set(uids.values()) & set(release.uids().values()), set(), "the pods that were not replaced")
    found = json.loads(release.request("POST", "/v3/kv/range", '{"key": "Z3JlZXRpbmc="}', port=2379))
    expect_equal(found["kvs"][0]["value"], "aGVsbG8=", "the greeting on etcd's port")


def kill(release, ordinal):
    before = restarts(release.pods()[ordinal])
    release.signal(ordinal, signal.SIGKILL)
    wait_for(f"a restart of pod {ordinal}", lambda: restarts(release.pods()[ordinal]) > before)


def deleted_pod(release):
    ids = release.settle(3)
    with release.load.running(may_fail=False):
        release.shell(f"kubectl delete pod quorate-{release.leader(ids)}")
        expect_equal(release.settle(3), ids, "the node ids")
    with release.load.running(may_fail=True):
        kill(release, release.leader(ids))
        expect_equal(release.settle(3), ids, "the node ids")


def lost_volume(release):
    cluster = release.recorded_cluster()
    # Pod 0 is lost too, because it has a special part in a bootstrap.
    for ordinal in 1, 0:
        before = release.settle(3)
        with release.load.running(may_fail=True):
            release.shell(page.commands("Replace a volume").replace("quorate-1", f"quorate-{ordinal}"))
            after = release.settle(3)
        expect(after[ordinal] not in before, f"an id other than {before} for pod {ordinal}", after)
        expect_equal(len(set(before) & set(after)), 2, "the number of unchanged ids")
    expect_equal(release.recorded_cluster(), cluster, "the id of the cluster")


def reinstall(release):
    before = release.settle(3)
    cluster = release.recorded_cluster()
    # Without the ConfigMap, only the other pods can tell the blank pod that the cluster exists.
    release.shell("helm uninstall quorate --wait; kubectl wait --for=delete pods --all --timeout=2m")
    release.shell("kubectl delete pvc/data-quorate-0")
    release.install()
    with release.load.running(may_fail=False):
        after = release.settle(3)
    expect(after[1:] == before[1:] and after[0] not in before, f"a new id only for the first of {before}", after)
    expect_equal(release.recorded_cluster(), cluster, "the id of the cluster")


def scaling(release):
    first, uids = release.settle(3), release.uids()
    used = set(first)
    with release.load.running(may_fail=False):
        # The second time, pods 3 and 4 find the volumes of removed members.
        for size in 5, 3, 5, 3:
            release.shell(page.commands("Add or remove").replace("=5", f"={size}"))
            ids = release.settle(size)
            expect_equal(ids[:3], first, "the ids of the first three pods")
            expect_equal(used & set(ids[3:]), set(), "the ids that were used again")
            used.update(ids)
    expect_equal(release.uids(), uids, "the first three pods")


def dns_outage(release):
    ids = release.settle(3)
    with release.load.running(may_fail=True), release.machine.silent_dns():
        # The pause breaks the connections between the nodes, so they must dial again.
        for number, pause_s in (signal.SIGSTOP, 5), (signal.SIGCONT, 0):
            for ordinal in 0, 1:
                release.signal(ordinal, number)
            time.sleep(pause_s)
        release.load.wait_for_progress()
        kill(release, 2)
        expect_equal(release.settle(3), ids, "the node ids")
        for ordinal, pod in release.pods().items():
            wait_for(
                f"a write at pod {ordinal}",
                lambda: release.request("PUT", "/v1/kv/dns", "", address=pod["status"]["podIP"]),
            )


def engine_switch(release):
    with release.load.running(may_fail=False):
        for engine in other_engine(release.engine), release.engine:
            release.shell(page.commands("Switch the engine").replace("paxos", engine))
            wait_for(f"the engine {engine}", lambda: release.status()["engine"] == engine)
            release.load.wait_for_progress()


def other_engine(engine):
    return "raft" if engine == "paxos" else "paxos"


def lose_volumes_and_expect_refusal(release, ordinals):
    cluster = release.recorded_cluster()
    release.shell(
        "kubectl delete "
        + " ".join(f"{kind}quorate-{ordinal}" for kind in ("pvc/data-", "pod/") for ordinal in ordinals)
    )

    def refuses(ordinal):
        address = release.pods().get(ordinal, {}).get("status", {}).get("podIP")
        expect(address, f"pod {ordinal} to have an address", address)
        status, text = release.send("GET", "/health/ready", address=address)
        expect(
            status == 503 and "recover" in text and "restore" in text, "advice to recover or restore", (status, text)
        )
        return release.send("GET", "/health/live", address=address)[0] == 200

    for ordinal in ordinals:
        wait_for(f"pod {ordinal} to refuse", lambda: refuses(ordinal), timeout_s=120)
    time.sleep(REFUSAL_S)
    for ordinal, pod in release.pods().items():
        status, text = release.send("PUT", "/v1/kv/greeting", "no quorum", address=pod["status"]["podIP"])
        expect(status >= 500, f"pod {ordinal} to reject a write", (status, text))
        if ordinal in ordinals:
            expect_equal(
                (refuses(ordinal), is_ready(pod), restarts(pod)), (True, False, 0), "liveness, readiness and restarts"
            )
            log = release.shell(f"kubectl logs quorate-{ordinal}")
            expect("recover" in log and "restore" in log, "advice in the log", log[-1000:])
    expect_equal(release.recorded_cluster(), cluster, "the id of the cluster")


def expect_new_cluster(release, old_cluster):
    release.settle(3)
    expect(release.recorded_cluster() != old_cluster, "a new id of the cluster", old_cluster)
    expect_equal(release.status()["engine"], release.engine, "the engine")
    with release.load.running(may_fail=True):
        pass


def lost_majority(release):
    cluster = release.recorded_cluster()
    # After this read, pod 1 has every acknowledged write, so the recovery must lose none.
    release.request("GET", "/v1/kv/greeting", address=release.pods()[1]["status"]["podIP"])
    lose_volumes_and_expect_refusal(release, [0, 2])
    shown = release.run("Show what a remaining volume")
    expect("--confirm" in shown, "the output of 'recover'", shown)
    release.run("Recover from that volume")
    expect_new_cluster(release, cluster)


def restore(release):
    cluster = release.recorded_cluster()
    release.run("Save a backup")
    wait_for("a backup", lambda: ".snap\n" in release.shell("kubectl exec deploy/quorate-backup -- ls /backups"))
    release.request("PUT", "/v1/kv/after-the-backup", "")
    lose_volumes_and_expect_refusal(release, [0, 1, 2])
    release.run("Or delete all volumes")
    expect_new_cluster(release, cluster)
    expect_equal(release.request("GET", "/v1/kv/after-the-backup"), None, "a key that was written after the backup")


def apiserver_outage(release):
    ids = release.settle(3)
    with release.machine.unreachable_apiserver():
        release.shell("kubectl delete pods --selector $nodes --grace-period=1")
        expect_equal(release.settle(3), ids, "the node ids")


def copy_files(source, target):
    shutil.rmtree(target, ignore_errors=True)
    processes.run(["cp", "--archive", source, target])


def expect_waiting(release, ordinals, words):
    def waits(ordinal):
        address = release.pods().get(ordinal, {}).get("status", {}).get("podIP")
        expect(address, f"pod {ordinal} to have an address", address)
        status, text = release.send("PUT", "/v1/kv/greeting", "former cluster", address=address)
        assert status != 200, f"pod {ordinal} has acknowledged a write"
        expect(words in text, f"pod {ordinal} to say '{words}'", text)
        return True

    for ordinal in ordinals:
        wait_for(f"pod {ordinal} to wait", lambda: waits(ordinal), timeout_s=120)


def former_volumes(release):
    """After the step `restore`, pod 0 is the only founder of the former cluster, as a successor would be."""
    cluster, saved = release.recorded_cluster(), release.machine.directory / "var" / f"{release.name}-former"
    release.request("GET", "/v1/kv/greeting", address=release.pods()[1]["status"]["podIP"])
    release.stop()
    for ordinal in 0, 2:
        copy_files(release.data_dir(ordinal), f"{saved}-{ordinal}")
    release.shell(page.commands("Recover from that volume") + ",replicas=3")
    expect_new_cluster(release, cluster)
    cluster = release.recorded_cluster()
    release.stop()
    for ordinal in 0, 2:
        copy_files(release.data_dir(ordinal), f"{saved}-new-{ordinal}")
        copy_files(f"{saved}-{ordinal}", release.data_dir(ordinal))
    # A majority of the former cluster starts without the record.
    with release.machine.unreachable_apiserver():
        release.start()
        expect_waiting(release, [0, 2, 1], "API server")
        release.signal(1, signal.SIGSTOP)
    # It gets the record while the only pod of the new cluster is silent.
    expect_waiting(release, [0, 2], "has replaced")
    release.signal(1, signal.SIGCONT)
    with release.machine.unreachable_apiserver():
        for ordinal in 0, 2:
            kill(release, ordinal)
        expect_waiting(release, [0, 2], "has replaced")
    expect_equal(release.recorded_cluster(), cluster, "the id of the cluster")
    release.stop()
    copy_files(f"{saved}-new-2", release.data_dir(2))
    release.shell("kubectl delete pvc/data-quorate-0; change replicas=3")
    release.settle(3)


def copied_volumes(release):
    cluster = release.recorded_cluster()
    release.request("GET", "/v1/kv/greeting", address=release.pods()[1]["status"]["podIP"])
    directories = [release.data_dir(ordinal) for ordinal in range(3)]
    for directory in directories:
        copy_files(directory, directory.with_name("copy"))
    release.stop()
    for directory in directories:
        copy_files(directory.with_name("copy"), directory)
    release.start()
    wait_for("advice to recover", lambda: "recover a new" in release.shell("kubectl logs quorate-1 || true"), 120)
    release.run("Recover from that volume")
    expect_new_cluster(release, cluster)


STEPS = {
    "install": install,
    "rolling-update": rolling_update,
    "deleted-pod": deleted_pod,
    "lost-volume": lost_volume,
    "reinstall": reinstall,
    "scaling": scaling,
    "dns-outage": dns_outage,
    "api-outage": apiserver_outage,
    "switch": engine_switch,
    "lost-majority": lost_majority,
    "restore": restore,
    "former-volumes": former_volumes,
    "copied-volumes": copied_volumes,
}
