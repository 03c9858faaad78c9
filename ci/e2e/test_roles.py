"""Machines are replaced, promoted, demoted and removed as a whole."""

import re

from harness import expect, registry, until
from harness.machines import Machine


def invitation(machine, flags=""):
    return re.search(r"seaworthy (join \S+ \S+)", machine.cli(f"cluster invite {flags}", seconds=60))[1]


def add_machine(cluster, join):
    machine = Machine(cluster.machines[-1].number + 1)
    cluster.machines.append(machine)
    machine.boot(join)
    return machine


def voters(machine):
    machine.cli("node ls", seconds=60)
    members = machine.json("cluster members")["members"]
    return sorted(member["name"] for member in members if member["role"] != "learner")


def test_all_original_machines_are_replaced(cluster):
    m1, m2, m3 = cluster
    m1.cli("kv put a kept")
    m1.cli("topic create orders")
    expect("", f"echo first | {m1.command} topic produce orders", seconds=30)

    m2.power_off()
    m1.cli("node ls | grep m2", "unreachable", seconds=30)
    expect("quorum would be lost", f"! {m1.command} node rm m3")
    m4 = add_machine(cluster, invitation(m1))
    m1.cli("node ls | grep m4", "eligible")
    m1.cli("node rm m2", "managers: m1, m3, m4")
    m2.boot()
    until("m2 learns of its removal", lambda: not m2.is_running(), 90)

    m5 = add_machine(cluster, invitation(m4))
    m1.cli(f"leave --data-dir {m1.data}", "has left the cluster")
    until("m1 stops", lambda: not m1.is_running())
    expect("was removed", f"! {m1.command} init --data-dir {m1.data}")

    m3.power_off()
    m4.cli("node rm m3 --force", seconds=60)
    until("two brokers are left", lambda: len(m4.json("broker ls")["brokers"]) == 2, 30)
    m4.cli("topic create meanwhile")
    m6 = add_machine(cluster, invitation(m4))
    # One each of both topics and of the committed offsets.
    replicas = lambda: [broker["replicas"] for broker in m4.json("broker ls")["brokers"]]
    until("all partitions have three replicas", lambda: replicas() == [3, 3, 3], 60)
    m4.cli("context ls", m6.address, seconds=30)
    for machine in m4, m5, m6:
        machine.power_off()
    for machine in m4, m5, m6:
        machine.boot()
    assert voters(m5) == ["m4", "m5", "m6"]
    m5.cli("kv get a", "kept")
    m6.cli("topic consume orders", "first", seconds=60)


def test_a_worker_is_promoted_only_on_request(cluster):
    m1, m2, _ = cluster
    m4 = add_machine(cluster, invitation(m1, "--role worker"))
    m2.cli("volume import files --empty --node m1")
    expect("has volumes", f"! {m2.command} node rm m1")
    m2.cli("node demote m1", "managers: m2, m3\n")
    until("m1 deletes its manager", lambda: not any((m1.data / "manager").iterdir()), 60)
    m1.power_off()
    m1.boot()
    assert "seaworthy.role" not in m2.cli("node inspect m1")

    m2.cli("node promote m4", "managers: m2, m3, m4")
    m4.cli("node inspect m4", "seaworthy.role=manager", seconds=30)
    assert not any((m1.data / "manager").iterdir())

    m4.cli("node promote m1 --detach")
    m1.power_off()
    m1.boot()
    until("m1 votes again", lambda: voters(m4) == ["m1", "m2", "m3", "m4"], 90)
    m1.cli("volume inspect files", "m1", seconds=30)


def test_a_machine_that_left_returns_with_its_volume(new_cluster):
    m1, m2 = cluster = new_cluster(size=2)
    registry.push("library/box:1", registry.Layer(), Cmd=["sleep", "9999"], StopSignal="SIGKILL")
    pinned = "image: 'box:1', deploy: {placement: {constraints: [node.hostname == m2]}}"
    cluster.apply("name: s\nservices: {web: {%s}}" % pinned)
    expect("s-web can run only on m2", f"! {m1.command} node rm m2")
    cluster.apply("name: t\nservices: {db: {%s, volumes: ['rows:/rows']}}\nvolumes: {rows: }" % pinned)
    m1.cli("service exec t-db -- sh -c 'echo 42 > /rows/a'")

    def rejoin():
        m2.power_off()
        m2.boot(invitation(m1))

    leave = f"leave --force --data-dir {m2.data}"
    m2.cli(leave, "Its volumes remain")
    rejoin()
    m1.cli("service exec t-db -- cat /rows/a", "42", seconds=60)

    m2.power_off()
    m1.cli("node rm m2 --force")
    rejoin()
    m1.cli("service exec t-db -- cat /rows/a", "42", seconds=60)

    m2.cli(f"{leave} --delete-volumes", "Its data is deleted")
    rejoin()
    m1.cli("service exec s-web -- true", seconds=60)
    m1.cli("service explain t-db", "which was removed")


def test_a_replacement_joins_at_the_address_of_a_dead_manager(cluster):
    m1, m2, _ = cluster
    m1.cli("topic create single --replicas 1 --partitions 3")
    m2.wipe()
    m2.boot(f"{invitation(m1)} --name new")
    expect("records of single would be lost", f"! {m1.command} node rm m2")
    m1.cli("node rm m2 --lose-records", "managers: m1, m3, new")
    expect("have lost all replicas", f"! {m1.command} cluster health", seconds=60)
    m1.cli("topic rm single")
    m1.power_off()
    m2.cli("kv put a 1", seconds=60)
