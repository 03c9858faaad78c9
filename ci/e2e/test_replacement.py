"""The tasks of a machine that is gone are replaced early, and only those."""

import re
import time

from harness import expect, registry, shell, until

STACK = "name: s\nservices: {app: {image: site, ports: ['8080:80'], x-failover: {%s}}}"


def deploy(cluster, failover=""):
    """Returns the machine of the only task, and the others."""
    layer = registry.Layer().add("www/index.html", "hello")
    registry.push("library/site:latest", layer, Cmd=["sh", "-c", "trap exit TERM; httpd -f -h /www & wait"])
    cluster.apply(STACK % failover)
    home = cluster[cluster.json("service ps s-app")["tasks"][0]["node"]]
    return home, [machine for machine in cluster if machine is not home]


def downtime(machine):
    began = time.monotonic()
    until("a response", lambda: "hello" in shell(f"curl -s -m 0.5 {machine.address}:8080")[1])
    seconds = time.monotonic() - began
    print(f"downtime: {seconds:.1f} s")
    return seconds


def test_a_task_that_dies_with_the_leader_is_replaced_before_its_worker_is_down(cluster):
    home, (other, _) = deploy(cluster)
    if cluster.leader() is not home:
        cluster.cli(f"cluster transfer {home.name}")
    home.power_off()
    assert downtime(other) < 15
    other.cli("node ls", "unreachable")
    other.cli("service explain s-app", f"{home.name} is unreachable")


def test_a_cut_link_or_a_stopped_process_replaces_nothing(cluster):
    home, others = deploy(cluster)
    leader = cluster.leader()
    home.host.drop_from([others[0] if leader is home else leader])
    time.sleep(8)
    home.host.heal()
    pids = " ".join(map(str, home.host.pids()))
    shell(f"kill -STOP {pids}; sleep 8; kill -CONT {pids}")
    events = others[0].cli("events", "task.running", 30)
    assert "node.unreachable" not in events and "task.lost" not in events, events


def test_the_watchdog_ends_a_short_lease_before_the_replacement_starts(cluster):
    home, (other, _) = deploy(cluster, "lease: 10s")
    expect("hello", f"curl -sS -m 5 {other.address}:8080", 30)
    worker = re.search(r"pid=(\d+)", home.inside("ss -Hltnp sport = :8201"))[1]
    home.inside(f"pgrep -x httpd && kill -STOP {worker}")
    home.host.unplug()
    assert 8 < downtime(other) < 25
    assert "stopping a task" not in home.log(), "the worker was not frozen"
    home.inside(f"! pgrep -x -r R,S httpd && kill -CONT {worker}")
    home.host.heal()
    other.cli("events", "node.reachable", 30)
