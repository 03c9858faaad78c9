"""OpenStack's client `etcd3gw`, which uses the JSON gateway."""

import etcd3gw

from servers import Servers

with Servers() as servers:
    host, port = servers.managers(1)[0].split(":")
    client = etcd3gw.client(host=host, port=int(port), timeout=30)
    assert client.status()["leader"] == client.members()[0]["ID"]

    assert client.create("a", "1") and not client.create("a", "2")
    assert client.replace("a", "1", "2") and not client.replace("a", "1", "3")
    client.put("ab", b"\xff\x00")
    found = client.get_prefix("a", sort_order="descend", sort_target="key")
    assert [value for value, _ in found] == [b"\xff\x00", b"2"], found
    assert client.delete_prefix("a") and client.get("a") == []

    events, cancel = client.watch_prefix("w", start_revision=1)
    for number in range(50):
        client.put(f"w{number}", "x" * 2_000 * number + "y")
    assert [len(next(events)["kv"]["value"]) for _ in range(50)] == [2_000 * n + 1 for n in range(50)]
    lease = client.lease(ttl=3)
    client.put("w-leased", "1", lease=lease)
    assert lease.refresh() == 3 and lease.keys() == [b"w-leased"]
    assert [next(events).get("type") for _ in range(2)] == [None, "DELETE"]
    cancel()

    with client.lock("lock") as lock:
        assert lock.is_acquired() and not client.lock("lock").acquire()
    assert client.lock("lock").acquire()
