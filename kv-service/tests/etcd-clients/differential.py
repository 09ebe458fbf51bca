"""Sends the same random requests to the JSON gateways of two empty stores, and fails at the first different answer.

    differential.py ETCD_URL QUORATE_URL FIRST_SEED SEEDS

`normalize` and `names_another_fault` ignore known differences. Comments in `Requests` name those that it avoids.
"""
import base64
import http.client
import json
import random
import sys
from urllib.parse import urlsplit

REQUESTS_PER_SEED = 250
TIMEOUT_S = 60
# At most 12 keys: etcd sorts longer lists with an unstable algorithm. Built with Go before 1.19, it does so from 7 on.
KEYS = [b"\0", b"a", b"a\0", b"aa", b"ab", b"b", b"b\xff", b"c", b"\xff"]
VALUES = [b"", b"1", b"10", b"2", b"\xff"]
LEASES = [1, 2, 2**63 - 1, -7]


def encode(data):
    return base64.b64encode(data).decode()


class Requests:
    """Random requests for a store at `revision`."""

    def __init__(self):
        self.random = random.Random()
        self.revision = 1
        self.compacted = 0

    def pick(self, *choices):
        return self.random.choice(choices)

    def some(self, chance, **fields):
        return {name: value for name, value in fields.items() if self.random.random() < chance}

    def key(self):
        return {"key": encode(self.pick(*KEYS)), **self.some(0.005, key="")}

    def keys(self):
        everything = {"key": encode(b"\0"), "range_end": encode(b"\0")}
        return self.pick(self.key(), {**self.key(), "range_end": encode(self.pick(*KEYS))}, everything)

    def a_revision(self):
        recent = self.revision - self.random.randint(-1, 12)
        return self.pick(recent, recent, recent, recent, self.compacted + self.pick(-1, 0, 1), self.pick(-1, 0))

    def range(self):
        bounds = {f"{end}_{kind}_revision": self.a_revision() for end in ("min", "max") for kind in ("mod", "create")}
        request = {
            **self.keys(),
            **self.some(0.1, keys_only=True, count_only=True, serializable=True, **bounds),
            **self.some(0.3, revision=self.a_revision(), limit=self.pick(-1, 1, 2, 3)),
            **self.some(0.4, sort_order=self.pick(1, 2), sort_target=self.pick(1, 2, 3, 4)),
        }
        # Without an order, etcd applies the limit before it sorts: findings/etcd-limit-before-sort.sh.
        if "limit" in request and "sort_target" in request:
            request.setdefault("sort_order", 1)
        return request

    def put(self):
        value = self.some(0.07, ignore_value=True) or {"value": encode(self.pick(*VALUES))}
        lease = self.some(0.07, ignore_lease=True) or self.some(0.25, lease=self.pick(*LEASES))
        conflicts = self.some(0.01, ignore_value=True, ignore_lease=True)
        return {**self.key(), **value, **lease, **conflicts, **self.some(0.5, prev_kv=True)}

    def delete_range(self):
        return {**self.pick(self.key(), self.key(), self.keys()), **self.some(0.5, prev_kv=True)}

    def compare(self):
        target, field, operand = self.pick(
            ("VERSION", "version", self.pick(-1, 0, 1, 2)),
            ("CREATE", "create_revision", self.a_revision()),
            ("MOD", "mod_revision", self.a_revision()),
            ("VALUE", "value", encode(self.pick(*VALUES))),
            ("LEASE", "lease", self.pick(0, *LEASES)),
        )
        return {**self.keys(), "target": target, "result": self.pick(0, 1, 2, 3), **self.some(0.9, **{field: operand})}

    def txn(self, depth=0):
        def operation():
            name = self.pick("range", "range", "put", "put", "delete_range", "txn" if depth < 2 else "put")
            request = self.txn(depth + 1) if name == "txn" else getattr(self, name)()
            # etcd does not reject a put within a deleted range that has no end. Quorate does.
            if name == "delete_range" and request.get("range_end") == encode(b"\0"):
                request["range_end"] = encode(b"\xff\xff")
            return {f"request_{name}": request}

        def several(make, most):
            return [make() for _ in range(self.random.randint(0, most))]

        return {"compare": several(self.compare, 2), "success": several(operation, 3), "failure": several(operation, 3)}

    def lease(self):
        return {"ID": self.pick(*LEASES)}

    def watch(self):
        key, start = self.pick(*KEYS), max(1, self.a_revision())
        return {
            "key": encode(key),
            # etcd omits deletions at the compaction's revision: findings/etcd-watch-at-compacted-delete.sh.
            "start_revision": start + 1 if start == self.compacted else start,
            **self.some(0.7, range_end=encode(self.pick(b"\0", key + b"\xff")), prev_kv=True),
            **self.some(0.3, filters=[self.pick("NOPUT", "NODELETE")]),
        }

    def next(self):
        kinds = [
            (25, "kv/put", self.put),
            (25, "kv/range", self.range),
            (30, "kv/txn", self.txn),
            (4, "kv/deleterange", self.delete_range),
            (2, "kv/compaction", lambda: {"revision": self.a_revision(), "physical": True}),
            (5, "lease/grant", lambda: {**self.lease(), "TTL": self.pick(9000, 9001)}),
            (2, "lease/revoke", self.lease),
            (1, "lease/keepalive", self.lease),
            (3, "lease/timetolive", lambda: {**self.lease(), "keys": True}),
            (1, "lease/leases", dict),
            (2, "watch", self.watch),
        ]
        [(_, path, make)] = self.random.choices(kinds, [weight for weight, _, _ in kinds])
        return path, make()


