"""Patroni's Etcd3 class across a leader failure: bootstrap, switchover, and failover when a lease expires."""
from urllib.parse import urlsplit

from common import TIMEOUT_S, URLS, equal, kill_leader, wait_for
from patroni.dcs.etcd3 import Etcd3


def join(name):
    """Patroni gets one address, and finds the others in the member list."""
    timing = {"ttl": 600, "loop_wait": 0, "retry_timeout": TIMEOUT_S}
    node = Etcd3({"host": urlsplit(URLS[0]).netloc, "scope": "db", "name": name, **timing})
    equal(sorted(node._client.machines), sorted(URLS))
    # It chooses a member at random. Make it use the one that is killed.
    node._client.set_base_uri(URLS[0])
    assert node.touch_member({"conn_url": f"postgres://{name}/db", "state": "running"})
    return node


def sees(node, primary, members):
    """Waits for the node's cache, which a watch updates."""

    def state():
        cluster = node.get_cluster()
        return cluster.leader and cluster.leader.name, sorted(member.name for member in cluster.members)

    wait_for(lambda: state() == (primary, members))


a, b = join("a"), join("b")
assert a.initialize(sysid="1")
assert not b.initialize(sysid="2")
assert a.set_config_value('{"generation": 1}')
assert a.attempt_to_acquire_leader()
assert not b.attempt_to_acquire_leader()
assert a.update_leader(100)
sees(b, "a", ["a", "b"])
wait_for(lambda: b.get_cluster().last_lsn == 100)
config_revision = b.get_cluster().config.index

kill_leader()

assert not a.refresh_lease(), "Patroni needed a new lease"
assert not b.attempt_to_acquire_leader()
assert b.set_config_value('{"generation": 2}', config_revision)
assert not a.set_config_value('{"generation": 3}', config_revision)
wait_for(lambda: (config := a.get_cluster().config) and config.data == {"generation": 2})

sees(a, "a", ["a", "b"])
assert a.update_leader(200)
assert a.delete_leader()
sees(b, None, ["a", "b"])
assert b.attempt_to_acquire_leader()
sees(a, "b", ["a", "b"])

# The primary moves its key to a short lease, and does not renew that.
b.set_ttl(5)
assert b.update_leader(300)
sees(a, None, ["a", "b"])
assert b.refresh_lease(), "Patroni did not notice that its lease has expired"
assert a.attempt_to_acquire_leader()
sees(b, "a", ["a", "b"])

assert a.delete_cluster()
sees(b, None, [])
