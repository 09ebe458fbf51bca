"""Creating, changing, listing and watching objects."""

import time

from apiserver import EVENT_TTL_S, UNCACHED
from checks import expect, expect_equal, expect_same_items, wait_for
from manifests import config_map, event, label, name_of, pod_template, version_of
from watch import Watch, additions, change

# A resource with a watch cache and a resource without, each with the function that makes its objects.
RESOURCES = {"configmaps": config_map, UNCACHED: pod_template}


def changes_are_stored_and_watched(cluster):
    api = cluster.api
    namespace = api.create_namespace("objects")
    for resource, make in RESOURCES.items():
        path = f"{namespace}/{resource}"
        with Watch(api, path, resourceVersion=version_of(api.get(path))) as watch:
            created = api.create_many(path, [make(f"object-{number:03}") for number in range(200)])
            expect_same_items(list(map(version_of, api.items(path))), list(map(version_of, created)), path)
            first = f"{path}/object-000"
            expect_equal(api.get(first), created[0], first)
            api.request("POST", path, make("object-000"), status=409)
            updated = api.request("PATCH", first, label("once"))
            api.request("PUT", first, created[0], status=409)
            api.request("DELETE", first)
            api.get(first, status=404)

            *changes, (kind, name, version) = watch.changes(len(created) + 2)
            expect_same_items(changes, additions(created) + [change("MODIFIED", updated)], f"the events of {path}")
            expect_equal((kind, name), ("DELETED", "object-000"), "the last event")
            expect(version > version_of(updated), "the deletion to have a new version", version)


def pages_show_one_revision(cluster):
    api, count, limit = cluster.api, 250, 100
    namespace = api.create_namespace("paging")
    for resource, make in RESOURCES.items():
        path = f"{namespace}/{resource}"
        created = api.create_many(path, [make(f"object-{number:03}") for number in range(count)])
        pages = [api.get(path, limit=limit)]
        api.request("DELETE", f"{path}/object-150")
        api.request("PATCH", f"{path}/object-151", label("later"))
        api.create(path, make("object-999"))
        for _ in range(2):
            pages.append(api.next_page(path, pages[-1], limit))

        expect_equal([page["metadata"].get("remainingItemCount") for page in pages], [150, 50, None], "the counts")
        exact = api.get(path, resourceVersion=version_of(pages[0]), resourceVersionMatch="Exact")
        for items in [item for page in pages for item in page["items"]], exact["items"]:
            expect_same_items([item["metadata"] for item in items], [item["metadata"] for item in created], path)


def events_expire(cluster):
    """The apiserver attaches events to leases."""
    api = cluster.api
    path = api.create_namespace("events") + "/events"
    with Watch(api, path, resourceVersion=version_of(api.get(path))) as watch:
        start = time.monotonic()
        names = [name_of(api.create(path, event(f"event-{number:02}", "events"))) for number in range(20)]
        wait_for("the first expiry", lambda: any(seen["type"] == "DELETED" for seen in watch.events))
        lifetime_s = time.monotonic() - start
        deleted = sorted(name for kind, name, _ in watch.changes(2 * len(names)) if kind == "DELETED")
    expect(lifetime_s >= EVENT_TTL_S, f"events to live for {EVENT_TTL_S} s", lifetime_s)
    expect_same_items(deleted, names, "the expired events")
    expect_equal(api.get(path)["items"], [], "the remaining events")


def define_resource(api, kind, namespace):
    """Creates a definition and a namespace. Returns the paths of the definition and of its objects."""
    definitions, plural = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", f"{kind.lower()}s"
    schema = {"type": "object", "properties": {"text": {"type": "string"}}}
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    names = {"kind": kind, "plural": plural}
    specification = {"group": "quorate.example", "scope": "Namespaced", "names": names, "versions": [version]}
    api.create(definitions, {"metadata": {"name": f"{plural}.quorate.example"}, "spec": specification})
    api.create_namespace(namespace)
    path = f"/apis/quorate.example/v1/namespaces/{namespace}/{plural}"
    api.wait_for_cache(path)
    return f"{definitions}/{plural}.quorate.example", path


def custom_object(kind, name, text):
    return {"apiVersion": "quorate.example/v1", "kind": kind, "metadata": {"name": name}, "text": text}


def custom_objects_live_as_long_as_their_definition(cluster):
    api = cluster.api
    definition, path = define_resource(api, "Note", "custom-resources")
    with Watch(api, path, resourceVersion=version_of(api.get(path))) as watch:
        created = api.create_many(path, [custom_object("Note", f"note-{number}", "text") for number in range(10)])
        expect_same_items(watch.changes(len(created)), additions(created), f"the events of {path}")
    expect_same_items(list(api.items(path, limit=3)), created, path)

    prefix = "/registry/quorate.example/notes/"
    expect_equal(cluster.store.count(prefix), len(created), "the number of stored notes")
    api.request("DELETE", definition)
    wait_for("the deletion of the definition", lambda: api.get(definition, status=404))
    expect_equal(cluster.store.count(prefix), 0, "the number of stored notes")
