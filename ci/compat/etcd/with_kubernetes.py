"""A real Kubernetes API server keeps its objects in a new cluster of three managers."""

import json
import secrets
import ssl
import urllib.error
import urllib.request

from servers import PORT, Servers, b64, post, wait_for

TOKEN = secrets.token_hex()
MAPS = "/api/v1/namespaces/default/configmaps"


def call(method, path, body=None):
    headers = {"authorization": f"Bearer {TOKEN}", "content-type": "application/json"}
    data = body and json.dumps(body).encode()
    request = urllib.request.Request(f"https://127.0.0.1:{PORT}{path}", data, headers, method=method)
    trust = ssl.create_default_context(cafile=f"{servers.dir}/apiserver.crt")
    try:
        return urllib.request.urlopen(request, timeout=90, context=trust)
    except urllib.error.HTTPError as error:
        return error


def ok(method, path, body=None):
    with call(method, path, body) as response:
        assert response.status < 300, response.read()
        return json.load(response)


def named(name):
    return {"metadata": {"name": name}}


def names(listed):
    return [one["metadata"]["name"] for one in listed["items"]]


with Servers() as servers:
    endpoints = servers.managers(3)
    servers.kubernetes(endpoints, TOKEN)
    wait_for("the API server", lambda: call("GET", "/readyz").status == 200)
    wait_for("its namespace", lambda: call("GET", "/api/v1/namespaces/default").status == 200)

    # The transactions: create, update and delete, each also with a failing comparison.
    watch = call("GET", f"{MAPS}?watch=1&resourceVersion={ok('GET', MAPS)['metadata']['resourceVersion']}")
    first = ok("POST", MAPS, named("a"))
    assert call("POST", MAPS, named("a")).status == 409
    ok("PUT", f"{MAPS}/a", {**first, "data": {"x": "1"}})
    assert call("PUT", f"{MAPS}/a", {**first, "data": {"x": "2"}}).status == 409
    ok("DELETE", f"{MAPS}/a")
    seen = [json.loads(watch.readline()) for _ in range(3)]
    assert [one["type"] for one in seen] == ["ADDED", "MODIFIED", "DELETED"], seen
    assert seen[2]["object"]["data"] == {"x": "1"}
    watch.close()

    # Pages show one revision.
    for name in "bcd":
        ok("POST", MAPS, named(name))
    page = ok("GET", f"{MAPS}?limit=2")
    ok("POST", MAPS, named("e"))
    assert names(page) + names(ok("GET", f"{MAPS}?continue={page['metadata']['continue']}")) == list("bcd")

    # A consistent list from the cache needs a progress report: the last write was to another kind.
    assert names(ok("GET", "/api/v1/secrets")) == []
    metrics = call("GET", "/metrics").read().decode().splitlines()
    reads = [one for one in metrics if "watch_cache_consistent_read_total" in one and '"secrets"' in one]
    assert any('fallback="false"' in one and 'success="true"' in one for one in reads), reads

    # Events have leases.
    events = "/api/v1/namespaces/default/events"
    ok("POST", events, {**named("short"), "involvedObject": {"namespace": "default"}})
    wait_for("the end of the event", lambda: call("GET", f"{events}/short").status == 404)
    wait_for("a compaction", lambda: "compacted" in post(endpoints[0], "kv/range", key=b64("a"), revision=1).get("error", ""))

    servers.kill(servers.leader())
    wait_for("a write", lambda: call("POST", MAPS, named("f")).status in (201, 409))
    wait_for("the cache", lambda: names(ok("GET", f"{MAPS}?resourceVersion=0")) == list("bcdef"))
    servers.kill("kubernetes")
