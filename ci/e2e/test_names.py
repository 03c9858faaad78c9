"""Aliases with routing checks, and the resolver settings of containers."""

import contextlib
import glob
import re
import socket
import tarfile
import threading
from pathlib import Path

from harness import registry
from harness.network import GATEWAY

EXAMPLES = Path(__file__).resolve().parents[2] / "src-bin/example"
SERVER = "mkdir /www; hostname > /www/index.html; exec httpd -f -h /www"


def test_an_alias_follows_its_check_without_restarting_a_task(cluster):
    registry.push("library/box:1", registry.Layer(), Cmd=["sh", "-c", SERVER], StopSignal="SIGKILL")
    cluster.apply("""
name: s
services:
  db: {image: 'box:1', deploy: {replicas: 3}, x-aliases: {primary: 'GET :80/primary'}}
  app: {image: 'box:1'}
""")
    get = "service exec s-app -- wget -qO- http://primary/"
    for slot in 1, 2, 3:
        cluster.cli(f"service exec s-db.{slot} -- touch /www/primary")
        cluster.cli(get, f"s-db-{slot}", seconds=20)
        for _ in range(3):
            cluster.cli(get, f"s-db-{slot}")
        cluster.cli(f"service exec s-db.{slot} -- rm /www/primary")


def test_a_container_uses_its_own_name_servers_after_the_names_of_services(new_cluster):
    cluster, queries = new_cluster(size=1), []
    registry.push("library/box:1", registry.Layer(), Cmd=["sh", "-c", SERVER], StopSignal="SIGKILL")
    cluster.apply(f"""
name: s
services:
  web: {{image: 'box:1'}}
  app: {{image: 'box:1', dns: {GATEWAY}, dns_search: corp.test}}
""")
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        def deny_all():
            with contextlib.suppress(OSError):
                while True:
                    query, client = server.recvfrom(512)
                    queries.append(query)
                    server.sendto(query[:2] + b"\x81\x83" + query[4:], client)

        server.bind((GATEWAY, 53))
        server.settimeout(30)
        threading.Thread(target=deny_all, daemon=True).start()
        cluster.cli("service exec s-app -- wget -qO- http://web/", "s-web-1")
        cluster["m1"].try_cli("service exec s-app -- wget -qO- http://wiki/")
    assert any(b"\x04wiki\x04corp\x04test" in query for query in queries), queries


def test_the_patroni_example_fails_over_and_loses_no_row(cluster, monkeypatch):
    # In place of the built image, the programs come from this machine's /usr.
    layer = registry.Layer().dirs("data", uid=70, gid=70)
    for name in "lib", "lib64":
        layer.add(name, type=tarfile.SYMTYPE, linkname=f"usr/{name}")
    path = f"PATH={max(glob.glob('/usr/lib/postgresql/*/bin'))}:/usr/bin:/bin"
    registry.push("library/patroni:1", layer, User="postgres", Env=[path, "PGPASSWORD=example"])
    compose = re.sub("build: .*", "image: 'patroni:1'", (EXAMPLES / "patroni.yaml").read_text())
    monkeypatch.setenv("PASSWORD", "example")
    cluster.apply(compose.replace("'data:/data'", "'data:/data', '/usr:/usr:ro'"))

    def sql(slot, host, statement, prints=""):
        return cluster.cli(f'service exec pg-db.{slot} -- psql -h {host} -Atc "{statement}"', prints, 180)

    sql(1, "primary", "select 'yes' from pg_stat_replication where sync_state = 'sync'", "yes")
    cluster.cli("service exec pg-db.1 -- patronictl -c /patroni.yml list", "Sync Standby", 60)
    sql(1, "primary", "create table rows as select 42 as n")
    sql(1, "replica", "select 'standby' from rows where pg_is_in_recovery()", "standby")
    slot = int(re.search(r"pg-db-(\d)", sql(1, "primary", "select pg_read_file('/etc/hostname')"))[1])
    tasks = cluster.json("service ps pg-db")["tasks"]
    cluster[next(task["node"] for task in tasks if task["slot"] == slot)].power_off()
    sql(slot % 3 + 1, "primary", "update rows set n = n + 1 returning n", "43")
