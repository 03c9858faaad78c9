"""`apply` refuses a stack as a whole, and `--dry-run` agrees with it."""

import json
from pathlib import Path

import pytest

from harness import registry

ROUTE = {"x-routes": [{"host": "shop.test", "target": 80}]}


@pytest.mark.smoke
def test_a_refused_stack_changes_nothing(cluster):
    registry.push("library/idle:latest", registry.Layer(), Cmd=["sleep", "999"], StopSignal="SIGKILL")
    m1 = cluster["m1"]
    key = m1.json("api-key create shop --grant operate:service/shop-")["key"]

    def refused(last, reason, first={}):
        services = {"a": {"image": "idle", **first}, "z": {"image": "idle", **last}}
        Path("compose.yaml").write_text(json.dumps({"name": "shop", "services": services}))
        for flags in "--dry-run", "":
            code, output = m1.try_cli(f"apply {flags}")
            assert code and reason in output, output
        assert "shop-" not in cluster["m2"].cli("service ls")

    refused({"ports": ["9092:9092"]}, "cannot publish port 9092")
    refused(ROUTE, "shop-a", first=ROUTE)
    m1.cli("cluster read-only on")
    refused({}, "read-only")
    m1.cli("cluster read-only off")
    m1.command = f"SEAWORTHY_ENDPOINTS=http://{m1.address}:8001 SEAWORTHY_API_KEY={key} {m1.command}"
    refused({"privileged": True}, "host-commands")
