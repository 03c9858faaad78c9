"""Sends the same random requests to the JSON gateways of etcd and of Seaworthy, and compares answers.

Arguments: seed and number of requests. They have fields and nestings that etcdctl cannot send.
They avoid the differences that docs/use/etcd.md lists.
"""

import json
import random
import sys

from servers import Servers, b64, post, request

seed, count = (int(word) for word in sys.argv[1:])
dice = random.Random(seed)
KEYS = ["a", "a/1", "a/2", "b", "c", "d", "e", "é"]
LEASES = [0, 1, 2, 3]
revision, compacted = 1, 0


def sometimes(chance, **fields):
    return {name: value for name, value in fields.items() if dice.random() < chance}


def key():
    return b64(dice.choice(KEYS))


def value():
    return b64(dice.choice(["", "1", "2", "3"]))


def recent():
    return max(0, revision + dice.randint(-12, 1))


def span(open_end=True):
    ends = [key(), b64("z"), *([b64("\0")] if open_end else [])]
    return {"key": key(), **sometimes(0.5, range_end=dice.choice(ends))}


def get(in_txn=False):
    limits = {f"{end}_{of}_revision": recent() for end in ("min", "max") for of in ("mod", "create")}
    # Only by key: etcd's order of equal values is undefined.
    order = {"sort_target": "KEY", "sort_order": dice.choice(["NONE", "ASCEND", "DESCEND"])}
    return {
        **span(),
        **order,
        **sometimes(0.1, count_only=True, serializable=True, **limits),
        **sometimes(0.3, limit=dice.randint(1, 3), keys_only=True),
        # Of two errors in a transaction, etcd may report the other one.
        **sometimes(0.3, revision=min(revision, max(compacted, recent())) if in_txn else recent()),
    }


def put(in_txn=False):
    rare = {} if in_txn else sometimes(0.15, lease=dice.choice(LEASES), ignore_value=True, ignore_lease=True)
    if "lease" in rare:
        rare.pop("ignore_value", None)
    return {"key": key(), **sometimes(0.7, value=value(), prev_kv=True), **rare}


def delete(in_txn=False):
    return {**span(open_end=not in_txn), **sometimes(0.5, prev_kv=True)}


def compare():
    targets = [
        {"target": "VERSION", "version": dice.randint(-1, 3)},
        {"target": "CREATE", "create_revision": dice.choice([0, recent()])},
        {"target": "MOD", "mod_revision": recent()},
        {"target": "VALUE", "value": value()},
        {"target": "LEASE", "lease": dice.choice(LEASES)},
    ]
    return {**span(), **dice.choice(targets), "result": dice.choice(["EQUAL", "GREATER", "LESS", "NOT_EQUAL"])}


def txn(depth=0):
    nested_left = 1 if depth < 2 else 0

    def step():
        nonlocal nested_left
        if nested_left and dice.random() < 0.25:
            nested_left -= 1
            return {"request_txn": txn(depth + 1)}
        name, make = dice.choice([("range", get), ("put", put), ("put", put), ("delete_range", delete)])
        return {f"request_{name}": make(in_txn=True)}

    parts = {"compare": compare, "success": step, "failure": step}
    return {name: [make() for _ in range(dice.randint(0, 2))] for name, make in parts.items()}


def lease():
    return {"ID": dice.choice(LEASES[1:])}


def watch():
    """Always has an event: the last write is a put of the key "y"."""
    start = min(revision, max(compacted + 1, recent()))
    options = sometimes(0.5, prev_kv=True, filters=["NODELETE"], watch_id=7)
    return {"create_request": {"key": b64(dice.choice("abc")), "range_end": b64("z"), "start_revision": start, **options}}


CALLS = {
    "kv/range": (20, get),
    "kv/put": (25, put),
    "kv/deleterange": (5, delete),
    "kv/txn": (30, txn),
    "kv/compaction": (2, lambda: {"revision": max(1, recent())}),
    "lease/grant": (3, lambda: {**lease(), "TTL": 9_000}),
    "lease/revoke": (1, lease),
    "lease/keepalive": (1, lease),
    "lease/timetolive": (2, lambda: {**lease(), "keys": True}),
    "watch": (2, watch),
}


def comparable(fields):
    """Without what differs between any two clusters."""
    for name in ("cluster_id", "member_id", "raft_term", *(["TTL"] if "grantedTTL" in fields else [])):
        fields.pop(name, None)
    # Newer versions of the gateway's library, as in Debian's etcd, do not repeat the message.
    if fields.get("error") == fields.get("message"):
        fields.pop("error", None)
    fields.get("keys", []).sort()
    return fields


def answer(endpoint, path, body):
    with request(endpoint, path, body) as response:
        lines = [response.readline() for _ in range(2 if path == "watch" else 1)]
        # They also answer a failed precondition with 400.
        return {412: 400}.get(response.status, response.status), [json.loads(line, object_hook=comparable) for line in lines]


with Servers() as servers:
    endpoints = [servers.etcd("password"), *servers.managers(1, security="password")]
    # After a read, both are at revision 1.
    post(endpoints[1], "kv/range", key=key())
    refused = 0
    for number in range(count):
        [path] = dice.choices(list(CALLS), [weight for weight, _ in CALLS.values()])
        if path == "watch":
            for endpoint in endpoints:
                revision = int(post(endpoint, "kv/put", key=b64("y"))["header"]["revision"])
        body = CALLS[path][1]()
        expected, own = (answer(endpoint, path, body) for endpoint in endpoints)
        if expected != own:
            break
        refused += own[0] != 200
        revision = int(own[1][0].get("header", {}).get("revision", revision))
        if path == "kv/compaction" and own[0] == 200:
            compacted = body["revision"]
if expected != own:
    shown = [json.dumps(one, sort_keys=True) for one in (body, expected, own)]
    sys.exit("request {}: {} {}\netcd      {}\nSeaworthy {}".format(number, path, *shown))
print(f"{count} random requests with seed {seed}, {refused} of them refused: no difference")
