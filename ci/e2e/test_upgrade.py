"""Upgrades from the previous release. `ci/real/upgrade` sets UPGRADE_FROM to its binary."""

import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from harness import ROOT, Failure, binary, expect, registry, run, until
from harness.laptop import Writer
from harness.machines import Cluster

SHOP = """
name: shop
services:
  web: {image: idle, deploy: {replicas: 3}}
  db: {image: idle, volumes: ["data:/data"]}
volumes: {data: {}}
"""


def test_a_recorded_machine_registers_and_backups_continue(workdir, monkeypatch, request):
    def start(arguments, stop):
        process = subprocess.Popen([binary(), *arguments.split()], start_new_session=True)
        request.addfinalizer(lambda: (process.send_signal(stop), process.wait(60)))

    def cli(arguments, prints="", seconds=0):
        expect(prints, f"{binary()} {arguments}", seconds)

    run("tar", "-xzf", ROOT / "ci/releases/0.2.0-from-0.1/data.tar.gz")
    http, peer, kafka = (f"127.0.0.1:{port}" for port in range(24500, 24503))
    authority, key = (Path(name).read_text().strip() for name in ("authority", "api-key"))
    with open("node.toml", "a") as config:
        config.write(f"storage.remote = '{workdir}/remote'\n[listen]\n{http=}\n{peer=}\n{kafka=}\n")
    # The recorded worker, with the files that `join` of 0.1 puts beside it.
    expect("", "mkdir machine && mv worker machine && mv token machine/worker-token")
    Path("machine/machine.json").write_text(json.dumps({
        "name": "w1", "address": "127.0.0.1", "port_base": 8000, "authority": authority,
        "managers": [{"name": "n1", "peer": peer, "http": http}], "worker_flags": ["--container-network=host"],
        "is_manager": False, "uses_systemd": False, "is_complete": True}))
    start("server --config node.toml", signal.SIGTERM)
    start("join --data-dir machine", signal.SIGQUIT)
    for name, value in ("ENDPOINTS", http), ("AUTHORITY", authority), ("API_KEY", key):
        monkeypatch.setenv(f"SEAWORTHY_{name}", value)
    cli("service logs db", "found treasure", 120)
    cli("backup create --storage backups --keep 28", seconds=30)
    cli("cluster upgrade", seconds=30)
    cli("node promote w1", "w1 is a manager", 30)
    cli(f"backup schedule set --storage {workdir}/backups")
    cli("backup schedule run")
    cli("backup verify --storage backups", "is intact")
    cli("cluster verify")


def copy_binary(program, machine):
    """As a package does: running processes keep the old file."""
    os.rename(shutil.copy(program, machine.home / "next"), machine.home / "seaworthy")


def install(program, machine):
    """Restarts the machine's manager and worker with `program`."""
    machine.cli(f"cluster restart --check {machine.name}", seconds=60)
    copy_binary(program, machine)
    for subcommand in "server", "worker":
        before = machine.pids(subcommand)
        machine.kill(subcommand, signal.SIGTERM)
        until(f"`{subcommand}` restarts on {machine.name}", lambda: machine.pids(subcommand) not in ([], before))


def lead(cluster, machine):
    until(f"{machine.name} leads", lambda: cluster.leader() is machine
          or not cluster.cli(f"cluster transfer {machine.name}"), ignore=[Failure])


@pytest.mark.skipif("UPGRADE_FROM" not in os.environ, reason="needs the binary of the previous release")
def test_a_rolling_upgrade_loses_no_write_and_restarts_no_task(workdir, request):
    old, new = os.environ["UPGRADE_FROM"], binary()
    registry.push("library/idle:latest", registry.Layer(), Cmd=["sleep", "9999"], StopSignal="SIGKILL")
    cluster = Cluster()
    for machine in cluster:
        copy_binary(old, machine)
        machine.command = f"HOME={machine.home} {machine.home}/seaworthy"

    with cluster:
        m1, m2, m3 = cluster
        # The last machine's context has all managers.
        shutil.copytree(m3.home / ".config", ".config")
        cluster.apply(SHOP)
        cluster.cli("service exec shop-db -- touch /data/kept")
        cluster.cli("topic create orders --partitions 3")
        level = cluster.json("cluster info")["feature_level"]

        writers = [Writer("kv put load/{0} {0}", "kv range load/", old),
                   Writer("topic produce orders {0} --key {0}", "topic consume orders", old)]
        for writer in writers:
            request.addfinalizer(writer.stopping.set)

        def tasks():
            listed = cluster.json("service ps --all")["tasks"]
            processes = [machine.inside("pgrep --full '^sleep 9999'") for machine in cluster]
            return sorted(task["id"] for task in listed), processes

        before = tasks()

        def check():
            for writer in writers:
                writer.await_progress()
            cluster.cli("cluster health", "everything is healthy", 120)
            cluster.cli("cluster verify")
            assert tasks() == before

        # Each version leads the other one, and the first machine is rolled back once.
        lead(cluster, m1)
        install(new, m3)
        check()
        lead(cluster, m3)
        check()
        install(old, m3)
        check()

        install(new, m3)
        install(new, m2)
        check()
        expect("manager m1 (version", f"! {m3.command} cluster upgrade")
        install(new, m1)
        cluster.cli("cluster upgrade", seconds=30)
        check()

        assert cluster.json("cluster info")["feature_level"] == level + 1
        assert cluster.json("stack history shop")["current_release"] == 1
        cluster.apply(SHOP)
        assert tasks() == before
        cluster.cli("service exec shop-db -- ls /data", "kept")
        assert not [problem for writer in writers for problem in writer.problems()]
