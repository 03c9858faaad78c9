"""The Python client `etcd3` against one endpoint: keys, transactions, watches, leases and locks."""

import sys
import threading
import time

import etcd3

host, port = sys.argv[1].rsplit(":", 1)
user, password = sys.argv[2].split(":")


def connect():
    """gRPC for Python sends credentials only over TLS."""
    return etcd3.client(host=host, port=int(port), user=user, password=password, ca_cert=sys.argv[3], timeout=10)


client = connect()


def keys():
    client.put("py/a", "1")
    value, about = client.get("py/a")
    assert (value, about.version) == (b"1", 1)
    assert client.replace("py/a", "1", "2") and not client.replace("py/a", "1", "3")
    assert client.put_if_not_exists("py/b", "x") and not client.put_if_not_exists("py/b", "y")
    found = [value for value, _ in client.get_prefix("py/", sort_order="descend", sort_target="key")]
    assert found == [b"x", b"2"], found


def transactions():
    inside = client.transactions
    done, results = client.transaction(
        compare=[inside.value("py/a") == "2", inside.version("py/none") == 0],
        success=[inside.put("py/c", "1"), inside.get("py/c"), inside.delete("py/b")],
        failure=[],
    )
    assert done and results[1][0][0] == b"1", results


def watches():
    events, cancel = client.watch_prefix("py/w")
    for number in range(100):
        client.put(f"py/w{number}", str(number))
    client.delete("py/w0")
    seen = [next(events) for _ in range(101)]
    cancel()
    assert [event.value for event in seen[:100]] == [str(number).encode() for number in range(100)]
    assert isinstance(seen[100], etcd3.events.DeleteEvent)


def leases():
    lease = client.lease(2)
    client.put("py/leased", "1", lease=lease)
    time.sleep(1)
    lease.refresh()
    time.sleep(1.5)
    assert client.get("py/leased")[0] == b"1"
    assert lease.keys == [b"py/leased"] and lease.granted_ttl == 2
    time.sleep(3)
    assert client.get("py/leased")[0] is None


def locks():
    """Twenty threads add to a number without losing one."""
    client.put("py/sum", "0")

    def add():
        own = connect()
        with own.lock("sum", ttl=20):
            value = int(own.get("py/sum")[0])
            own.put("py/sum", str(value + 1))

    threads = [threading.Thread(target=add) for _ in range(20)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert client.get("py/sum")[0] == b"20"


def cluster():
    assert [member.name for member in client.members]
    assert client.status().leader is not None
    client.compact(client.get("py/sum")[1].mod_revision)
    client.delete_prefix("py/")


for check in (keys, transactions, watches, leases, locks, cluster):
    begin = time.monotonic()
    check()
    print(f"{check.__name__}: ok, {time.monotonic() - begin:.1f} s", flush=True)
