"""Whatever a container or its image controls cannot harm the machine or other stacks.

These tests concern a single worker, so they use a cluster of one machine.
"""
import json
import os
import shlex
import subprocess
import time
from pathlib import Path
from signal import SIGKILL, SIGTERM

import pytest

from harness import expect, registry, run, until
from harness.machines import children

MIB = 1 << 20
# Holds a deleted file only by a mapping, where its own /proc is out of sight.
HOARD = """#include <fcntl.h>
#include <sys/mman.h>
#include <sys/statvfs.h>
#include <unistd.h>
int main() {
    int file = open("/hoard", O_CREAT | O_RDWR, 0600);
    unlink("/hoard");
    mmap(0, 4096, PROT_READ, MAP_SHARED, file, 0);
    for (long at = 0; !posix_fallocate(file, at, 1 << 20); at += 1 << 20) {
        struct statvfs disk;
        if (fstatvfs(file, &disk) || disk.f_bavail < disk.f_blocks / 30) break;
    }
    close(file);
    chroot("/tmp");
    pause();
}
"""


@pytest.fixture
def machine(new_cluster):
    return new_cluster(size=1, disk_bytes=1024 * MIB)["m1"]


def deploy(machine, layer=None, wait="--wait", **keys):
    """Runs the service `t-app`, with the volume `t-data`."""
    registry.push("library/box:1", layer or registry.Layer(), Cmd=["sleep", "9999"], StopSignal="SIGKILL")
    app = {"image": "box:1", "volumes": ["data:/data"], **keys}
    stack = {"name": "t", "services": {"app": app}, "volumes": {"data": {}}}
    Path("compose.yaml").write_text(json.dumps(stack, indent=1).replace("$", "$$"))
    machine.cli(f"apply {wait}")


def inside(machine, script):
    return machine.cli(f"service exec t-app -- sh -c {shlex.quote(script)}")


def conditions(machine):
    line = f"{machine.command} cluster health --output json"
    output = subprocess.run(line, shell=True, capture_output=True, text=True).stdout
    return {condition["kind"] for condition in json.loads(output)["conditions"]}


@pytest.mark.smoke
def test_container_keeps_to_its_user_masks_and_size_limit(machine):
    layer = registry.Layer().add("etc/group", "1000:x:0:\n")
    deploy(machine, layer, user="0:1000", storage_opt={"size": "16m"})
    assert inside(machine, "id -g") == "1000"
    assert inside(machine, "cat /proc/interrupts") == ""
    assert "nosuid,nodev,noexec" in inside(machine, "grep ' /proc ' /proc/mounts")
    assert "localhost" in inside(machine, "echo 10.0.0.1 added >> /etc/hosts && cat /etc/hosts")
    for file in "/big", "/etc/hosts", "/etc/hostname", "/etc/resolv.conf":
        assert "No space" in inside(machine, f"! dd if=/dev/zero bs=1M count=20 >> {file}")


@pytest.mark.smoke
def test_export_reports_mounts_and_removal_spares_them(machine):
    deploy(machine)
    machine.cli("service scale t-app 0 --wait")
    (volume,) = machine.data.glob("worker/volumes/t-data.*/_data")
    # On the volume's own file system, so that device numbers do not reveal the mounts.
    own = machine.data / "own"
    machine.inside(f"mkdir {own}; echo kept > {own}/file; mount --bind {own} {volume}")
    machine.cli("volume export t-data | tar -t", prints="./file")
    machine.inside(f"umount {volume}; cd {volume}; mkdir -p a/dir; touch a/file z;"
                   f"mount --bind {own} a/dir; mount --bind {own}/file a/file")
    code, output = machine.try_cli("volume export t-data > /dev/null")
    assert code != 0 and "a/dir" in output, output
    machine.cli("stack rm t")
    machine.cli("volume rm t-data", seconds=30)
    until("the other files are deleted", lambda: not (volume / "z").exists())
    assert (own / "file").read_text() == "kept\n"


