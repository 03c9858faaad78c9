"""`seaworthy kv import` from an etcd with mutual TLS, the way back, and from one with users."""

import os
import subprocess

from servers import Servers, b64, output, post, url, wait_for

ALL = {"key": b64("\0"), "range_end": b64("\0")}


def put(endpoint, key, value="", **options):
    return post(endpoint, "kv/put", key=b64(key), value=b64(value), **options)


def revision(answer):
    return int(answer["header"]["revision"])


def held_import():
    """Starts an import, and holds it at its first line of output, which finds a full pipe."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    os.write(writer, b" " * (1 << 20))
    os.set_blocking(writer, True)
    process = subprocess.Popen([os.environ["SEAWORTHY"], *command], stderr=writer, env=servers.environment())
    os.close(writer)
    wait_for("its start", lambda: "error" in post(own, "kv/deleterange", key=b64("none")))
    return process, open(reader)


def values(endpoint):
    return {one["key"]: one.get("value") for one in post(endpoint, "kv/range", **ALL).get("kvs", [])}


with Servers() as servers:
    etcd, [own] = servers.etcd("certificate"), servers.managers(1, security="certificate")
    command = ["kv", "import", url(etcd), *servers.flags("root")]
    # More keys than one entry installs, some in several versions, and a value near etcd's limit.
    for start in range(0, 2_200, 100):
        puts = [{"request_put": {"key": b64(f"k/{n}"), "value": b64(str(start))}} for n in range(start, start + 120)]
        assert post(etcd, "kv/txn", success=puts)["succeeded"]
    revision(put(etcd, "large", "x" * 1_570_000))
    kept, ended = (post(etcd, "lease/grant", TTL=600)["ID"] for _ in range(2))
    put(etcd, "kept", lease=kept)
    put(etcd, "ended", lease=ended)

    process, errors = held_import()
    process.kill()
    process.wait()
    servers.seaworthy("kv", "import", "--cancel")

    # All keys are staged, but one would be missing.
    process, errors = held_import()
    put(etcd, "late")
    assert "late was written during the copy" in errors.read() and process.wait() != 0
    servers.kill("n1")
    servers.start("n1")
    servers.wait_until_healthy()
    assert not values(own) and "error" in put(own, "early")
    assert "kv import --cancel" in servers.seaworthy("cluster", "health")
    servers.seaworthy("kv", "import", "--cancel")

    # The end of a lease is no write.
    expected = post(etcd, "kv/range", **ALL)
    process, errors = held_import()
    last = revision(post(etcd, "lease/revoke", ID=ended))
    assert "installing" in errors.read() and process.wait() == 0
    assert post(own, "kv/range", **ALL)["kvs"] == expected["kvs"]
    assert revision(put(own, "new")) > last
    lease = post(own, "lease/timetolive", ID=kept, keys=True)
    assert (lease["grantedTTL"], lease["keys"]) == ("600", [b64("kept")]), lease

    # The way back, as in the guide. make-mirror puts each key alone, so there are only a few.
    post(own, "kv/deleterange", key=b64("k/1"), range_end=b64("k/99"))
    post(etcd, "kv/deleterange", **ALL)
    etcdctl = ["etcdctl", *servers.flags("root"), "--endpoints"]
    destination = servers.flags("root", "--dest-cacert --dest-cert --dest-key")
    servers.start("mirror", *etcdctl, url(own), "make-mirror", *destination, url(etcd))
    wait_for("the mirror", lambda: values(etcd) == values(own))
    servers.kill("mirror")
    quiet = {"cwd": servers.dir, "stderr": subprocess.DEVNULL}
    output(*etcdctl, url(etcd), "snapshot", "save", "back.db", **quiet)
    servers.kill("etcd")
    output(*"etcdutl snapshot restore back.db --data-dir back --bump-revision 1000000 --mark-compacted".split(), **quiet)
    servers.start("etcd", *servers.commands["etcd"], "--data-dir=back")
    wait_for("etcd", lambda: values(etcd) == values(own))
    assert revision(put(etcd, "back")) > 1_000_000

with Servers() as servers:
    etcd, [own] = servers.etcd("password"), servers.managers(1)
    put(etcd, "leased", "x", lease=post(etcd, "lease/grant", TTL=600)["ID"])
    command = ["kv", "import", url(etcd), "--user=root"]
    for words, password, error in ((command[:-1], "", "user name is empty"), (command, "wrong", "authentication failed")):
        servers.variables["ETCDCTL_PASSWORD"] = password
        done = subprocess.run([os.environ["SEAWORTHY"], *words], env=servers.environment(), capture_output=True, text=True)
        assert done.returncode != 0 and error in done.stderr, done
    servers.variables["ETCDCTL_PASSWORD"] = "secret"
    servers.seaworthy(*command)
    assert post(own, "kv/range", **ALL)["kvs"] == post(etcd, "kv/range", **ALL)["kvs"]
print("import: as expected")
