"""Prerequisites of `init` and `join`, new addresses, lost disks, and a context for a laptop."""

import re
import socket
import ssl

import pytest

from harness import Failure, binary, expect, registry, shell, until
from harness.machines import Machine
from harness.network import SUBNET, Host

STACK = """
name: s
services:
  db:
    image: 'box:1'
    volumes: ['rows:/rows']
    deploy: {placement: {constraints: [node.hostname == m3]}}
volumes: {rows: }
"""
READ_ROW = "service exec s-db -- cat /rows/a"


def invitation(machine, flags=""):
    return re.search(r"seaworthy (join \S+ \S+)", machine.cli(f"cluster invite {flags}", seconds=30))[1]


def renumber(machine):
    machine.power_off()
    machine.number += 10
    machine.address = f"{SUBNET}.{machine.number}"


def store_row(cluster):
    registry.push("library/box:1", registry.Layer(), Cmd=["sleep", "9999"], StopSignal="SIGKILL")
    cluster.apply(STACK)
    cluster.cli("service exec s-db -- sh -c 'echo 42 > /rows/a'")


def expect_refusal(machine, arguments, reason):
    with pytest.raises(Failure, match=reason):
        machine.boot(arguments)
    machine.power_off()


def expect_address(machine):
    """The cluster advertises the address of a manager, and its certificate names it."""
    machine.cli("cluster members", f"{machine.address}:8101", seconds=90)
    machine.cli("broker ls", f"{machine.address}:9092", seconds=60)
    machine.cli(f"node inspect {machine.name}", f"{machine.address}:8201", seconds=60)
    tls = ssl.create_default_context(cadata=machine.cli("cluster ca"))

    def connects():
        for port in 8001, 2379, 9092:
            with socket.create_connection((machine.address, port), 20) as plain:
                tls.wrap_socket(plain, server_hostname=machine.address).close()
        return True

    until("the certificate has the new address", connects, 60, ignore=[OSError])


def test_a_join_without_prerequisites_names_them_all_and_changes_nothing(new_cluster):
    m1 = new_cluster(size=1)["m1"]
    host = Host("m2", 2)
    try:
        host.drop_to([m1.host], 8101)
        m1.host.drop_to([host], 8201)
        join = f"env PATH=/missing {binary()} {invitation(m1)} --name m2 --data-dir new"
        code, output = shell(f"{' '.join(host.wrapper)} {join}")
    finally:
        host.remove()
    for finding in "install crun", f"m1 at {m1.address}:8101", f"connect to {host.address}:8201:":
        assert code and finding in output, output
    expect("", "test ! -e new")
    assert "m2" not in m1.cli("node ls")


def test_a_machine_moves_while_quorum_depends_on_it(cluster):
    m1, m2, m3 = cluster
    store_row(cluster)
    m2.power_off()
    renumber(m3)
    m3.boot()
    expect_address(m3)
    m1.cli(READ_ROW, "42", seconds=90)
    m1.power_off()
    m2.boot()
    m2.cli("kv put a 1", seconds=60)


def test_all_machines_move_at_once(new_cluster):
    cluster = new_cluster(size=4)
    m1, m2, m3, m4 = cluster
    for machine in cluster:
        renumber(machine)
    expect_refusal(m4, "join", "--moved NAME=IP")
    moved = ",".join(f"{machine.name}={machine.address}" for machine in cluster)
    for machine in cluster:
        machine.boot(f"{machine.subcommand} --moved {moved}")
    for machine in m1, m2, m3:
        expect_address(machine)
    m1.cli("node inspect m4", f"{m4.address}:8201", seconds=60)


def test_neither_a_copy_nor_a_namesake_replaces_a_live_machine(new_cluster):
    cluster = new_cluster(size=1)
    m1, m2 = cluster["m1"], Machine(2)
    cluster.machines.append(m2)
    expect_refusal(m2, f"{invitation(m1)} --name m1", "has a node named m1")
    expect("", f"mkdir -p {m2.data} && cp {m1.data}/machine.json {m2.data}")
    expect_refusal(m2, "init", "a copy of its disk")
    m1.power_off()
    expect_refusal(m2, "init", "no longer has the address")


@pytest.mark.parametrize("has_new_address", [False, True])
def test_a_machine_without_its_disk_becomes_a_new_member(cluster, has_new_address):
    m1, _, m3 = cluster
    store_row(cluster)
    old_id = m1.json("node inspect m3")["id"]
    expect("", f"cp -r {m3.home}/.config .")
    m3.wipe()
    flags = ""
    if has_new_address:
        renumber(m3)
        expect_refusal(m3, invitation(m1), "replace it with --name m3")
        flags = " --name m3"
    expect_refusal(m3, invitation(m1, "--role worker") + flags, "a worker cannot replace it")
    m3.boot(invitation(m1) + flags)
    assert m1.json("node inspect m3")["id"] != old_id
    expect("was revoked", f"! {binary()} node ls", seconds=60)
    m1.cli("volume ls", "lost")
    assert m1.try_cli("service exec s-db -- true")[0], "the volume must not start empty"
    m1.cli("volume import s-rows --empty", "imported")
    m1.cli("service exec s-db -- true", seconds=60)
    m1.power_off()
    m3.cli("kv put a 1", seconds=60)


def test_an_exported_context_outlives_the_machine_that_created_it(cluster):
    m1, m2, _ = cluster
    m1.cli(f"context export ann | {binary()} context import prod", "saved")
    m1.power_off()
    expect("", f"{binary()} cluster members remove m1", seconds=60)
    expect("", f"{binary()} context set prod --endpoints https://{m2.address}:8001")
    expect("ann", f"{binary()} api-key ls", seconds=30)


def test_a_running_machine_follows_its_new_address(cluster):
    store_row(cluster)
    m3 = cluster["m3"]
    task = cluster.json("service ps s-db")["tasks"][0]["id"]
    old, m3.address = m3.address, f"{SUBNET}.13"
    m3.inside(f"ip address delete {old}/24 dev eth0 && ip address add {m3.address}/24 dev eth0"
              f" && ip route add default via {SUBNET}.254")

    expect_address(m3)
    cluster.cli(READ_ROW, "42", seconds=60)
    cluster.cli("cluster health", "everything is healthy", seconds=60)
    assert cluster.json("service ps s-db")["tasks"][0]["id"] == task
