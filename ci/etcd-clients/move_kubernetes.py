"""Moves a Kubernetes API server from etcd to three managers with mutual TLS, and kills each of them.

Writers count up in their objects. A watch must show every number once and in order: one of config
maps through the API server's cache, and one of secrets, which have no cache here.
"""

import contextlib
import http.client
import json
import secrets
import ssl
import threading
import time
import urllib.request

from servers import PORT, Servers, url, wait_for

TOKEN = secrets.token_hex()
CLIENT = "kube-apiserver-etcd-client"
NAMES = "abc"
FAILURES = (OSError, http.client.HTTPException, json.JSONDecodeError)


def call(method, path, body=None):
    headers = {"authorization": f"Bearer {TOKEN}", "content-type": "application/json"}
    request = urllib.request.Request(f"https://127.0.0.1:{PORT}{path}", body and json.dumps(body).encode(), headers, method=method)
    trust = ssl.create_default_context(cafile=f"{servers.dir}/apiserver.crt")
    return urllib.request.urlopen(request, timeout=90, context=trust)


def number(item):
    return int(item["metadata"]["labels"]["number"])


def start_kubernetes(endpoints):
    tls = servers.flags(CLIENT, "--etcd-cafile --etcd-certfile --etcd-keyfile")
    servers.kubernetes(endpoints, TOKEN, *tls, "--watch-cache-sizes=secrets#0", "--etcd-compaction-interval=5m")
    wait_for("the API server", lambda: call("GET", "/readyz") and call("GET", "/api/v1/namespaces/default"), 400)


class Counters:
    def __init__(self, kind):
        self.path, self.errors, self.may_expire = f"/api/v1/namespaces/default/{kind}", [], False
        self.acknowledged, self.events = dict.fromkeys(NAMES, 0), 0
        for name in NAMES:
            call("POST", self.path, {"metadata": {"name": name, "labels": {"number": "0"}}})

    def list(self):
        return wait_for("a list", lambda: json.load(call("GET", self.path)))

    def numbers(self):
        listed = self.list()
        return {item["metadata"]["name"]: number(item) for item in listed["items"]}, listed["metadata"]["resourceVersion"]

    def write(self, name):
        while not stopped.wait(0.2):
            with contextlib.suppress(*FAILURES):
                item = json.load(call("GET", f"{self.path}/{name}"))
                if number(item) < self.acknowledged[name]:
                    self.errors.append(f"a write is lost: {item}")
                item["metadata"]["labels"]["number"] = str(number(item) + 1)
                self.acknowledged[name] = number(json.load(call("PUT", f"{self.path}/{name}", item)))

    def watch(self):
        while True:
            with contextlib.suppress(*FAILURES):
                for line in call("GET", f"{self.path}?watch=1&allowWatchBookmarks=1&resourceVersion={self.version}"):
                    self.take(**json.loads(line))
            time.sleep(0.2)

    def take(self, type, object):
        if type == "ERROR":
            if object["code"] == 410:
                if not self.may_expire:
                    self.errors.append(f"the watch has expired: {object}")
                self.seen, self.version = self.numbers()
            return
        self.version = object["metadata"]["resourceVersion"]
        if type != "BOOKMARK":
            name = object["metadata"]["name"]
            if number(object) != self.seen[name] + 1:
                self.errors.append(f"{name}: {number(object)} after {self.seen[name]}")
            self.seen[name] = number(object)
            self.events += 1


def background(work, *arguments):
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


def wait_for_events():
    wanted = [(kind, kind.events + 20) for kind in kinds]
    wait_for("events", lambda: all(kind.events >= count for kind, count in wanted), 400)


with Servers() as servers:
    etcd = servers.etcd("certificate")
    start_kubernetes([etcd])
    kinds = [Counters("configmaps"), Counters("secrets")]
    before = [kind.list()["items"] for kind in kinds]
    servers.kill("kubernetes")

    endpoints = servers.managers(3, security="certificate")
    servers.create_key(CLIENT, "--grant=admin:key/")
    print(servers.seaworthy("kv", "import", url(etcd), *servers.flags(CLIENT)), end="")
    servers.kill("etcd")
    start_kubernetes(endpoints)
    assert [kind.list()["items"] for kind in kinds] == before

    stopped = threading.Event()
    for kind in kinds:
        kind.seen, kind.version = kind.numbers()
        background(kind.watch)
    writers = [background(kind.write, name) for kind in kinds for name in NAMES]
    for name in servers.endpoints:
        wait_for_events()
        servers.kill(name)
        wait_for_events()
        servers.start(name)
        servers.wait_until_healthy()
    # A new cache has no history, so its clients list again. The other watch continues.
    kinds[0].may_expire = True
    servers.kill("kubernetes")
    start_kubernetes(endpoints)
    wait_for_events()
    stopped.set()
    for writer in writers:
        writer.join()
    for kind in kinds:
        wait_for("the last events", lambda: kind.seen == kind.numbers()[0])
        assert not kind.errors, kind.errors
    servers.kill("kubernetes")
print(f"{sum(kind.events for kind in kinds)} events, none missed")
