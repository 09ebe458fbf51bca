"""Clients that append unique tokens to shared keys and read those keys, and a check that their history is linearizable.

The final value of a key shows the order of its appends, so the check needs no search.
"""

import contextlib
import itertools
import math
import threading
import time
from dataclasses import dataclass
from typing import Optional

from checks import Failure, expect, expect_equal, wait_for

CLIENTS = 3
PAUSE_S = 0.1
# All clients move to a new key at this interval, so that values stay short.
KEY_INTERVAL_S = 10


@dataclass
class Operation:
    key: str
    start: float
    # A failed append can take effect at any later time.
    end: float = math.inf
    appended: Optional[str] = None
    read: Optional[list] = None


def check_key(operations, final):
    """Fails unless the operations on one key are linearizable, with `final` as the last list of tokens."""
    positions = {token: position for position, token in enumerate(final, 1)}
    expect(len(positions) == len(final), "no token to be applied twice", final)
    expect_equal(
        set(final) - {operation.appended for operation in operations}, set(), "the tokens that no client wrote"
    )
    # Each operation that took effect, with the length of the list just after it.
    ordered = []
    for operation in operations:
        if operation.appended in positions:
            ordered.append((operation, positions[operation.appended]))
        elif operation.appended:
            expect(operation.end == math.inf, f"the acknowledged {operation} to survive", final)
        elif operation.read is not None:
            expect(
                operation.read == final[: len(operation.read)], f"{operation} to be a prefix of the final value", final
            )
            ordered.append((operation, len(operation.read)))
    for (earlier, earlier_length), (later, later_length) in itertools.permutations(ordered, 2):
        if earlier.end < later.start and later_length - bool(later.appended) < earlier_length:
            raise Failure(f"{later} took effect before {earlier}, which had already ended")


class Load:
    """The clients run only within `running`. They call `request(method, path, body)`, which never retries."""

    def __init__(self, request):
        self.request = request
        self.operations, self.failures = [], []
        self.tokens = itertools.count()

    @contextlib.contextmanager
    def running(self, may_fail):
        """Runs the clients from before the block until they have made progress after it."""
        stop, failures_before = threading.Event(), len(self.failures)
        threads = [threading.Thread(target=self.client, args=[stop], daemon=True) for _ in range(CLIENTS)]
        for thread in threads:
            thread.start()
        try:
            self.wait_for_progress()
            yield
            self.wait_for_progress()
        finally:
            stop.set()
            for thread in threads:
                thread.join()
        if not may_fail:
            expect_equal(self.failures[failures_before:], [], "the list of failed requests")

    def wait_for_progress(self):
        since = len(self.operations)
        wait_for(
            "ten acknowledged writes",
            lambda: sum(bool(o.appended) and o.end < math.inf for o in self.operations[since:]) >= 10,
        )

    def client(self, stop):
        for is_append in itertools.cycle([True, False]):
            if stop.wait(PAUSE_S):
                return
            operation = Operation(f"load-{int(time.monotonic() / KEY_INTERVAL_S)}", time.monotonic())
            self.operations.append(operation)
            try:
                if is_append:
                    operation.appended = str(next(self.tokens))
                    self.request("POST", f"/v1/kv/{operation.key}/append", f"{operation.appended} ")
                else:
                    operation.read = self.read(operation.key)
                operation.end = time.monotonic()
            except Failure as failure:
                self.failures.append(f"{time.strftime('%H:%M:%S')} {failure}")

    def read(self, key):
        return (self.request("GET", f"/v1/kv/{key}", None) or "").split()

    def check(self):
        """Checks the whole history against the current values. The clients must not be running."""
        for key in sorted({operation.key for operation in self.operations}):
            (final,) = wait_for(f"the value of {key}", lambda: [self.read(key)])
            check_key([operation for operation in self.operations if operation.key == key], final)


def checker_finds_known_faults():
    first, second = Operation("k", 0, 1, appended="a"), Operation("k", 2, 3, appended="b")
    check_key([first, second, Operation("k", 2, 4, read=["a"]), Operation("k", 0, appended="failed")], ["a", "b"])
    faults = {
        "a lost write": ([], ["a"]),
        "a repeated write": ([], ["a", "b", "b"]),
        "reordered writes": ([], ["b", "a"]),
        "a stale read": ([Operation("k", 4, 5, read=["a"])], ["a", "b"]),
        "a read of another history": ([Operation("k", 0, 5, read=["b"])], ["a", "b"]),
    }
    for fault, (reads, final) in faults.items():
        with contextlib.suppress(Failure):
            check_key([first, second, *reads], final)
            raise AssertionError(f"the checker accepts {fault}")
