"""The clients of keys in `faults`, and their checks: puts, a counter, a lease and watches."""

import contextlib
import json
import threading
import time

from harness import until
from harness.clients import CONNECTION_ERRORS, call, from_base64, http_connection, send_request, to_base64

PUT_PREFIX, COUNTER, LEASED = "put/", "counter", "leased"
LEASE_SECONDS = 8
ZERO = to_base64("\0")  # As `range_end` it means all further keys.
PUTS = "puts"


def puts_at(manager):
    """The kind of request in the history, as `PUTS` is for any manager."""
    return f"puts at {manager.name}"


def value_of(key):
    return key * 20


class KeyClients:
    """Each request goes to a random member. Each put writes a new key, and is not repeated."""

    def __init__(self, cluster, history):
        self.cluster, self.history, self.check = cluster, history, history.check
        self.puts = {}  # revision by key, if acknowledged
        self.refused = set()  # keys whose put has certainly not happened
        self.swaps = {}  # revision by value of the counter, if acknowledged
        self.counter_seen = 0  # the highest value that any client knows of
        self.events = {}  # key and value by revision
        self.watched = [0, 0]  # the last revision of each watcher
        self.watches_end = threading.Event()

    def start(self):
        self.history.start(self.write, "http", self.put_with_http)
        self.history.start(self.write, "etcd", self.put_with_etcd)
        self.history.start(self.increment)
        self.history.start(self.increment)
        self.history.start(self.hold_leases)
        for watcher in range(len(self.watched)):
            self.history.start(self.watch, watcher, is_joined=False)

    def etcd(self, path, body, manager=None, timeout=3):
        address = (manager or self.cluster.any_member()).etcd
        return call(address, "POST", f"/v3/{path}", body, self.cluster.key, timeout)

    def write(self, name, put):
        for number in self.history.every(0.04):
            key, manager = f"{PUT_PREFIX}{name}/{number}", self.cluster.any_member()
            if revision := put(manager, key):
                self.puts[key] = revision
                self.history.succeeded(PUTS, puts_at(manager))
            self.history.count("puts acknowledged" if revision else "puts failed")

    def put_with_http(self, manager, key):
        value = value_of(key).encode()
        answer = call(manager.http, "PUT", f"/v1/kv/{key}", value, self.cluster.key)
        if answer.body.get("outcome_unknown") is False:
            self.refused.add(key)
            self.history.count("puts refused")
        return answer.ok and int(answer.body["revision"])

    def put_with_etcd(self, manager, key):
        body = {"key": to_base64(key), "value": to_base64(value_of(key))}
        answer = self.etcd("kv/put", body, manager)
        return answer.ok and int(answer.body["header"]["revision"])

    def increment(self):
        """Reads the counter, and raises it by compare-and-swap."""
        for _ in self.history.every(0.04):
            floor = self.counter_seen
            answer = self.etcd("kv/range", {"key": to_base64(COUNTER)})
            if not answer.ok:
                continue
            self.history.count("linearizable reads")
            stored = (answer.body.get("kvs") or [{}])[0]
            value = self.counter_value(stored)
            self.check(value >= floor, f"stale read: the counter is {value} after {floor}")
            self.counter_seen = max(self.counter_seen, value)
            self.swap(stored.get("mod_revision", "0"), value + 1)

    def counter_value(self, stored):
        value = int(from_base64(stored["value"])) if stored else 0
        self.check(value == int(stored.get("version", 0)), f"counter is not its version: {stored}")
        return value

    def swap(self, revision, value):
        key = to_base64(COUNTER)
        answer = self.etcd("kv/txn", {
            "compare": [{"key": key, "target": "MOD", "result": "EQUAL", "mod_revision": revision}],
            "success": [{"request_put": {"key": key, "value": to_base64(str(value))}}],
        })
        if not answer.ok:
            self.history.count("swaps unknown")
        elif answer.body.get("succeeded"):
            self.check(value not in self.swaps, f"two clients have set the counter to {value}")
            self.swaps[value] = int(answer.body["header"]["revision"])
            self.counter_seen = max(self.counter_seen, value)
            self.history.count("swaps acknowledged")

    def hold_leases(self):
        for _ in self.history.every(0.3):
            asked = time.monotonic()
            grant = self.etcd("lease/grant", {"TTL": LEASE_SECONDS})
            put = {"key": to_base64(LEASED), "value": to_base64("x"), "lease": grant.body.get("ID")}
            if grant.ok and self.etcd("kv/put", put).ok:
                self.keep_alive(grant.body["ID"], asked)

    def keep_alive(self, lease, renewed):
        """Renews a lease until its key is gone. A renewal counts from the time it was sent."""
        for _ in self.history.every(0.5):
            answer = self.etcd("kv/range", {"key": to_base64(LEASED)})
            if answer.ok:
                self.history.count("lease checks")
                if not answer.body.get("kvs"):
                    age = time.monotonic() - renewed
                    self.check(age >= LEASE_SECONDS, f"a lease has ended after {age:.1f} s")
                    return
            asked = time.monotonic()
            answer = self.etcd("lease/keepalive", {"ID": lease})
            if answer.ok and int(answer.body.get("result", {}).get("TTL", 0)) > 0:
                renewed = asked

    def watch(self, watcher):
        """Watches all keys. After an error it resumes at any member."""
        while not self.watches_end.wait(0.2):
            request = {"key": ZERO, "range_end": ZERO, "start_revision": self.watched[watcher] + 1}
            connection = http_connection(self.cluster.any_member().etcd, timeout=3)
            with contextlib.closing(connection), contextlib.suppress(*CONNECTION_ERRORS):
                body = {"create_request": request}
                send_request(connection, "POST", "/v3/watch", body, self.cluster.key)
                response = connection.getresponse()
                while response.status == 200 and (line := response.readline()).endswith(b"\n"):
                    for event in json.loads(line).get("result", {}).get("events", []):
                        self.record_event(watcher, event["kv"])

    def record_event(self, watcher, stored):
        """Each write changes one key, so each revision has exactly one event."""
        last, revision = self.watched[watcher], int(stored["mod_revision"])
        is_first = last == 0 and revision <= 2
        self.check(revision == last + 1 or is_first, f"a watch went from {last} to {revision}")
        event = (from_base64(stored["key"]), from_base64(stored.get("value", "")))
        first_seen = self.events.setdefault(revision, event)
        self.check(first_seen == event, f"the watches differ at {revision}")
        self.watched[watcher] = revision
        self.history.count("watch events")

    # --- Checks after the writers have stopped ----------

    def verify(self):
        newest = max([*self.puts.values(), *self.swaps.values()])
        until(f"the watches reach revision {newest}", lambda: min(self.watched) >= newest)
        self.watches_end.set()
        events = dict(self.events)
        stored = self.read_equal_copies()
        stored.pop(LEASED, None)
        self.verify_counter(stored.pop(COUNTER, {}), events)
        self.verify_puts(stored, events)

    def read_equal_copies(self):
        """Reads all members at one revision: a write that has timed out may still be applied."""
        first, *others = self.cluster.members
        revision = self.read(first, {"key": ZERO})["header"]["revision"]
        stored = self.read_all(first, revision)
        for other in others:
            copy = self.read_all(other, revision)
            keys = sorted(key for key in stored | copy if stored.get(key) != copy.get(key))
            self.check(not keys, f"{first.name} and {other.name} differ at {revision}: {keys[:5]}")
        return stored

    def read_all(self, manager, revision):
        stored, start = {}, "\0"
        while True:
            page = self.read(manager, {"key": to_base64(start), "range_end": ZERO, "limit": 2000,
                                       "revision": revision})
            stored |= {from_base64(entry["key"]): entry for entry in page.get("kvs", [])}
            if not page.get("more"):
                return stored
            start = max(stored) + "\0"

    def read(self, manager, request):
        def attempt():
            answer = self.etcd("kv/range", request, manager, timeout=20)
            return answer.ok and answer.body

        return until(f"the keys of {manager.name}", attempt)

    def verify_counter(self, stored, events):
        value = self.counter_value(stored)
        lowest = max(self.swaps, default=1)
        highest = len(self.swaps) + self.history.counts["swaps unknown"]
        self.check(lowest <= value <= highest, f"the counter is {value}, not {lowest} to {highest}")
        for value, revision in self.swaps.items():
            is_watched = events.get(revision) == (COUNTER, str(value))
            self.check(is_watched, f"the watches lack the swap to {value} at {revision}")

    def verify_puts(self, stored, events):
        for key, revision in self.puts.items():
            if entry := stored.get(key):
                found = (int(entry["mod_revision"]), from_base64(entry["value"]))
                self.check(found == (revision, value_of(key)), f"{key} has changed: {entry}")
            else:
                self.history.violation(f"the acknowledged put of {key} at {revision} is lost")
            is_watched = events.get(revision) == (key, value_of(key))
            self.check(is_watched, f"the watches lack the put of {key} at {revision}")
        for key, entry in stored.items():
            self.check(key not in self.refused, f"the refused put of {key} was applied")
            self.check(entry["version"] == "1", f"the put of {key} was applied more than once")
        for key, _ in events.values():
            if key.startswith(PUT_PREFIX):
                self.check(key in stored, f"a watch has shown {key}, which is lost")
