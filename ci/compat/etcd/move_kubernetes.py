"""Moves a Kubernetes API server from etcd to three managers with mutual TLS, and kills each of them.

Writers count up in their objects. A watch must show every number once and in order. Half of the
watches are of config maps, through the API server's cache; the others of secrets, from the store.
Alone, this script has little data. `ci/bench/etcd kubernetes` runs it with 1 GB.
"""

import contextlib
import http.client
import itertools
import json
import shutil
import threading
import time

from api_server import CLIENT, ApiServer, fill_store
from servers import Servers, b64, post, url, wait_for

KINDS = ("configmaps", "secrets")
WATCHES_OF_AN_OBJECT = 5
# Of each kind. Together they make at most 40 updates a second.
WRITERS, UPDATE_SECONDS = 4, 0.2
FAILURES = (OSError, http.client.HTTPException, json.JSONDecodeError)


def number(item):
    return int(item["metadata"]["labels"]["number"])


def background(work, *arguments):
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


class Counters:
    """Objects of one kind with their writers and watches. The first watch has all objects, each other has one."""

    def __init__(self, api, namespace, kind, watches):
        self.api, self.path, self.is_cached = api, f"/api/v1/namespaces/{namespace}/{kind}", kind != "secrets"
        names = [f"c{n}" for n in range(max(WRITERS, watches // WATCHES_OF_AN_OBJECT))]
        self.acknowledged, self.errors = dict.fromkeys(names, 0), []
        self.stopped, self.is_checked = threading.Event(), False
        for name in names:
            api.json("POST", self.path, {"metadata": {"name": name, "labels": {"number": "0"}}})
        selectors = [f"fieldSelector=metadata.name={names[n % len(names)]}" for n in range(1, watches)]
        self.watches = [Watch(self, selector) for selector in ["", *selectors]]
        self.writers = [background(self.write, names[n::WRITERS]) for n in range(WRITERS)]

    def numbers(self, selector=""):
        listed = wait_for("a list", lambda: self.api.json("GET", f"{self.path}?{selector}"))
        return {item["metadata"]["name"]: number(item) for item in listed["items"]}, listed["metadata"]["resourceVersion"]

    def write(self, names):
        for name in itertools.cycle(names):
            if self.stopped.wait(UPDATE_SECONDS):
                return
            with contextlib.suppress(*FAILURES):
                item = self.api.json("GET", f"{self.path}/{name}")
                if number(item) < self.acknowledged[name]:
                    self.errors.append(f"a write is lost: {item}")
                item["metadata"]["labels"]["number"] = str(number(item) + 1)
                self.acknowledged[name] = number(self.api.json("PUT", f"{self.path}/{name}", item))

    def check(self):
        """Stops the writers, and waits until each watch has their last numbers."""
        self.stopped.set()
        for writer in self.writers:
            writer.join()

        def have_all():
            last = self.numbers()[0].items()
            return all(watch.seen.items() <= last for watch in self.watches)

        wait_for("the last events", have_all)
        self.is_checked = True
        assert not self.errors, self.errors[:10]


class Watch:
    def __init__(self, counters, selector):
        self.counters, self.api, self.selector, self.events = counters, counters.api, selector, 0
        background(self.run)

    def list(self):
        self.seen, self.version = self.counters.numbers(self.selector)
        self.start = self.api.starts

    def run(self):
        self.list()
        while self.api.ready.wait() and not self.counters.is_checked:
            path = f"{self.counters.path}?watch=1&allowWatchBookmarks=1&resourceVersion={self.version}&{self.selector}"
            with contextlib.suppress(*FAILURES), contextlib.closing(self.api.connect()) as connection:
                for line in self.api.send(connection, "GET", path):
                    self.take(**json.loads(line))
            time.sleep(0.5)

    def take(self, type, object):
        if type == "ERROR":
            if object["code"] == 410:
                # A new cache has no history, so its clients list again, as with etcd.
                if not self.counters.is_cached or self.start == self.api.starts:
                    self.counters.errors.append(f"the watch has expired: {object}")
                self.list()
            return
        self.version = object["metadata"]["resourceVersion"]
        if type != "BOOKMARK":
            name = object["metadata"]["name"]
            if number(object) != self.seen[name] + 1:
                self.counters.errors.append(f"{name}: {number(object)} after {self.seen[name]}")
            self.seen[name] = number(object)
            self.events += 1


class Load:
    """Steady updates and their watches, in a namespace that has the name of the store."""

    def __init__(self, api, system, watches, record):
        self.api, self.system = api, system
        self.record = lambda row, value: record(system, f"Kubernetes: {row}", value)
        api.json("POST", "/api/v1/namespaces", {"metadata": {"name": system}})
        self.kinds = [Counters(api, system, kind, watches // len(KINDS)) for kind in KINDS]
        self.watches = [watch for kind in self.kinds for watch in kind.watches]

    def wait_for_events(self):
        before = [(watch, watch.events) for watch in self.watches]
        wait_for("an event in each watch", lambda: all(watch.events > count for watch, count in before))

    def measure(self, endpoints, objects):
        """Returns the checksums of the objects."""
        version = self.kinds[0].numbers()[1]
        self.wait_for_events()
        self.api.kill()
        self.record("ready after a restart, s", self.api.start(endpoints))
        self.wait_for_events()
        # The cache cannot serve a version from before the restart.
        self.old = {"resourceVersion": version, "resourceVersionMatch": "Exact"}
        lists = []
        for source, query in (("its cache", {}), ("the store", self.old)):
            began = time.monotonic()
            lists.append(self.api.checksums("bulk", **query))
            self.record(f"list of {objects:,} objects from {source}, s", time.monotonic() - began)
        assert len(lists[0]) == objects and lists[0] == lists[1], "the cache and the store differ"
        self.record("creates a second", self.api.fill(f"more-{self.system}", objects // 20))
        return lists[0]

    def end(self):
        for kind in self.kinds:
            kind.check()
        self.api.kill()


def run(objects, watches, record):
    """Calls `record` with the system, the name and the value of each measurement."""
    with Servers() as servers:
        api = ApiServer(servers)
        members = servers.etcd_members(3, "certificate", [f"--quota-backend-bytes={8 << 30}"])
        fill_store(members["etcd"], "bulk", objects)
        api.start(members.values())
        load = Load(api, "etcd", watches, record)
        checksums = load.measure(members.values(), objects)
        load.end()
        # So both are measured with the same objects.
        more = "/registry/configmaps/more-etcd"
        post(members["etcd"], "kv/deleterange", key=b64(f"{more}/"), range_end=b64(f"{more}0"))

        endpoints = servers.managers(3, security="certificate")
        servers.create_key(CLIENT, "--grant=admin:key/")
        began = time.monotonic()
        servers.seaworthy("kv", "import", url(members["etcd"]), *servers.flags(CLIENT))
        record("seaworthy", "Kubernetes: import, s", time.monotonic() - began)
        for name in members:
            servers.kill(name)
            shutil.rmtree(f"{servers.dir}/{name}")
        api.start(endpoints)
        load = Load(api, "seaworthy", watches, record)
        assert load.measure(endpoints, objects) == checksums, "the import has changed objects"

        for name in servers.endpoints:
            servers.kill(name)
            load.wait_for_events()
            servers.start(name)
            servers.wait_until_healthy()
        load.wait_for_events()
        assert api.checksums("bulk", **load.old) == checksums, "the kills have changed objects"
        load.end()
        load.record(f"events of {len(load.watches):,} watches, none missed", sum(watch.events for watch in load.watches))


if __name__ == "__main__":
    run(600, 100, lambda system, row, value: print(f"{system}: {row}: {value:,.1f}", flush=True))
