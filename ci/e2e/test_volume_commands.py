"""Replicated volumes as an operator sees them: the flag of `apply`, refusals, status and promotion."""

import json
import re
from pathlib import Path

from harness import Failure, registry, run, until


def write_file(**volumes):
    registry.push("library/box:latest", registry.Layer(), Cmd=["sleep", "999"], StopSignal="SIGKILL")
    app = {"image": "box", "restart": "always", "volumes": [f"{name}:/{name}" for name in volumes]}
    Path("compose.yaml").write_text(json.dumps({"name": "s", "services": {"app": app}, "volumes": volumes}))


def expect_status(cluster, **expected):
    def found():
        volumes = cluster.json("volume ls")["volumes"]
        return {volume["name"][2:]: volume.get("replication", {"status": "local"})["status"] for volume in volumes}

    until(f"the volumes are {expected}", lambda: found() == expected, 90, 1, ignore=[Failure])


def expect_refusal(machine, arguments, text):
    code, output = machine.try_cli(arguments)
    assert code != 0 and text in output, output


def test_too_few_machines_are_refused_before_any_change(new_cluster):
    (machine,) = new_cluster(1)
    write_file(a={})
    expect_refusal(machine, "apply --replicate-volumes", "needs three machines")
    expect_refusal(machine, "volume create a --replicated", "needs three machines")
    assert machine.json("service ls")["services"] == machine.json("volume ls")["volumes"] == []


def test_a_stack_keeps_its_choice_until_it_is_undone(cluster):
    write_file(a={})
    cluster.cli("apply --wait")
    cluster.cli("service exec s-app -- sh -c 'echo kept > /a/file'")
    cluster.cli("apply --replicate-volumes --dry-run", "volume s-a would be replicated")
    expect_status(cluster, a="local")
    cluster.cli("apply --replicate-volumes --wait", "volume s-a replicated")
    cluster.cli("apply", "s-app unchanged")
    write_file(a={}, b={"driver_opts": {"size": "64m"}}, c={"x-replicated": False})
    cluster.cli("apply --wait")
    expect_status(cluster, a="healthy", b="healthy", c="local")
    cluster.cli("service exec s-app -- sh -c 'cat /dev/urandom > /b/file; true'")
    cluster.cli("cluster health | cat", "volume resize s-b", 60)
    expect_refusal(cluster["m1"], "volume resize s-b 32m", "can only grow")
    cluster.cli("service exec s-app -- rm /b/file")
    cluster.cli("apply --replicate-volumes=false --wait")
    cluster.cli("apply", "s-app unchanged")
    expect_status(cluster, a="local", b="local", c="local")
    cluster.cli("service exec s-app -- cat /a/file", "kept")


def test_only_an_operator_continues_from_the_last_replica(cluster):
    write_file(a={})
    cluster.cli("apply --replicate-volumes --wait")
    cluster.cli("service exec s-app -- sh -c 'echo kept > /a/file; sync /a/file /a'")
    expect_status(cluster, a="healthy")
    survivor, *others = cluster
    expect_refusal(survivor, "volume promote s-a --lose-writes", "still exists")
    others[0].power_off()
    cluster.cli("cluster health | cat", "volume s-a has 2 of 3 current replicas: m1, m2 (down), m3", 60)
    others[1].power_off()
    for machine in others:
        run("rm", "-r", machine.data / "worker/storage")
        machine.power_on()
    expect_status(cluster, a="lost")
    expect_refusal(survivor, "volume promote s-a", "--lose-writes")
    cluster.cli("volume promote s-a --lose-writes")
    expect_status(cluster, a="healthy")
    cluster.cli("service exec s-app -- cat /a/file", "kept", 60)


def test_the_last_of_three_machines_recovers_without_a_backup(cluster):
    write_file(a={})
    cluster.cli("apply --replicate-volumes --wait")
    expect_status(cluster, a="healthy")
    cluster.cli("service exec s-app -- sh -c 'echo kept > /a/file; sync /a/file /a; sleep 2'")
    for machine in cluster:
        machine.power_off()
    survivor = cluster["m2"]
    (survivor.data / "manager").rename("old")
    survivor.cli(f"cluster recover old --config {survivor.data}/node.toml --yes --accept-loss")
    survivor.boot()
    survivor.cli("backup adopt --yes", seconds=60)
    for name in "m1", "m3":
        survivor.cli(f"node rm --force {name}")
    survivor.cli("volume promote s-a --lose-writes", seconds=60)
    survivor.cli("service exec s-app -- cat /a/file", "kept", 60)


def test_volumes_that_are_newer_than_the_backup_of_the_managers_are_recovered(cluster):
    m1 = cluster["m1"]
    write_file(a={})
    m1.cli("apply --wait")
    m1.cli("backup key > key.txt")
    m1.cli("backup create --storage backups")
    write_file(a={}, b={})
    m1.cli("apply --replicate-volumes --wait")
    m1.cli("service exec s-app -- sh -c 'echo converted > /a/file; echo new > /b/file; sync /a/file /a /b/file /b'")
    expect_status(cluster, a="healthy", b="healthy")
    for machine in cluster:
        machine.power_off()
        run("rm", "-r", machine.data / "manager")
    m1.cli(f"backup restore --config {m1.data}/node.toml --adopt-workers --recovery-key-file key.txt --storage backups")
    m1.boot()
    join = re.search(r"seaworthy (join .*)", m1.cli("cluster invite --role manager"))[1]
    for name in "m2", "m3":
        cluster[name].power_on(join)
    for machine in cluster:
        machine.wait_until_ready()

    # The managers still know the local copy of s-a, which the conversion has deleted.
    m1.cli("cluster health | cat", "is a copy of s-a", 40)
    m1.cli("volume ls | grep -c healthy", "2", 60)
    orphan = m1.cli("volume ls | grep -o 'recovered-[0-9]*'").strip()
    m1.cli(f"volume export {orphan} > a.tar")
    m1.cli("volume import s-a --replace < a.tar")
    m1.cli(f"volume rm {orphan}")
    m1.cli("apply --replicate-volumes --wait")
    m1.cli("service exec s-app -- cat /a/file /b/file", "converted\nnew", 60)
    expect_status(cluster, a="healthy", b="healthy")
