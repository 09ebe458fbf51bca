"""Older revisions: the store keeps them until the apiserver compacts them."""

from apiserver import UNCACHED
from checks import expect_equal, wait_for
from manifests import label, name_of, pod_template, random_text, version_of
from store import encode
from watch import Watch, change


def begin_list(api, namespace):
    """Reads the first of two objects as a page, and then changes the second object."""
    path = f"{api.create_namespace(namespace)}/{UNCACHED}"
    _, second = [api.create(path, pod_template(name)) for name in ("first", "second")]
    page = api.get(path, limit=1)
    return path, page, second, api.request("PATCH", f"{path}/second", label("later"))


def continue_token_outlives_other_writes(cluster):
    api = cluster.api
    path, page, second, updated = begin_list(api, "history")
    # These 100 MiB bypass the apiserver, which would only add to the time.
    put = {"key": encode(b"/unrelated"), "value": encode(random_text(512 * 1024).encode())}
    for _ in range(200):
        cluster.store.call("kv/put", put)

    items = api.next_page(path, page, limit=1)["items"]
    expect_equal([item["metadata"] for item in items], [second["metadata"]], "the second page")
    with Watch(api, path, resourceVersion=version_of(page)) as watch:
        expect_equal(watch.changes(1), [change("MODIFIED", updated)], "the events after the first page")


def compaction_expires_old_versions(cluster):
    api = cluster.api
    api.start(cluster.store, "--etcd-compaction-interval=2s")
    path, page, _, updated = begin_list(api, "compaction")
    with Watch(api, path) as running:
        running.first(2)
        # A watch from the page's version begins at the next revision, so that revision must be compacted too.
        later = api.create(path, pod_template("third"))
        exact = {"resourceVersion": version_of(updated), "resourceVersionMatch": "Exact"}
        wait_for("a compaction", lambda: api.get(path, status=410, **exact))

        api.next_page(path, page, limit=1, status=410)
        with Watch(api, path, resourceVersion=version_of(page)) as expired:
            [event] = expired.first(1)
        expect_equal((event["type"], event["object"].get("code")), ("ERROR", 410), "the event of an old watch")

        last = api.create(path, pod_template("fourth"))
        expect_equal(running.changes(4)[2:], [change("ADDED", later), change("ADDED", last)], "the running watch")
    expect_equal(list(map(name_of, api.items(path, limit=1))), ["first", "fourth", "second", "third"], "a new list")
