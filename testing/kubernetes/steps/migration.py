"""A control plane moves from etcd to Quorate."""

import base64

from checks import expect, expect_equal, expect_same_items
from manifests import event, label, name_of, version_of
from store import prefix_range
from watch import Watch, change

from .objects import RESOURCES


def apiserver_continues_after_an_import(cluster):
    api, source, target = cluster.api, cluster.etcd, cluster.store
    source.bootstrap()
    api.start(source, "--event-ttl=1h")
    namespace = api.create_namespace("migration")
    paths = [f"{namespace}/{resource}" for resource in RESOURCES]
    for path, make in zip(paths, RESOURCES.values()):
        api.create_many(path, [make(f"object-{number:02}") for number in range(50)])
        api.request("PATCH", f"{path}/object-00", label("on-etcd"))
        api.request("DELETE", f"{path}/object-01")
    last_version = version_of(api.create(f"{namespace}/events", event("event", "migration")))
    before = {path: list(api.items(path)) for path in [*paths, f"{namespace}/events", "/api/v1/namespaces"]}
    api.kill()

    target.bootstrap()
    target.import_from(source)
    expect_same_items(stored_keys(target), stored_keys(source), "the imported keys")
    lease = {"ID": source.get("/registry/events/migration/event")["lease"]}
    old_ttl_s, ttl_s = (int(store.call("lease/timetolive", lease)["TTL"]) for store in (source, target))
    expect(abs(ttl_s - old_ttl_s) <= 30, f"the event's lease to have about {old_ttl_s} s left", ttl_s)
    source.kill()

    api.start(target)
    for path, items in before.items():
        expect_same_items(list(api.items(path)), items, path)
    for path in paths:
        expect_old_object_is_updated_once(api, path, before[path][0], last_version)
        expect_old_watch_expires(api, path, version_of(before[path][1]))


def stored_keys(store):
    """Returns each key with its value, version, revisions and lease.

    It omits the apiserver's own address, whose lease expires within seconds.
    """
    keys = store.call("kv/range", prefix_range("/registry/"))["kvs"]
    return [key for key in keys if not base64.b64decode(key["key"]).startswith(b"/registry/masterleases/")]


def expect_old_object_is_updated_once(api, path, item, last_version):
    """A client has read the object from etcd, and sends an update on the condition that its version is the same."""
    update = item | {"metadata": item["metadata"] | label("on-quorate")["metadata"]}
    with Watch(api, path, resourceVersion=version_of(api.get(path))) as watch:
        updated = api.request("PUT", f"{path}/{name_of(item)}", update)
        expect_equal(watch.changes(1), [change("MODIFIED", updated)], "the event after the import")
    expect(version_of(updated) > last_version, f"a version above {last_version}", updated["metadata"])
    api.request("PUT", f"{path}/{name_of(item)}", update, status=409)


def expect_old_watch_expires(api, path, version):
    """The import copies no history, so a client that has missed changes must be told to list again."""
    with Watch(api, path, resourceVersion=version) as watch:
        [first] = watch.first(1)
    expect_equal((first["type"], first["object"].get("code")), ("ERROR", 410), "the event of an old watch")
