"""Large objects, a large resource, and many objects."""

import base64
import uuid

from checks import expect, expect_equal, expect_same_items
from manifests import config_map, label, name_of, random_text, secret, version_of
from store import NODES, encode
from watch import Watch, change

from .objects import custom_object, define_resource

KIB = 1024
COPIES_PER_TRANSACTION = 100


def objects_have_the_size_limit_of_etcd(cluster):
    api = cluster.api
    _, path = define_resource(api, "Document", "sizes")
    # Kubernetes limits a ConfigMap to 1 MiB of data. Custom objects are limited only by the store's 1.5 MiB.
    largest = {
        "/api/v1/namespaces/sizes/configmaps": config_map("largest", random_text(1024 * KIB)),
        path: custom_object("Document", "largest", random_text(1500 * KIB)),
    }
    for collection, body in largest.items():
        created = api.create(collection, body)
        expect_equal(api.get(f"{collection}/largest"), created, f"the largest object of {collection}")
        api.request("PATCH", f"{collection}/largest", label("once"))

    error = api.request("POST", path, custom_object("Document", "too-large", random_text(1560 * KIB)), status=500)
    expect("too large" in error["message"], "the store to reject the object as too large", error)
    api.get(f"{path}/too-large", status=404)


def apiserver_restarts_with_a_large_resource(cluster):
    """The apiserver asks for all 80 MiB in one page, and is not ready until it has read the Secrets."""
    api = cluster.api
    path = api.create_namespace("large") + "/secrets"
    bodies = [secret(f"secret-{number:03}", random_text(512 * KIB, seed=number)) for number in range(160)]
    versions = [version_of(api.create(path, body)) for body in bodies]

    api.start(cluster.store)
    api.wait_for_cache(path)
    expected = [(name_of(body), version, body["data"]) for body, version in zip(bodies, versions)]
    expect_same_items([(name_of(item), version_of(item), item["data"]) for item in api.items(path)], expected, path)
    expect_update_is_watched(api, path, "secret-000")


def many_objects_survive_a_restart_of_everything(cluster):
    api, store, count = cluster.api, cluster.store, cluster.options.scale_objects
    cluster.start()
    path, prefix = api.create_namespace("scale") + "/configmaps", "/registry/configmaps/scale/"
    original = api.create(path, config_map(copy_name(0), random_text(7 * KIB)))
    api.kill()
    versions = [version_of(original), *write_copies(store, prefix, original, count)]

    store.kill()
    store.start(timeout_s=300)
    for node in NODES:
        expect_equal(store.count(prefix, node), count, f"the number of objects at node {node}")
    api.start(store, timeout_s=600)
    api.wait_for_cache(path, timeout_s=600)

    listed = 0
    for number, item in enumerate(api.items(path)):
        uid = copy_uid(number) if number else original["metadata"]["uid"]
        expected = copy_name(number), uid, versions[number], original["data"]
        expect_equal((name_of(item), item["metadata"]["uid"], version_of(item), item["data"]), expected, "an object")
        listed += 1
    expect_equal(listed, count, "the number of listed objects")
    expect_update_is_watched(api, path, copy_name(count - 1))


def copy_name(number):
    return f"object-{number:09}"


def copy_uid(number):
    return str(uuid.UUID(int=number))


def write_copies(store, prefix, original, count):
    """Writes the copies 1 to `count - 1` through etcd's API, and yields the revision of each.

    That takes a fraction of the apiserver's CPU time. The new name and UID have the length of the old ones, so the
    stored protobuf message stays valid.
    """
    stored = base64.b64decode(store.get(prefix + name_of(original))["value"])
    name, uid = name_of(original).encode(), original["metadata"]["uid"].encode()

    def put(number):
        value = stored.replace(name, copy_name(number).encode(), 1).replace(uid, copy_uid(number).encode(), 1)
        return {"request_put": {"key": encode((prefix + copy_name(number)).encode()), "value": encode(value)}}

    leader = store.leader()
    for first in range(1, count, COPIES_PER_TRANSACTION):
        puts = [put(number) for number in range(first, min(first + COPIES_PER_TRANSACTION, count))]
        revision = int(store.call("kv/txn", {"success": puts}, leader)["header"]["revision"])
        yield from [revision] * len(puts)


def expect_update_is_watched(api, path, name):
    with Watch(api, path, resourceVersion=version_of(api.get(path, limit=1))) as watch:
        updated = api.request("PATCH", f"{path}/{name}", label("after-restart"))
        expect_equal(watch.changes(1), [change("MODIFIED", updated)], "the event after the restart")
