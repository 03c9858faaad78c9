"""Network volumes, against a real GlusterFS server: the only one that needs no kernel module."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from harness import registry, run, shell, until
from harness.network import SUBNET, Host, ip

GLUSTER = {"type": "glusterfs", "device": ":/files", "o": f"addr={SUBNET}.9,log-file=/dev/null"}
SERVER = f"""
for dir in /run /var/lib/glusterd /var/log/glusterfs; do mount -t tmpfs none $dir; done
glusterd
gluster --mode=script volume create files {SUBNET}.9:$PWD/brick force
gluster --mode=script volume start files
touch started; sleep infinity
"""
# `last` is written just before the exit, and never synced.
APP = """#!/bin/sh
trap 'head -c 3000000 /dev/zero > /data/last; exit' TERM
echo >> /data/starts
while sleep 0.2; do ls /data > /dev/null; done
"""


@pytest.fixture
def brick(workdir):
    """The directory in which the server `nas` keeps its files."""
    if not shutil.which("glusterd"):
        pytest.skip("needs glusterfs-server")
    host = Host("nas", 9)
    namespaces = "setpriv --pdeathsig=KILL unshare --pid --mount-proc --kill-child".split()
    with subprocess.Popen([*host.wrapper, *namespaces, "bash", "-ec", SERVER]) as server:
        try:
            until("GlusterFS runs", Path("started").exists, 120)
            yield Path("brick")
        finally:
            server.kill()
            host.remove()


def write_file(options):
    layer = registry.Layer().add("app", APP).dirs("data", uid=70, gid=70).add("data/seed", "image\n")
    registry.push("library/box:latest", layer, Cmd=["/app"], User="70:70")
    app = {"image": "box", "restart": "always", "volumes": ["data:/data"], "stop_grace_period": "3s"}
    stack = {"name": "s", "services": {"app": app}, "volumes": {"data": {"driver_opts": options}}}
    Path("compose.yaml").write_text(json.dumps(stack))


def running(cluster):
    return [task for task in cluster.json("service ps s-app")["tasks"] if task["state"] == "running"]


def wait_for_starts(brick, count):
    until(f"start {count}", lambda: (brick / "starts").stat().st_size == count, 90, ignore=[OSError])


def test_a_task_finds_its_files_on_any_machine(brick, cluster):
    write_file(GLUSTER)
    cluster.cli("apply --wait", "get a lease")
    wait_for_starts(brick, 1)
    assert (brick / "seed").read_text() == "image\n"
    first = cluster[running(cluster)[0]["node"]]
    cluster.cli(f"node drain {first.name}")
    wait_for_starts(brick, 2)
    assert (brick / "last").stat().st_size == 3_000_000
    first.inside("! pgrep -x glusterfs && ! grep fuse.glusterfs /proc/mounts")
    cluster[until("it runs", lambda: running(cluster))[0]["node"]].power_off()
    wait_for_starts(brick, 3)


def test_a_wrong_mount_stops_no_task_and_shows_no_password(brick, cluster):
    write_file(GLUSTER)
    cluster.cli("apply --wait")
    (task,) = running(cluster)
    write_file({"type": "cifs", "device": f"//{SUBNET}.9/none", "o": "user=a,password=hunter2"})
    shown = cluster.cli("apply --dry-run") + cluster.cli("apply")
    shown += cluster.cli("service explain s-app", "cannot mount volume s-data", 60)
    assert [now["id"] for now in running(cluster)] == [task["id"]]
    assert "hunter2" not in shown + json.dumps(cluster.json("service inspect s-app"))
    assert shell("grep -rlsa hunter2 m1 m2 m3")[1] == ""


def test_a_silent_server_blocks_only_its_own_tasks(brick, new_cluster):
    cluster = new_cluster(1)
    write_file(GLUSTER)
    cluster.cli("apply --wait")
    wait_for_starts(brick, 1)
    ip("link set nas down")
    cluster.cli("apply --name second")
    cluster.cli("service create other --image box --wait")
    cluster.cli("service explain second-app", "cannot mount volume second-data", 60)
    assert run("find", "m1/data/worker/tasks", "-name", "starts").count("starts") == 1, "only `other` writes locally"
    ip("link set nas up")
    until("the second stack starts", lambda: (brick / "starts").stat().st_size > 1, 120)


def test_a_network_volume_never_hides_a_local_one(new_cluster):
    (machine,) = new_cluster(1)
    write_file({})
    machine.cli("apply --wait")
    write_file(GLUSTER)
    code, output = machine.try_cli("apply")
    assert code != 0 and "would hide the files of volume s-data" in output, output