def test_sparse_files_pass_through_gnu_tar(machine):
    deploy(machine)
    file = "data/" + "long" * 40
    inside(machine, f"truncate -s 512G {file}; echo middle >> {file}; truncate -s 1024G {file}")
    machine.cli("volume export t-data > first.tar")
    expect("", "mkdir data && tar -xf first.tar -C data && tar -cSf gnu.tar --format=posix -C data .")
    machine.cli("volume import copy < gnu.tar")
    machine.cli("volume export copy > second.tar")
    expect("", f"rm {file} && tar -xf second.tar -C data")
    assert os.path.getsize("first.tar") < MIB and os.path.getsize(file) == 1024 << 30
    with open(file, "rb") as restored:
        assert os.pread(restored.fileno(), 8, 512 << 30) == b"middle\n\0"


@pytest.mark.parametrize("attack", [
    "exec hoard",
    "cat /dev/zero >> /etc/hosts; sleep 9999",
    "cat /dev/zero > /big",
    "cd /tmp; n=0; while true > $n; do n=$((n + 1)); done; sleep 9999",
], ids=["mapped", "hosts", "exited", "inodes"])
def test_eviction_frees_the_disk(machine, attack):
    run("cc", "-static", "-o", "hoard", "-xc", "-", stdin=HOARD)
    layer = registry.Layer().add("bin/hoard", Path("hoard").read_bytes())
    deploy(machine, layer, wait="", restart="no", command=["sh", "-c", f"mkdir /data/once || exec sleep 9999; {attack}"])
    until("an eviction", lambda: "evicting the container" in machine.log(), 120)

    def is_free():
        disk = os.statvfs(machine.data)
        return disk.f_bavail > disk.f_blocks / 3 and disk.f_favail > disk.f_files / 3

    until("the disk is free again", is_free)
    machine.cli("kv put a b", seconds=60)


def test_port_of_a_task_cannot_be_published(machine):
    deploy(machine)
    ports = " ".join(f"--publish {port}:80" for port in range(20000, 20004))
    code, output = machine.try_cli(f"service create thief --image box:1 {ports}")
    assert code != 0 and "assigned it to task" in output, output
    machine.cli("service create mongo --image box:1 --publish 27017:80")


def test_crash_loop_of_a_task_lasts_until_it_is_fixed(machine):
    deploy(machine, wait="", restart="always", command=["sh", "-c", "sleep 2; exit 1"])
    until("a crash loop", lambda: "task_crash_loop" in conditions(machine))
    for _ in range(10):
        time.sleep(1)
        assert "task_crash_loop" in conditions(machine)
    deploy(machine)
    machine.cli("cluster health", seconds=10)


def test_crashes_of_nodes_are_remembered_and_graceful_restarts_are_not(machine):
    loops = {"manager_crash_loop", "worker_crash_loop"}

    def restart(signal):
        def starts():
            return [event["kind"] for event in machine.json("events")["events"]].count("node.restarted")

        before = starts()
        (init,) = children(machine.process.pid)
        for pid in run("pgrep", "--parent", str(children(init)[0])).split():
            os.kill(int(pid), signal)
        until("both are back", lambda: starts() > before, ignore=[AssertionError])

    deploy(machine, wait="", restart="no", command=["sh", "-c", "until [ -e /data/end ]; do sleep 0.1; done; exit 7"])
    machine.cli("service exec t-app -- true", seconds=30)
    for signal in SIGTERM, SIGTERM, SIGTERM, SIGKILL, SIGKILL:
        restart(signal)
    until("no crash loop", lambda: not loops & conditions(machine), 10)
    restart(SIGKILL)
    until("both crash loops", lambda: loops <= conditions(machine), 10)
    # The worker is no longer the parent of this container, and reads its exit code from a file.
    machine.try_cli("service exec t-app -- touch /data/end")
    machine.cli("service ps t-app --all --output json", '"code": 7', 30)
    machine.cli("stack rm t")
    machine.cli("cluster health", seconds=120)
