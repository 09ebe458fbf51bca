"""The rules of the API that OpenAPI cannot express. All checks run; only the answers named here are excused."""

import re

import schemathesis
from schemathesis.core.failures import AcceptedNegativeData, ServerError
from schemathesis.openapi.checks import AllowHeaderMismatch, RejectedPositiveData, UnsupportedMethodResponse

SESSION_HEADERS = ["Quorate-Session", "Quorate-Request", "Quorate-Acked-Below"]

# Correct reasons for a 400 to a request that fits the schema.
RULES = [
    # Between parameters or fields.
    "incomplete session headers",
    "a Quorate-Acked-Below up to it",
    "an ephemeral key needs a session",
    "consistency=stale reads from the node you ask",
    "cannot replace itself",
    "twice in one branch",
    "cannot import|invalid import step",
    "invalid key or range",
    # The schema counts characters, and the API counts bytes.
    "invalid user name",
    # About the state of the cluster.
    "never use a number twice",
    "the last voter cannot be removed",
    "is not a voter, so it cannot lead",
    "a new member needs an address and a store",
    "has the same address as another node",
    "the write quorum of this cluster is",
    "this cluster was bootstrapped with",
    "the store has not reached this revision yet",
    # The options depend on the engine.
    "engine option",
    # The schema gives only the outline of an address.
    "is not host:port|is not reachable from other nodes",
    # JSON Schema counts 5.0 as an integer; the API does not.
    "invalid type: floating point",
]


def allows_under_a_second(case):
    times = [(case.headers or {}).get("Quorate-Timeout-Ms"), (case.query or {}).get("timeout_ms")]
    return any(re.fullmatch(r"\d{1,3}", str(time)) for time in times)


@schemathesis.hook
def before_call(context, case, kwargs):
    if case.meta and case.meta.phase.name == "coverage":
        # This phase varies one parameter, and fills all other headers with zeros. An unknown session or a timeout of 0 would
        # hide the answer to the variation, and "0" does not fit the pattern of If-Match.
        varied = case.meta.phase.data.parameter
        kept = SESSION_HEADERS if varied in SESSION_HEADERS else [varied]
        for name in [*SESSION_HEADERS, "Quorate-Timeout-Ms", "If-Match", "If-None-Match"]:
            if name not in kept and name in (case.headers or {}):
                del case.headers[name]
    if isinstance((case.headers or {}).get("X-Request-Id"), int):
        # The stateful phase copies a member's id into this header, and cannot send a number.
        case.headers["X-Request-Id"] = str(case.headers["X-Request-Id"])
    # A generated member never catches up, and the node would wait for it for up to ten minutes.
    if (case.method, case.path) == ("POST", "/v1/members") and re.fullmatch(r"\d{4,19}", str((case.query or {}).get("timeout_ms"))):
        case.query["timeout_ms"] = 200


@schemathesis.hook
def filter_failure(context, failure, case, response):
    """Returns whether the failure counts."""
    if isinstance(failure, RejectedPositiveData):
        # A failed condition, and a position that the cluster does not have, are answers to valid requests.
        return response.status_code not in (410, 412) and not any(re.search(rule, response.text) for rule in RULES)
    if isinstance(failure, ServerError) and response.status_code in (503, 504):
        # The cluster has one voter, so no other can take over.
        return not allows_under_a_second(case) and "no other voter is active" not in response.text
    if isinstance(failure, AcceptedNegativeData):
        # A server ignores headers that it does not know (RFC 9110 §5.1).
        return "in header - object with unexpected properties" not in failure.message
    if case.path == "/v1/kv/{key}/append" and case.method != "POST":
        # Keys contain slashes: for every other method this path is the key "{key}/append".
        return not isinstance(failure, (UnsupportedMethodResponse, AllowHeaderMismatch))
    return True
