"""Replicated volumes after the unlikely: a corrupt file system, and a disk restored from a snapshot."""

import os
import re
import time
from pathlib import Path

import pytest

from harness import run, until
from harness.machines import power_off
from test_replicated_volumes import inside, writer
from test_volume_commands import expect_refusal, expect_status, write_file


def deploy(cluster):
    write_file(a={})
    cluster.cli("apply --replicate-volumes --wait")
    expect_status(cluster, a="healthy")
    return writer(cluster)


def corrupt_directory(cluster):
    """Overwrites the block of /a/sub above the replicas, as a bug of the kernel would."""
    machine = deploy(cluster)
    inside(machine, "mkdir /a/sub; echo orphan > /a/sub/file; echo kept > /a/other; sync -f /a")
    machine.kill("run-device")  # The next mount replays the journal.
    until("the mount is gone", lambda: machine.try_cli("service exec s-app -- true")[0] != 0, 10, 0)
    inside(machine, "cat /a/other", "kept", 60)

    machine.inside(f"""set -e; loop=$(findmnt -no SOURCE {machine.data}/worker/mounts/s-a.*)
        block=$(debugfs -R 'bmap /_data/sub 0' $loop 2>/dev/null); [ "$block" -gt 0 ]
        image=$(cat /sys/block/${{loop##*/}}/loop/backing_file); [ "${{image#{machine.data}/}}" != "$image" ]
        dd if=/dev/urandom of=$image bs=4096 seek=$block count=1 conv=fsync,notrunc""")
    machine.kill("run-device")

    def is_reported():
        machine.try_cli("service exec s-app -- ls /a/sub")
        return cluster.json("volume inspect s-a")["replication"]["status"] == "corrupt"

    until("the volume is corrupt", is_reported, 60, 1)
    return machine


@pytest.mark.parametrize("saved_as", ["copy", "restore point"])
def test_fsck_repairs_a_corrupt_file_system(cluster, saved_as):
    machine = corrupt_directory(cluster)
    expect_refusal(machine, "cluster health", "seaworthy volume fsck s-a")
    expect_refusal(machine, "volume fsck s-a", "--copy s-a.img")

    if saved_as == "copy":
        output = cluster.cli("volume fsck s-a --copy s-a.img")
        assert run("debugfs", "-R", "cat /_data/other", "s-a.img") == "kept\n"
    else:
        Path("backups").mkdir()
        cluster.cli("backup key > key.txt")
        cluster.cli(f"backup schedule set --storage {Path('backups').resolve()}")
        output = cluster.cli("volume fsck s-a", "stack restore s --point")

    assert "FILE SYSTEM WAS MODIFIED" in output and "lost+found." in output, output
    expect_status(cluster, a="healthy")
    inside(machine, "ls /a/sub; cat /a/other /a/lost+found.*/*", "kept\norphan", 60)
    cluster.cli("volume export s-a | tar -xO ./other", "kept")
    assert not machine.pids("run-check") and ".check" not in machine.inside("cat /proc/mounts")


def restore_disk(machine, snapshot):
    machine.disk.unmount()
    until("the disk is released", lambda: not machine.disk.has_loop_device())
    os.rename(snapshot, machine.disk.image)
    machine.disk.mount()


def take_snapshot(cluster, machine):
    machine.power_off()
    run("cp", "--sparse=always", machine.disk.image, "snapshot")
    machine.boot()
    expect_status(cluster, a="healthy")
    return "snapshot"


def join_again(machine, other):
    """The manager of `machine` has given up its log."""
    other.cli("cluster health | cat", "quorum OK (2/3)", 60)
    other.cli("cluster health | cat", "seaworthy cluster invite", 60)
    join = re.search(r"seaworthy (join .*)", other.cli("cluster invite"))[1]
    machine.power_off()
    machine.boot(join)
    other.cli("cluster health | cat", "quorum OK (3/3)", 60)


def test_a_restored_disk_loses_nothing_while_the_others_run(new_cluster):
    cluster = new_cluster(disk_bytes=2 << 30)
    good = deploy(cluster)
    restored = next(machine for machine in cluster if machine is not good)
    snapshot = take_snapshot(cluster, restored)
    inside(good, "echo new > /a/file; sync /a/file /a")
    good.cli("kv put color new")

    restored.power_off()
    restore_disk(restored, snapshot)
    restored.boot()
    # Only a leader that has seen its later entries can tell that it has lost them.
    time.sleep(5)
    if "must not vote" in restored.log():
        join_again(restored, good)
    expect_status(cluster, a="healthy")
    good.cli("cluster health", "quorum OK (3/3)", 60)

    good.power_off()
    inside(restored, "cat /a/file", "new", 90)
    restored.cli("kv get color", "new", 30)


def test_writes_that_a_restored_disk_has_lost_are_kept_and_reported(new_cluster):
    cluster = new_cluster(disk_bytes=2 << 30)
    good = deploy(cluster)
    restored, lagging = [machine for machine in cluster if machine is not good]
    inside(good, "echo old > /a/file; sync /a/file /a")
    snapshot = take_snapshot(cluster, restored)

    lagging.power_off()
    inside(good, "echo new > /a/file; sync /a/file /a", seconds=60)
    good.cli("kv put color new", seconds=30)
    power_off(good, restored)
    restore_disk(restored, snapshot)
    for machine in restored, lagging:
        machine.power_on()
    inside(restored, "cat /a/file", "old", 120)
    good.boot()
    join_again(good, restored)

    def findings():
        code, health = restored.try_cli("cluster health")
        found = re.search(r"volume s-a has lost writes.* volume (recovered-\d+) on", health), re.search(r"only in (\S+):", health)
        return code != 0 and all(found) and [match[1] for match in found]

    kept, log = until("health names the lost writes", findings, 120, 1)
    restored.cli(f"volume export {kept} > kept.tar", seconds=60)
    restored.cli("volume import s-a --replace < kept.tar", seconds=60)
    inside(restored, "cat /a/file", "new", 60)

    restored.cli(f"volume rm {kept}")
    run("rm", "-r", log)
    assert "lost writes" not in restored.cli("cluster health", "quorum OK (3/3)", 60)
    until("only one replica is left", lambda: len(list(good.data.glob("worker/storage/**/image"))) == 1, 60)


def test_idle_volumes_sync_no_disk(new_cluster):
    cluster = new_cluster(disk_bytes=2 << 30)
    deploy(cluster)

    def log_versions():
        return [path.stat().st_mtime_ns for machine in cluster for path in machine.data.glob("worker/storage/groups/log/*")]

    def is_quiet():
        before = log_versions()
        time.sleep(6)  # Longer than a lease.
        return log_versions() == before

    until("the logs of the volume stay unchanged", is_quiet, 60)
    assert not any("Frozen" in machine.log() for machine in cluster)
