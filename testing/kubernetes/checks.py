"""Assertions, and waits with a deadline."""

import time

import processes


class Failure(Exception):
    """A check has failed. The runner prints the message and the logs."""


def expect(condition, claim, found):
    if not condition:
        raise Failure(f"expected {claim}, but found {repr(found)[:1000]}")


def expect_equal(found, expected, subject):
    expect(found == expected, f"{subject} to be {repr(expected)[:300]}", found)


def expect_same_items(found, expected, subject):
    """Compares two lists, and names the first difference."""
    for position, (found_item, expected_item) in enumerate(zip(found, expected)):
        expect_equal(found_item, expected_item, f"item {position} of {subject}")
    expect_equal(len(found), len(expected), f"the length of {subject}")


def wait_for(subject, condition, timeout_s=60):
    """Returns the first true value of `condition`, and fails at the deadline or when a process exits.

    A `Failure` of the condition counts as false. The pauses grow, so that a long wait costs little CPU.
    """
    deadline = time.monotonic() + timeout_s
    pause_s = 0.02
    while True:
        if exits := processes.unexpected_exits():
            raise Failure(f"{', '.join(exits)} during the wait for {subject}")
        reason = ""
        try:
            if value := condition():
                return value
        except Failure as failure:
            reason = f": {failure}"
        if time.monotonic() > deadline:
            raise Failure(f"waited {timeout_s} s for {subject}{reason}")
        time.sleep(pause_s)
        pause_s = min(1.5 * pause_s, 1)
