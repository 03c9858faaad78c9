"""Aliases with routing checks, and the resolver settings of containers."""

import contextlib
import socket
import threading

from harness import registry
from harness.network import GATEWAY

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
