"""etcd3gw across a leader failure. A client has a single endpoint, so the program changes to another client."""
from urllib.parse import urlsplit

import etcd3gw
from common import TIMEOUT_S, URLS, equal, kill_leader


def take(events, count):
    taken = [next(events) for _ in range(count)]
    return [(event.get("type", "PUT"), event["kv"]["key"], event["kv"].get("value")) for event in taken]


def before_failure():
    equal(sorted(member["clientURLs"][0] for member in leader.members()), sorted(URLS))
    assert leader.status()["header"]["member_id"] in [member["ID"] for member in leader.members()]
    assert leader.create("k/a", "1")
    assert not leader.create("k/a", "x")
    assert leader.replace("k/a", "1", "2")
    leader.put("k/b", "3", lease)
    equal([value for value, _ in other.get_prefix("k/", "descend", "mod")], [b"3", b"2"])
    equal(take(events, 3), [("PUT", b"k/a", b"1"), ("PUT", b"k/a", b"2"), ("PUT", b"k/b", b"3")])
    assert lock.acquire()


def after_failure():
    assert not other.replace("k/a", "1", "x")
    [(value, item)] = other.get("k/a", metadata=True)
    equal((value, item["version"]), (b"2", "2"))
    equal(other.get("k/a", revision=int(item["create_revision"])), [b"1"])

    assert lock.is_acquired()
    assert not other.lock("mutex", 600).acquire()
    assert lock.release()
    assert other.lock("mutex", 600).acquire()

    equal((lease.refresh(), lease.keys()), (600, [b"k/b"]))
    assert 500 < lease.ttl() <= 601
    lease.revoke()
    equal((lease.refresh(), lease.ttl()), (-1, -1))
    assert other.delete_prefix("k/")
    assert not other.delete("k/a")
    equal(take(events, 2), [("DELETE", b"k/b", None), ("DELETE", b"k/a", None)])


leader, follower, other = (etcd3gw.client(url.hostname, url.port, timeout=TIMEOUT_S) for url in map(urlsplit, URLS))
lease, lock = follower.lease(600), follower.lock("mutex", 600)
events, cancel = follower.watch_prefix("k/")
try:
    before_failure()
    kill_leader()
    after_failure()
finally:
    cancel()
