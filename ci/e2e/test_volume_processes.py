"""The processes beneath replicated volumes: upgrades, crashes, and devices that are stuck."""

import os
import shutil
import signal
import time
from pathlib import Path

import pytest

from harness import binary, log, until
from test_replicated_volumes import deploy, expect_starts, inside, is_ticking

# Exits at the first I/O error, and records the time of each commit.
WRITER = ["sh", "-ec", "/app & while sleep 0.05; do cat /proc/uptime >>/b/times; sync /b/times; done"]


def loop_devices(machine):
    lines = machine.inside(f"grep {machine.data}/worker/mounts/ /proc/mounts").splitlines()
    files = [Path("/sys/block", Path(line.split()[0]).name, "diskseq") for line in lines]
    return {file: file.read_text() for file in files}


def expect_released(devices):
    assert devices
    until("the loop devices are released", lambda: all(file.read_text() != old for file, old in devices.items()), 15)


def cut_off(cluster):
    """Returns a machine whose task is blocked on its volume, and frozen."""
    machine = deploy(cluster, command=WRITER, stop_grace_period="1s")
    machine.host.unplug()
    until("the task is frozen", lambda: not is_ticking(machine), 15)
    return machine


def test_an_upgrade_replaces_the_storage_process_beneath_a_mount(new_cluster, monkeypatch):
    original, installed = binary(), Path("seaworthy").resolve()
    shutil.copy(original, installed)
    monkeypatch.setenv("SEAWORTHY", str(installed))
    cluster = new_cluster()
    writer = deploy(cluster, command=WRITER, stop_grace_period="1s")
    devices = set(writer.pids("run-device"))
    os.rename(shutil.copy(original, "next"), installed)
    for machine in cluster:
        old = machine.pids("run-storage")
        machine.kill("worker", signal.SIGTERM)
        until("its storage process is replaced", lambda: machine.pids("run-storage") not in ([], old))
        time.sleep(3)
    expect_starts(writer, 1)
    assert set(writer.pids("run-device")) == devices
    times = [float(word) for word in inside(writer, "cat /b/times /proc/uptime").split()[::2]]
    log(f"longest pause: {max(end - start for start, end in zip(times, times[1:])):.2f} s")
    assert times[-1] - times[-2] < 5


def test_a_file_that_was_never_synced_survives_after_a_few_seconds(cluster):
    machine = deploy(cluster)
    inside(machine, "echo kept > /b/file")
    time.sleep(4)
    machine.kill("run-device")
    expect_starts(machine, 2)
    inside(machine, "cat /b/file", "kept")


def test_a_hung_device_or_a_failed_file_system_is_mounted_again(cluster):
    machine = deploy(cluster)
    expect_starts(machine, 1)
    inside(machine, "sync /a/starts /a")
    hung = set(machine.pids("run-device"))
    machine.kill("run-device", signal.SIGSTOP)
    until("the devices are killed", lambda: hung.isdisjoint(machine.pids("run-device")), 30)
    expect_starts(machine, 2)
    inside(machine, "sync /a/starts")
    mount = f"{machine.data}/worker/mounts/s-b.*"
    machine.inside(f"mount -o remount,abort {mount}")
    expect_starts(machine, 3)
    inside(machine, "echo > /b/file; sync /b/file")
    assert "with errors" not in machine.inside(f"dumpe2fs -h $(findmnt -no SOURCE {mount})")


def test_tasks_die_with_their_device_even_without_a_worker(cluster):
    machine = cut_off(cluster)
    devices = loop_devices(machine)
    machine.kill("worker", signal.SIGSTOP)
    machine.kill("run-device")
    expect_released(devices)
    assert not is_ticking(machine)
    machine.kill("worker", signal.SIGCONT)


@pytest.mark.parametrize("how", ["shutdown", "power loss"])
def test_a_stuck_device_does_not_keep_its_machine_alive(cluster, how):
    machine = cut_off(cluster)
    devices, began = loop_devices(machine), time.monotonic()
    if how == "shutdown":
        machine.quit()
        until("the machine has shut down", lambda: not machine.is_running(), 90)
    machine.power_off()
    log(f"{how}: {time.monotonic() - began:.1f} s")
    expect_released(devices)
