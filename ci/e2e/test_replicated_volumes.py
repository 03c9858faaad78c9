"""Replicated volumes on a real kernel: mounts, fencing, handovers, conversion and backups."""

import json
import signal
import time
from pathlib import Path

import pytest

from harness import Failure, expect, log, registry, restic, until

REPLICATE = "--replicate-volumes"
# The ticks go outside the volumes, so only a freeze stops them. `stopped` is never synced.
APP = """#!/bin/sh
trap 'echo >> /a/stopped; exit' TERM
echo >> /a/starts; sync /a/starts /a
while sleep 0.2; do echo tick; done
"""


def deploy(cluster, flags=REPLICATE, volume=None, **keys):
    layer = registry.Layer().add("app", APP).dirs("a", uid=70, gid=70, mode=0o750).add("a/seed", "image\n")
    registry.push("library/box:latest", layer, Cmd=["/app"], User="70:70")
    app = {"image": "box", "restart": "always", "volumes": ["a:/a", "b:/b"], **keys}
    volumes = {name: volume or {} for name in "ab"}
    Path("compose.yaml").write_text(json.dumps({"name": "s", "services": {"app": app}, "volumes": volumes}))
    cluster.cli(f"apply --wait {flags}")
    return writer(cluster)


def writer(cluster, other_than=None):
    """The machine on which the task runs."""
    observer = next(machine for machine in cluster.running() if machine is not other_than)

    def running():
        tasks = observer.json("service ps s-app")["tasks"]
        machines = [cluster[task["node"]] for task in tasks if task["state"] == "running"]
        return [machine for machine in machines if machine is not other_than]

    return until("the task runs", running, ignore=[Failure])[0]


def inside(machine, script, prints="", seconds=0):
    return machine.cli(f"service exec s-app -- sh -ec '{script}'", prints, seconds)


def expect_starts(machine, count):
    inside(machine, "echo starts=$(wc -l < /a/starts).", f"starts={count}.", 30)


def is_ticking(machine):
    def size():
        return sum(path.stat().st_size for path in machine.data.glob("worker/tasks/*/stdout.log"))

    before = size()
    time.sleep(1.5)
    return size() > before


def test_a_container_sees_what_it_would_under_docker(cluster):
    registry.push("library/other:latest", registry.Layer().dirs("anonymous"), Cmd=["sleep", "999"],
                  StopSignal="SIGKILL", Volumes={"/anonymous": {}})
    machine = deploy(cluster)
    assert inside(machine, "cat /a/seed; stat -c %u:%a /a; stat -c %u /b; ls -A /b") == "image\n70:750\n70"
    Path("site").mkdir()
    Path("site/page").write_text("project\n")
    machine = deploy(cluster, image="other", volumes=["./site:/site"])
    inside(machine, "cat /site/page", "project")
    assert inside(machine, 'grep -cE "^/dev/loop[0-9]+ /(site|anonymous) " /proc/mounts') == "2"


def test_only_the_death_of_a_device_interrupts_a_mount(cluster):
    policy = {"restart_policy": {"max_attempts": 1, "delay": "60s"}}
    machine = deploy(cluster, deploy=policy)
    devices = set(machine.pids("run-device"))
    assert len(devices) == 2
    for process in "worker", "run-storage":
        machine.kill(process)
        inside(machine, f"echo > /b/{process}; sync /b/{process} /b", seconds=30)
    expect_starts(machine, 1)
    deploy(cluster, deploy=policy, environment={"VERSION": "2"})
    expect_starts(machine, 2)
    assert set(machine.pids("run-device")) == devices
    for starts in 3, 4:
        machine.kill("run-device")
        expect_starts(machine, starts)
    assert inside(machine, "ls /b").split() == ["run-storage", "worker"]


@pytest.mark.parametrize("how", ["drain", "power loss"])
def test_the_task_follows_its_volumes(cluster, how):
    old = deploy(cluster)
    inside(old, "echo kept > /b/file; sync /b/file /b")
    began = time.monotonic()
    if how == "drain":
        assert "cannot move" not in cluster.cli(f"node drain {old.name}")
    else:
        old.power_off()
    new = writer(cluster, other_than=old)
    log(f"{how}: running again after {time.monotonic() - began:.1f} s")
    inside(new, "cat /b/file", "kept", 10)
    if how == "drain":
        inside(new, "cat /a/stopped")
    else:
        old.boot()
    until("the old writer has no device", lambda: not old.pids("run-device"))
    expect_starts(new, 2)


