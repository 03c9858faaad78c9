"""Volume snapshots: who is frozen, that they always thaw, and what a failed backup leaves."""

import contextlib
import json
import os
import subprocess
import time
from pathlib import Path

import pytest

from harness import expect, registry, restic, run, until

BACKUP = "backup create --storage backups --keep-last 1 --keep-daily 0s"
# Each writer counts in the volume `a` and then in `b`, so `a` is never more than one ahead.
APPEND = "while sleep 0.005; do echo >> ${SEAWORTHY_VOLUME_S_A:-/a}/$0; echo >> ${SEAWORTHY_VOLUME_S_B:-/b}/$0; done"
MMAP = """
import itertools, mmap, os, time
counters = []
for volume in 'AB':
    file = open(os.environ['SEAWORTHY_VOLUME_S_' + volume] + '/mmap', 'w+b', buffering=0)
    file.write(bytes(2 << 20))
    counters.append(memoryview(mmap.mmap(file.fileno(), 0)).cast('Q'))
for count in itertools.count():
    for counter in counters:
        counter[0] = count
    time.sleep(0.001)
"""
COMMAND = {"x-process": True, "command": ["/usr/bin/python3", "-c", MMAP]}
CONTAINER = {"image": "box", "command": ["sh", "-c", APPEND.replace("$", "$$"), "container"]}


@pytest.fixture
def mount(workdir):
    """Mounts for the duration of a test. List it before `new_cluster`."""
    with contextlib.ExitStack() as cleanup:
        def add(options, path):
            expect("", f"mkdir -p {path} && mount {options} {path}")
            cleanup.callback(run, "umount", "--lazy", path)

        yield add


def deploy(cluster, **services):
    """Only the first service asks for backups. Returns the only machine."""
    registry.push("library/box:latest", registry.Layer(), StopSignal="SIGKILL")
    services = {name: {**keys, "volumes": ["a:/a", "b:/b"], "x-backup": number == 0}
                for number, (name, keys) in enumerate(services.items())}
    cluster.apply(json.dumps({"name": "s", "services": services, "volumes": {"a": {}, "b": {}}}))
    cluster.cli("backup key > key.txt")
    return cluster["m1"]


def files(machine, volume):
    (path,) = machine.data.glob(f"worker/volumes/s-{volume}.*/_data")
    return path


def count(path):
    data = path.read_bytes()
    return int.from_bytes(data[:8], "little") if path.name == "mmap" else len(data)


def expect_progress(path, seconds=30):
    before = until(f"{path} is written", lambda: count(path), ignore=[FileNotFoundError])
    until(f"{path} is written again", lambda: count(path) > before, seconds)


def fill(machine, mib):
    expect("", f"head -c {mib}M /dev/urandom > {files(machine, 'a')}/filler")