def normalize(message):
    """Is applied to each JSON object of an answer."""
    # Ids differ, and only some versions of etcd repeat `message` as `error`.
    for name in ("cluster_id", "member_id", "raft_term", *(["error"] if "code" in message else [])):
        message.pop(name, None)
    # The remaining time depends on the clock.
    if "grantedTTL" in message:
        message["TTL"] = int(message["TTL"]) > 0
    # These lists have no order.
    for name in ("keys", "leases"):
        message.get(name, []).sort(key=str)
    return message


class Store:
    def __init__(self, url):
        self.connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=TIMEOUT_S)

    def post(self, path, request):
        self.connection.request("POST", f"/v3/{path}", json.dumps(request))
        return self.connection.getresponse()

    def call(self, path, request):
        if path == "watch":
            return self.watch(request)
        return json.load(self.post(path, request), object_hook=normalize)

    def watch(self, request):
        """Returns the events up to a last put and delete, however they are divided into messages."""
        put, delete = (self.call(path, {"key": request["key"]}) for path in ("kv/put", "kv/deleterange"))
        last = (put if request.get("filters") == ["NODELETE"] else delete)["header"]["revision"]
        answer = {"header": delete["header"], "events": []}
        with self.post("watch", {"create_request": request}) as stream:
            for line in stream:
                result = json.loads(line)["result"]
                answer["events"] += result.get("events", [])
                answer["compact_revision"] = result.get("compact_revision")
                if result.get("canceled") or any(event["kv"]["mod_revision"] == last for event in answer["events"]):
                    break
        self.connection.close()
        return answer


def names_another_fault(path, request, expected, found):
    """Both stores reject a request with two faults, but they check in another order."""
    etcd, quorate = expected.get("message", ""), found.get("message", "")
    if path == "kv/put":
        return "ignore_value" in request and "lease not found" in etcd and "key not found" in quorate
    pairs = [("not found", "required revision"), ("key is not provided", "is provided")]
    return path == "kv/txn" and any(first in etcd and second in quorate for first, second in pairs)


def fail(seed, path, request, expected, found):
    request, expected, found = (json.dumps(each, sort_keys=True) for each in (request, expected, found))
    sys.exit(f"seed {seed}: {path} {request}\netcd:    {expected}\nQuorate: {found}")


def main(etcd_url, quorate_url, first_seed, seeds):
    stores, requests = [Store(etcd_url), Store(quorate_url)], Requests()
    for seed in range(int(first_seed), int(first_seed) + int(seeds)):
        requests.random.seed(seed)
        for _ in range(REQUESTS_PER_SEED):
            path, request = requests.next()
            expected, found = (store.call(path, request) for store in stores)
            if found != expected and not names_another_fault(path, request, expected, found):
                fail(seed, path, request, expected, found)
            if "header" in expected:
                requests.revision = int(expected["header"]["revision"])
                if path == "kv/compaction":
                    requests.compacted = request["revision"]
    assert requests.revision > int(seeds) * REQUESTS_PER_SEED / 10, "too few writes have succeeded"


if __name__ == "__main__":
    main(*sys.argv[1:])
