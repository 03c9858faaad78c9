"""A new user's first cluster, with a stack that has a database and a certificate."""

import re
import signal
import subprocess

import pytest

from harness import expect, registry

COMPOSE = """
name: shop
services:
  front:
    image: nginx
    ports: ['8080:80']
    configs: [{source: site, target: /etc/nginx/conf.d/default.conf}]
    x-routes: [{host: shop.test, target: 80, certificate: tls}]
    deploy: {mode: global}
    depends_on: [app]
  app:
    image: nginx
    environment: {VERSION: '%d'}
    deploy: {replicas: 2}
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: example, PGPASSWORD: example}
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s}
    networks: [back]
    volumes: ['rows:/var/lib/postgresql/data', 'dumps:/dumps']
    x-backup: {command: pg_dump -h 127.0.0.1 -U postgres > /dumps/all.sql}
    deploy: {placement: {constraints: [node.hostname != m1, node.role == manager]}}
  report:
    image: postgres:17
    entrypoint: [sleep, '3600']
    storage_opt: {size: 32m}
    environment: {PGPASSWORD: example, PGHOST: db, PGUSER: postgres}
    networks: [back]
    deploy: {placement: {constraints: [node.hostname == m3]}}
networks: {back: }
volumes: {rows: , dumps: {driver_opts: {size: 32m}}}
configs: {site: {content: 'server { location / { proxy_pass http://app; } }'}}
secrets: {tls: {file: tls.pem}}
"""
SQL = "service exec shop-report -- psql -Atc"


def expect_front_page(machine):
    curl = f"curl -s -m 5 --cacert chain.pem --resolve shop.test:443:{machine.address}"
    expect("Welcome to nginx!", f"{curl} https://shop.test/", seconds=60)


@pytest.fixture
def shop(cluster):
    """The cluster with the stack, and one row in its database."""
    registry.push_nginx()
    registry.push_postgres()
    create = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=shop.test -keyout key.pem"
    expect("", f"{create} -out chain.pem && cat chain.pem key.pem > tls.pem")
    assert "shop-front: 3/3 running" in cluster.apply(COMPOSE % 1)
    for machine in cluster:
        expect_front_page(machine)
    cluster.cli(f"{SQL} 'create table rows as select 42'", "SELECT 1")
    return cluster


def test_containers_keep_to_their_networks_and_size_limits(shop):
    code, output = shop["m2"].try_cli("service exec shop-app -- nc db 5432")
    assert code and "bad address" in output
    for service, path in ("report", "/big"), ("db", "/dumps/big"):
        fill = f"dd if=/dev/zero of={path} bs=1M count=40; rm {path}"
        shop.cli(f"service exec shop-{service} -- sh -c '{fill}'", "No space left")


def test_an_update_fails_no_request(shop):
    loads = [subprocess.Popen(f"hey -z 5m -c 2 -q 20 http://{machine.address}:8080/".split(),
                              stdout=subprocess.PIPE, text=True) for machine in shop]
    try:
        assert "shop-app updated" in shop.apply(COMPOSE % 2)
    finally:
        for load in loads:
            load.send_signal(signal.SIGINT)
    output = "".join(load.communicate()[0] for load in loads)
    assert re.findall(r"\[(\d+)\]\s+\d+ responses", output) == ["200"] * 3, output
    assert "Error distribution" not in output


def test_the_database_moves_with_its_volumes(shop):
    old, new = ("m2", "m3") if " m2 " in shop.cli("volume inspect shop-rows") else ("m3", "m2")
    shop.cli(f"volume move shop-rows {new}", f"shop-dumps is on {new}")
    shop.cli(f"{SQL} 'table rows'", "42", seconds=60)
    expect("", f"! ls {shop[old].data}/worker/volumes | grep -e rows -e dumps", seconds=30)


def test_the_stack_survives_the_first_machine_and_is_restored_after_the_loss_of_all(shop):
    m1, m2, m3 = shop
    m1.power_off()
    expect_front_page(m2)
    expect_front_page(m3)
    m3.cli(f"{SQL} 'table rows'", "42", seconds=30)
    m2.cli("node ls | grep m1", "down", seconds=90)
    m2.cli("service ls | grep shop-app", "2/2", seconds=90)

    m2.cli("backup key > key.txt")
    m2.cli("backup create --storage backups", "in the backup: volume shop-rows")
    for machine in shop:
        machine.wipe()
    m1.boot("init")
    m1.power_off()
    expect("", f"rm -r {m1.data}/manager {m1.data}/worker")
    restore = f"backup restore --config {m1.data}/node.toml --adopt-workers --recovery-key-file key.txt"
    m1.cli(f"{restore} --storage backups", "restore-volumes")
    shop.create()
    code, _ = m3.try_cli(f"{SQL} 'select 1'")
    assert code, "the database must not start with an empty volume"
    for volume in m1.cli("volume ls | awk '/report.*lost/ {print $1}'").split():
        m1.cli(f"volume import {volume} --empty", "imported")
    m1.cli("backup restore-volumes --storage backups", "shop-rows: restored")
    m3.cli(f"{SQL} 'table rows'", "42", seconds=120)
    m1.cli("volume export shop-dumps | tar -xO ./all.sql", "CREATE TABLE public.rows")
    expect_front_page(m1)