@contextlib.contextmanager
def background(machine, arguments):
    with subprocess.Popen(["bash", "-c", f"exec env {machine.command} {arguments}"], stdin=subprocess.DEVNULL,
                          stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize("cgroups", ["host", "v2", "none"])
def test_all_writers_of_all_volumes_stop_at_one_point_in_time(mount, new_cluster, cgroups):
    if cgroups != "host":
        mount("-t tmpfs none", "/sys/fs/cgroup")
    if cgroups == "v2":
        mount("-t cgroup2 none", "/sys/fs/cgroup")
    # With cgroup v2, the runtime needs eBPF, which many test machines do not allow.
    services = {"mmap": COMMAND, "container": CONTAINER} if cgroups == "host" else {"mmap": COMMAND}
    machine = deploy(new_cluster(size=1), **services)
    fill(machine, 16)
    writers = [*services, *(f"exec-{name}" for name in services)]
    with contextlib.ExitStack() as sessions:
        for name in services:
            sessions.enter_context(background(machine, f"service exec s-{name} -- sh -c '{APPEND}' exec-{name}"))
        for _ in range(3):
            time.sleep(2)  # Timestamps of this age are trusted, and a mapped write may not change them.
            for writer in writers:
                expect_progress(files(machine, "b") / writer)
            machine.cli(BACKUP, "writers paused for")
            a, b = restic.unpack("s-a"), restic.unpack("s-b")
            for writer in writers:
                assert count(a / writer) - count(b / writer) in (0, 1), writer


def is_frozen(machine):
    (config,) = machine.data.glob("worker/tasks/*/bundle/config.json")
    group = json.loads(config.read_text())["linux"]["cgroupsPath"]
    states = Path(f"/sys/fs/cgroup/freezer{group}/freezer.state"), Path(f"/sys/fs/cgroup{group}/cgroup.freeze")
    return any(state.exists() and state.read_text() in ("FROZEN\n", "1\n") for state in states)


def prolong_the_pause(machine):
    expect("", f"cd {files(machine, 'a')} && seq 40000 | xargs touch")


@pytest.mark.parametrize("fault", ["kill", "hang", "kill with the guard"])
def test_tasks_thaw_without_their_worker(new_cluster, fault):
    machine = deploy(new_cluster(size=1), container=CONTAINER)
    prolong_the_pause(machine)
    with background(machine, f"volume export s-a --max-pause {'5s' if fault == 'hang' else '10m'}") as export:
        until("the task is frozen", lambda: is_frozen(machine), pause=0.005)
        guard = "$(pgrep -of 'thaw-[g]uard')"
        worker = int(machine.inside(f"worker=$(ps -o ppid= -p {guard}); kill -STOP $worker; echo $worker"))
        supervisor = int(machine.inside(f"ps -o ppid= -p {worker}"))
        assert is_frozen(machine)
        # The supervisor would start a new worker, which also thaws.
        machine.inside({"kill": f"kill -STOP {supervisor}; kill -KILL {worker}", "hang": "true",
                        "kill with the guard": f"kill -KILL -- -{guard} {worker}"}[fault])
        expect_progress(files(machine, "b") / "container")
        machine.inside(f"kill -CONT {supervisor} {worker}; true")
        assert export.communicate()[0] == b"" and export.returncode != 0


def test_neither_a_freeze_nor_a_stalled_upload_fails_a_health_check(new_cluster):
    check = {"test": "true", "interval": "100ms", "timeout": "1s", "retries": 1}
    machine = deploy(new_cluster(size=1), container={**CONTAINER, "healthcheck": check})
    prolong_the_pause(machine)
    (pid,) = machine.data.glob("worker/tasks/*/bundle/pid")
    first = pid.read_text()
    with background(machine, "volume export s-a --max-pause 5m") as export:
        until("the task is frozen", lambda: is_frozen(machine), pause=0.005)
        machine.cli("service exec s-container -- echo thawed", "thawed")
        assert export.stdout.read(1)
        expect_progress(files(machine, "b") / "container")
        time.sleep(2)
        assert b"writers paused for" in export.communicate()[1]
    assert pid.read_text() == first


def expect_failure(machine, *texts, flags=""):
    """The backup fails, and the last good copy of the volume `a` stays."""
    code, output = machine.try_cli(f"{BACKUP} {flags}")
    assert code != 0 and all(text in output for text in texts), output
    assert not (restic.unpack("s-a") / "filler").exists()
    expect_progress(files(machine, "b") / "container")


def test_a_failed_backup_displaces_no_good_one(mount, new_cluster):
    mount("-t tmpfs -o size=20m none", "backups")
    machine = deploy(new_cluster(size=1), container=CONTAINER)
    machine.cli(BACKUP)

    fill(machine, 4)
    expect_failure(machine, "raise --max-pause", "dump", flags="--max-pause 1ms")

    # No other process than a task may write to a volume.
    with subprocess.Popen(["sh", "-c", f"while :; do echo 1<> {files(machine, 'a')}/filler; done"]) as stranger:
        try:
            expect_failure(machine, "outside the volume's tasks", "dump")
        finally:
            stranger.kill()

    fill(machine, 40)
    expect_failure(machine, "No space left")


def test_a_backup_needs_no_room_for_a_copy_but_an_export_does(new_cluster):
    machine = deploy(new_cluster(size=1, disk_bytes=1 << 30), container=CONTAINER)
    fill(machine, 40)
    disk = os.statvfs(machine.data)
    run("fallocate", "-l", str(disk.f_bavail * disk.f_frsize - (400 << 20)), machine.data / "ballast")

    machine.cli(BACKUP, "writers paused for")
    assert (restic.unpack("s-a") / "filler").read_bytes() == (files(machine, "a") / "filler").read_bytes()

    assert "no space for a staging copy" in machine.try_cli("volume export s-a > /dev/null")[1]
    machine.cli("service scale s-container 0 --wait")
    machine.cli("volume export s-a | tar -xO ./filler | wc -c", str(40 << 20), seconds=30)


def test_a_freeze_fails_no_health_check_on_another_machine(cluster):
    registry.push("library/box:latest", registry.Layer(), StopSignal="SIGKILL")

    def on(name, **keys):
        return {"image": "box", "deploy": {"placement": {"constraints": [f"node.hostname == {name}"]}}, **keys}

    check = {"test": "wget -qO- http://db/hosts", "interval": "100ms", "timeout": "1s", "retries": 1, "start_period": "1m"}
    services = {"db": on("m1", command="httpd -f -h /etc", expose=[80], volumes=["a:/a"]),
                "app": on("m2", command="sleep 999", healthcheck=check)}
    cluster.apply(json.dumps({"name": "s", "services": services, "volumes": {"a": {}}}))
    prolong_the_pause(cluster["m1"])
    cluster.cli("volume export s-a --max-pause 5m | wc -c", "writers paused for")
    time.sleep(7)
    assert "task.restarted" not in json.dumps(cluster.json("events --service s-app"))


def test_a_dump_needs_no_pause_and_live_data_does_not_pass_for_one(new_cluster):
    cluster = new_cluster(size=1)
    machine = deploy(cluster, container=CONTAINER)
    stack = json.loads(Path("compose.yaml").read_text())
    stack["volumes"]["dump"] = {}
    service = stack["services"]["container"]
    service["volumes"].append("dump:/dump")
    fill(machine, 40)
    for paths, is_paused in (["/dump"], False), (["/dump", "/a"], True):
        service["x-backup"] = {"command": "cp /a/filler /dump; date > /dump/date", "paths": paths}
        cluster.apply(json.dumps(stack))
        assert ("writers paused for" in machine.cli(BACKUP)) == is_paused
        machine.cli("backup verify --storage backups")


def test_abandoned_exports_block_no_backup(new_cluster):
    machine = deploy(new_cluster(size=1), container=CONTAINER)
    fill(machine, 8)
    for _ in range(33):
        machine.try_cli("volume export s-a | head -c 1")
    machine.cli(BACKUP)


def test_reflinks_need_no_space_for_a_copy(new_cluster):
    cluster = new_cluster(size=1)
    image, volumes = Path("xfs").resolve(), cluster["m1"].data / "worker/volumes"
    cluster["m1"].inside(f"truncate -s 1G {image} && mkfs.xfs -q {image} && mkdir -p {volumes}"
                         f" && mount -o loop {image} {volumes}")
    machine = deploy(cluster, container=CONTAINER)
    checksum = machine.inside(f"cd {volumes}/s-a.*/_data && head -c 80000001 /dev/urandom | tee filler | cksum")
    machine.inside(f"cd {volumes} && sync -f . && fallocate -l $(($(df -m --output=avail . | tail -1) - 440))M .ballast")
    machine.cli("volume export s-a | tar -xO ./filler | cksum", checksum)

    machine.inside(f"touch {volumes}/s-a.*/_data/filler")
    machine.cli(BACKUP)
    assert expect("", f"cksum < {restic.unpack('s-a')}/filler") == checksum
