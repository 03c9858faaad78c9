"""Unconfigured Kafka and etcd clients in containers, through `x-builtin`."""

import json
from pathlib import Path

import pytest

from harness import registry

COMPOSE = """
name: %s
services:
  app:
    image: clients
    environment: {ETCDCTL_ENDPOINTS: 'etcd:2379'}
    command: [etcdctl, watch, --prefix, watched/, --rev, '1']
    depends_on: {kafka: {condition: service_healthy}, etcd: {condition: service_started}}
    deploy: {placement: {constraints: [node.hostname == m1]}}
  kafka: {image: apache/kafka, x-builtin: kafka, ports: ['9092:9092']}
  etcd: {image: quay.io/coreos/etcd, x-builtin: etcd}
networks: {default: {internal: true}}
"""
PRODUCE = "echo %s | timeout 30 kcat -b kafka:9092 -P -t orders"
CONSUME = "timeout 40 kcat -b kafka:9092 -q -e -X auto.offset.reset=earliest -G billing orders"


@pytest.fixture
def shell_in(cluster):
    """Runs a command in the application of the stack `red` or `blue`."""
    layer = registry.Layer().copy("/usr/bin/etcdctl", "/usr/bin/kcat")
    registry.push("library/clients:latest", layer, Env=["PATH=/usr/bin:/bin"])
    for stack in "red", "blue":
        cluster.apply(COMPOSE % stack)
    return lambda stack, line, *expected: cluster.cli(f"service exec {stack}-app -- sh -c '{line}'", *expected)


def test_stacks_with_the_same_names_share_nothing(cluster, shell_in):
    for stack in "red", "blue":
        shell_in(stack, f"etcdctl put color {stack} && {PRODUCE % stack}")
    for stack in "red", "blue":
        assert shell_in(stack, 'etcdctl get --prefix ""').split() == ["color", stack]
        assert shell_in(stack, CONSUME).split() == [stack]
        assert shell_in(stack, CONSUME).split() == [], "the group has committed its offset"
        shell_in(stack, "kcat -b kafka:29092 -L", " 1 topics:")
        shell_in(stack, "etcdctl lock mutex echo locked", "locked")
    shell_in("red", "etcdctl member list", "http://1.red-etcd.seaworthy.internal:2379")
    version = "wget -qO- http://blue-etcd.seaworthy.internal:2379/version"
    shell_in("blue", version, "etcdserver")
    shell_in("red", f"! {version}", "bad address")

    lease = shell_in("red", "etcdctl lease grant 600").split()[1]
    for command in f"lease revoke {lease}", f"lease keep-alive --once {lease}", f"put a b --lease {lease}":
        shell_in("blue", f"! etcdctl {command}", "lease not found")
    for stack in "red", "blue":
        # {"ID":7,"TTL":600}: etcdctl cannot choose an id.
        grant = "echo eyJJRCI6NywiVFRMIjo2MDB9 | base64 -d"
        shell_in(stack, f'wget -qO- --post-data "$({grant})" http://etcd:2379/v3/lease/grant', '"ID":"7"')
        shell_in(stack, "etcdctl put leased yes --lease 7")
    shell_in("blue", "etcdctl lease revoke 7")
    shell_in("red", "etcdctl lease list", "0000000000000007")
    (leased,) = json.loads(shell_in("red", "etcdctl get leased -w json"))["kvs"]
    assert leased["lease"] == 7

    revision = leased["mod_revision"]
    shell_in("blue", f"etcdctl compact {revision + 1}", "compacted revision")
    shell_in("blue", f"! etcdctl compact {revision + 1000}", "future revision")
    shell_in("red", f"etcdctl get leased --rev {revision}", "yes")
    shell_in("blue", 'etcdctl del --prefix ""')
    cluster.cli("kv get _stack/red/etcd/color", "red")
    cluster.cli("topic ls", "_stack.red.kafka.orders")

    Path("compose.yaml").write_text((COMPOSE % "red").replace(", x-builtin: etcd", "").replace(
        "quay.io/coreos/etcd", "etcd"))
    assert "`x-builtin: etcd` would" in cluster["m1"].try_cli("apply --dry-run")[1]


def test_clients_outlive_machines_and_the_ca(cluster, shell_in):
    def write(value):
        shell_in("red", f"etcdctl put watched/key {value}", "OK", 60)
        shell_in("red", PRODUCE % value, "", 60)
        cluster.cli("service logs red-app", value, 30)

    # These have no keepalive, so only the proxy can tell them that their manager is gone.
    shell_in("red", "for n in 1 2 3 4 5 6; do setsid etcdctl watch watched/key >/tmp/watch$n 2>&1 & done; sleep 3")
    write("before")
    cluster.cli("cluster rotate-keys")
    write("rotated")
    cluster["m2"].power_off()
    write("without-m2")
    shell_in("red", "grep -l without-m2 /tmp/watch* | wc -l", "6", 30)
    assert set(shell_in("red", CONSUME, "without-m2", 60).split()) == {"before", "rotated", "without-m2"}


def test_a_cluster_of_containers_becomes_one_service_and_rolls_back(new_cluster):
    cluster = new_cluster(size=1)
    registry.push("library/member:1", registry.Layer().copy("/usr/bin/etcdctl"), StopSignal="SIGKILL",
                  Env=["PATH=/usr/bin:/bin"], Cmd=["sleep", "1d"])
    compose = """
name: s
services:
  app: {image: 'member:1', depends_on: [etcd1, etcd2]}
  etcd1: &member
    image: member:1
    environment: {ETCD_INITIAL_CLUSTER: 'a=http://etcd1:2380,b=http://etcd2:2380'}
    x-builtin: %s
  etcd2: *member
"""
    cluster.apply(compose % "false")
    cluster.apply(compose % "etcd")
    cluster.cli("service exec s-app -- etcdctl --endpoints etcd1:2379 put color red")
    get = "service exec s-app -- etcdctl --endpoints etcd2:2379 get color"
    cluster.cli(get, "red")

    cluster.cli("service rollback s-etcd1 --wait")
    cluster.cli("service exec s-etcd1 -- true")
    cluster.cli("service rollback s-etcd1 --wait")
    cluster.cli(get, "red", 20)
    assert "data of s-etcd1 kept" in cluster.cli("stack rm s")