def test_a_writer_that_is_cut_off_stops_before_its_successor_starts(cluster):
    old = deploy(cluster)
    old.host.unplug()
    new = writer(cluster, other_than=old)
    assert not is_ticking(old)
    old.host.heal()
    until("the old writer has no device", lambda: not old.pids("run-device"))
    assert not is_ticking(old)
    expect_starts(new, 2)


def test_a_task_without_a_quorum_waits_and_goes_on(cluster):
    machine = deploy(cluster, healthcheck={"test": "true", "interval": "2s", "timeout": "2s", "retries": 2})
    others = [other for other in cluster if other is not machine]
    for other in others:
        other.host.unplug()
    until("the task is frozen", lambda: not is_ticking(machine), 15)
    machine.kill("worker")
    assert not any(is_ticking(machine) for _ in range(8))
    others[0].host.heal()
    until("the task is thawed", lambda: is_ticking(machine), 30)
    others[1].host.heal()
    expect_starts(machine, 1)


def test_a_task_that_is_blocked_on_its_volume_can_be_stopped(cluster):
    writing = "while :; do echo >> /a/count; sync /a/count; done"
    machine = deploy(cluster, command=["sh", "-c", writing], stop_grace_period="1s")
    for other in cluster:
        if other is not machine:
            other.kill("run-storage", signal.SIGSTOP)
    cluster.cli("service ps s-app --output json", "quorum", 30)
    cluster.cli("service scale s-app=0")
    cluster.cli("events", "task.stopped", 20)


def test_a_volume_is_converted_and_back(cluster):
    machine = deploy(cluster, flags="")
    inside(machine, "cd /b; head -c 3000000 /dev/urandom > file; ln file hard; ln -s file soft; truncate -s 9M holes")
    listing = "cd /b; md5sum *; stat -c %N:%u:%a:%h . *"
    before = inside(machine, listing)
    machine = deploy(cluster)
    assert inside(machine, listing) == before
    assert len(machine.pids("run-device")) == 2
    until("the originals are deleted", lambda: not list(machine.data.glob("worker/volumes/s-*")))
    machine = deploy(cluster, flags="", volume={"x-replicated": False})
    assert inside(machine, listing) == before
    until("the replicas are deleted", lambda: not list(Path().glob("m*/data/**/volume/image")), ignore=[OSError])


def test_a_backup_pauses_nobody_and_is_restored_into_replicas(cluster):
    counting = "while sleep 0.05; do for v in a b; do echo >> /$$v/count; sync /$$v/count; done; done"
    machine = deploy(cluster, command=["sh", "-c", counting], stop_grace_period="1s", **{"x-backup": True})
    inside(machine, "echo unsynced > /b/file")
    cluster.cli("backup key > key.txt")
    assert "paused" not in cluster.cli("backup create --storage backups")
    a, b = restic.unpack("s-a"), restic.unpack("s-b")
    assert (a / "count").stat().st_size - (b / "count").stat().st_size in (0, 1)
    inside(machine, "rm /b/file")
    cluster.cli("backup restore-volumes --storage backups --volume s-b --replace", "s-b: restored")
    inside(machine, 'grep "^/dev/loop.* /b " /proc/mounts; cat /b/file', "unsynced", 60)
    cluster.cli("service scale s-app=0")
    until("the volumes are unmounted", lambda: not any(other.pids("run-device") for other in cluster))
    cluster.cli("volume export s-b | tar -xO ./file", "unsynced")


def test_an_external_volume_is_replicated_unless_others_use_it(cluster):
    for name in "ab":
        cluster.cli(f"volume create {name}")
    other = {"image": "box", "volumes": ["b:/b"], "scale": 0}
    registry.push("library/box:latest", registry.Layer(), Cmd=["true"])
    cluster.apply(json.dumps({"name": "t", "services": {"other": other}, "volumes": {"b": {"external": True}}}))
    machine = deploy(cluster, volume={"external": True})
    assert inside(machine, 'grep -E "^/dev/loop[0-9]+ /[ab] " /proc/mounts | cut -d" " -f2') == "/a"
