"""A cluster of version 0.1 keeps its stacks and API keys. `ci/real/upgrade` sets UPGRADE_FROM."""

import json
import os
from pathlib import Path

import pytest

from harness import binary, expect, registry, shell


@pytest.mark.skipif("UPGRADE_FROM" not in os.environ, reason="needs the binary of version 0.1")
def test_prefix_permissions_become_those_of_one_stack(new_cluster, monkeypatch):
    registry.push("library/idle:latest", registry.Layer(), Cmd=["sleep", "999"], StopSignal="SIGKILL")
    old, new = os.environ["UPGRADE_FROM"], binary()
    monkeypatch.setenv("SEAWORTHY", old)
    cluster = new_cluster()
    grants = [*(f"operate:{kind}/shop-" for kind in ("service", "volume", "secret")), "secret-values:shop-"]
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
