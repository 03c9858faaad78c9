"""Patroni keeps one PostgreSQL primary and all committed rows, through a move from etcd, kills and a partition.

Three machines, each a network namespace with a manager, Patroni and PostgreSQL. Needs root. The
script first moves into new network and PID namespaces, so it leaves nothing behind.
"""

import contextlib
import itertools
import json
import os
import signal
import sys
import threading
import time

import psycopg2

from servers import Servers, get, output, post, wait_for

if sys.argv[1:] != ["--inside"]:
    namespaces = ["--net", "--pid", "--ipc", "--kill-child", "--mount-proc"]
    # The shell collects the processes whose parents were killed.
    os.execvp("unshare", ["unshare", *namespaces, "bash", "-c", '"$@"; exit', "-", sys.executable, __file__, "--inside"])

MACHINES = (1, 2, 3)
# The shortest time to live that Patroni accepts for its lock, seconds.
TTL = 20
committed, row_ids, double_primaries = set(), itertools.count(), []


def host(number):
    return f"10.0.0.{number}"


def on(number):
    return ("nsenter", "--net", "--target", str(servers.processes[f"machine{number}"].pid))


def ip(*commands, prefix=()):
    output(*prefix, "ip", "-batch", "-", input="\n".join(commands))


def create_network():
    ip("link set lo up", "link add switch up type bridge", f"address add {host(254)}/24 dev switch")
    for n in MACHINES:
        pid = servers.start(f"machine{n}", "unshare", "--net", "sleep", "infinity").pid
        wait_for("a namespace", lambda: os.readlink(f"/proc/{pid}/ns/net") != os.readlink("/proc/self/ns/net"))
        ip(f"link add port{n} up master switch type veth peer eth0 netns {pid}")
        ip("link set lo up", "link set eth0 up", f"address add {host(n)}/24 dev eth0", prefix=on(n))


