"""The arguments and the protocol of the client programs; see ../process/etcd/clients.rs."""
import sys
import time

URLS = sys.argv[1:]
TIMEOUT_S = 60


def kill_leader():
    """Returns when the node of the first URL is dead and another one leads."""
    assert input("kill the leader\n") == "done"


def equal(found, expected):
    assert found == expected, f"found {found!r}, expected {expected!r}"


def wait_for(probe):
    deadline = time.monotonic() + TIMEOUT_S
    while not probe():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.1)
