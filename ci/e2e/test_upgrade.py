"""A cluster of version 0.1 keeps its machines, stacks and API keys. `ci/real/upgrade` sets UPGRADE_FROM."""

import json
import os
import signal
import subprocess
from pathlib import Path

import pytest

from harness import ROOT, binary, expect, registry, run, shell


def test_a_recorded_machine_registers_and_backups_continue(workdir, monkeypatch, request):
    def start(arguments, stop):
        process = subprocess.Popen([binary(), *arguments.split()], start_new_session=True)
        request.addfinalizer(lambda: (process.send_signal(stop), process.wait(60)))

    def cli(arguments, prints="", seconds=0):
        expect(prints, f"{binary()} {arguments}", seconds)

    run("tar", "-xzf", ROOT / "ci/releases/0.1.0/data.tar.gz")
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
    cli("backup create --storage backups --keep 28", seconds=30)  # As the timer of 0.1 does.
    expect("cluster upgrade", f"! {binary()} node promote w1")
    cli("cluster upgrade", seconds=30)
    cli("node promote w1", "w1 is a manager", 30)
    cli(f"backup schedule set --storage {workdir}/backups --keep 2")
    cli("backup schedule run")
    cli("backup verify --storage backups", "is intact")
    cli("cluster verify")


@pytest.mark.skipif("UPGRADE_FROM" not in os.environ, reason="needs the binary of version 0.1")
def test_prefix_permissions_become_those_of_one_stack(new_cluster, monkeypatch):
    registry.push("library/idle:latest", registry.Layer(), Cmd=["sleep", "999"], StopSignal="SIGKILL")
    old, new = os.environ["UPGRADE_FROM"], binary()
    monkeypatch.setenv("SEAWORTHY", old)
    cluster = new_cluster()
    grants = [*(f"operate:{kind}/shop-" for kind in ("service", "volume", "secret")), "secret-values:shop-"]
    # Version 0.1 has no `api-key`.
    key = cluster.json("key create ci " + " ".join(f"--grant {grant}" for grant in grants))["key"]
    as_shop = f"SEAWORTHY_ENDPOINTS=http://{cluster['m1'].address}:8001 SEAWORTHY_API_KEY={key}"

    def apply(program, stack, config):
        db = {"image": "idle", "volumes": ["data:/data"], "configs": ["c"]}
        file = {"name": stack, "services": {"db": db}, "volumes": {"data": {}}, "configs": {"c": {"content": config}}}
        Path("compose.yaml").write_text(json.dumps(file))
        expect("", f"{as_shop} {program} apply --wait")

    apply(old, "shop", "1")
    apply(old, "shop-test", "1")
    cluster.cli("service exec shop-db -- touch /data/kept")
    for machine in cluster:
        machine.power_off()
        machine.command = machine.command.replace(old, new)
        machine.boot()
        machine.cli("cluster health", seconds=60)
        machine.cli(f"topic create after-{machine.name}")
    apply(new, "shop", "2")
    cluster.cli("cluster upgrade", seconds=30)
    cluster.cli("stack inspect shop", "shop-apply.c.2")
    apply(new, "shop", "3")
    cluster.cli("service exec shop-db -- ls /data", "kept")
    for line in "service inspect shop-test-db", "volume inspect shop-test-data", "secret inspect shop-test-apply.c.1":
        code, output = shell(f"{as_shop} {new} {line}")
        assert code and "stack/shop-test" in output, output
    cluster.cli("cluster verify")