def start_patroni(number, store):
    home = f"{servers.dir}/pg{number}"
    output("install", "-d", "-o", "nobody", home)
    config = {
        "scope": "shop",
        "name": f"pg{number}",
        "etcd3": store,
        "restapi": {"listen": f"{host(number)}:8008", "connect_address": f"{host(number)}:8008"},
        "watchdog": {"mode": "off"},
        "bootstrap": {
            "initdb": ["no-sync", "data-checksums"],
            "dcs": {"ttl": TTL, "loop_wait": 2, "retry_timeout": 8, "synchronous_mode": True},
        },
        "postgresql": {
            "listen": f"{host(number)}:5432",
            "connect_address": f"{host(number)}:5432",
            "data_dir": f"{home}/data",
            "pgpass": f"{home}/pgpass",
            "use_pg_rewind": True,
            "basebackup": [{"checkpoint": "fast"}],
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "copy"}},
            "pg_hba": ["local all all trust", "host all all all trust", "host replication all all trust"],
            "parameters": {"unix_socket_directories": home, "shared_buffers": "16MB"},
        },
    }
    user = ("setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "env", f"HOME={home}")
    file = servers.write(f"pg{number}.yaml", json.dumps(config))
    servers.start(f"pg{number}", *on(number), *user, sys.executable, "-m", "patroni", file)


def sql(number, statement):
    """The first column of the result; none after an error. Unix sockets ignore the partition."""
    with contextlib.suppress(psycopg2.Error):
        connection = psycopg2.connect(host=f"{servers.dir}/pg{number}", user="postgres", connect_timeout=5)
        with contextlib.closing(connection), connection, connection.cursor() as cursor:
            cursor.execute(statement)
            return [row[0] for row in cursor]


def primaries():
    return [n for n in MACHINES if sql(n, "select pg_is_in_recovery()") == [False]]


def count_primaries():
    while True:
        if len(found := primaries()) > 1:
            double_primaries.append(found)
        time.sleep(0.5)


def write(number):
    while True:
        committed.update(sql(number, f"insert into rows values ({next(row_ids)}) returning id") or [])
        time.sleep(0.5)


def settle():
    """Waits for a primary with two standbys, one of them synchronous, and returns it."""
    query = "select sync_state from pg_stat_replication where state = 'streaming' order by 1"
    [primary] = wait_for("two standbys", lambda: [n for n in MACHINES if sql(n, query) == ["async", "sync"]])
    # Patroni records the synchronous standby in its next cycles.
    time.sleep(6)
    return primary


def fail_over(old, after):
    began = time.monotonic()
    [new] = wait_for("a new primary", lambda: [n for n in primaries() if n != old])
    before = len(committed)
    wait_for("a commit", lambda: len(committed) > before)
    print(f"{after}: pg{new} takes writes after {time.monotonic() - began:.0f} s", flush=True)


def patronictl(*words):
    return output(os.path.dirname(sys.executable) + "/patronictl", "-c", f"{servers.dir}/pg1.yaml", *words)


def move(etcd, endpoints, primary):
    """The steps of docs/use/move-from-etcd.md."""
    key = servers.create_key("patroni", "--grant=operate:key//service/")
    authority = servers.write("ca.pem", servers.seaworthy("cluster", "ca"))
    patronictl("pause", "--wait")
    for n in MACHINES:
        servers.processes[f"pg{n}"].terminate()
        servers.processes[f"pg{n}"].wait()
    servers.seaworthy("kv", "import", f"http://{etcd}")
    servers.kill("etcd")
    store = {"hosts": endpoints, "protocol": "https", "cacert": authority, "username": key["id"], "password": key["key"]}
    for n in sorted(MACHINES, key=lambda n: n != primary):
        start_patroni(n, store)
        wait_for(f"Patroni on pg{n}", lambda: "dcs_last_seen" in get(f"{host(n)}:8008", "/patroni"))
    wait_for("all members", lambda: len(json.loads(patronictl("list", "--format=json"))) == len(MACHINES))
    patronictl("resume", "--wait")


with Servers() as servers:
    os.chmod(servers.dir, 0o755)
    create_network()
    [etcd] = servers.etcd_members(1, host=host(254)).values()
    for n in MACHINES:
        start_patroni(n, {"hosts": [etcd]})
    primary = settle()
    assert sql(primary, "create table rows (id int); select 1")
    threading.Thread(target=count_primaries, daemon=True).start()
    for n in MACHINES:
        threading.Thread(target=write, args=[n], daemon=True).start()

    started = sql(primary, "select pg_postmaster_start_time()")
    endpoints = servers.managers(3, host, on, "password")
    move(etcd, endpoints, primary)
    leader = servers.leader()
    servers.kill(leader)
    time.sleep(TTL + 5)
    assert primaries() == [primary] and sql(primary, "select pg_postmaster_start_time()") == started
    print("the move, then kill -9 of the leading manager: the primary stays", flush=True)
    servers.start(leader)
    servers.wait_until_healthy()

    servers.kill(f"pg{primary}")
    with open(f"{servers.dir}/pg{primary}/data/postmaster.pid") as file:
        os.kill(int(file.readline()), signal.SIGKILL)
    fail_over(primary, "kill -9 of the primary and its Patroni")
    servers.start(f"pg{primary}")
    primary = settle()

    # The worst case: the primary can still reach the manager that was the leader.
    post(endpoints[0], "maintenance/transfer-leadership", targetID=primary)
    wait_for("the transfer", lambda: servers.leader() == f"n{primary}")
    ip(f"link set port{primary} nomaster")
    fail_over(primary, "partition of the primary with the leading manager")
    ip(f"link set port{primary} master switch")
    settle()

    wanted = set(committed)
    for n in MACHINES:
        wait_for(f"all rows on pg{n}", lambda: wanted <= set(sql(n, "select id from rows") or []), 60)
    assert not any(f"http://{endpoint}" in servers.log(f"pg{n}") for n in MACHINES for endpoint in endpoints), "plain text"
    assert not double_primaries, double_primaries
    print(f"all {len(wanted)} committed rows are on all servers; never two primaries")
