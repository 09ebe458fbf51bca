"""The watch cache. It learns that it is up to date from the store's responses to progress requests."""

import re

from checks import expect, expect_equal
from manifests import config_map, name_of, secret, version_of
from watch import Watch


def consistent_reads_from_cache(api):
    pattern = r'^apiserver_watch_cache_consistent_read_total\{(?=.*"configmaps")(?=.*success="true").*\} (\S+)$'
    return sum(map(float, re.findall(pattern, api.get("/metrics"), re.MULTILINE)))


def cache_serves_consistent_reads(cluster):
    api, names = cluster.api, [f"object-{number}" for number in range(10)]
    namespace = api.create_namespace("watch-cache")
    path = f"{namespace}/configmaps"
    reads_before = consistent_reads_from_cache(api)
    for count, name in enumerate(names, start=1):
        api.create(path, config_map(name))
        # The newest revision now belongs to another resource, so no event tells the cache of ConfigMaps about it.
        newest = version_of(api.create(f"{namespace}/secrets", secret(name, "text")))
        expect_equal(list(map(name_of, api.get(path)["items"])), names[:count], "the list after a write")
    reads = consistent_reads_from_cache(api) - reads_before
    expect(reads >= len(names), f"the cache to serve {len(names)} consistent lists", reads)

    unchanged = api.get(f"{namespace}/limitranges", resourceVersion=newest, resourceVersionMatch="NotOlderThan")
    expect(version_of(unchanged) >= newest, f"a list at version {newest} or later", unchanged)

    streaming = {"sendInitialEvents": "true", "resourceVersionMatch": "NotOlderThan", "allowWatchBookmarks": "true"}
    with Watch(api, path, **streaming) as watch:
        *initial, bookmark = watch.first(len(names) + 1)
    expect_equal(sorted(name_of(event["object"]) for event in initial), names, "the streaming list")
    expect_equal(bookmark["type"], "BOOKMARK", "the event after the streaming list")
    expect(version_of(bookmark["object"]) >= newest, f"a bookmark at version {newest} or later", bookmark)
