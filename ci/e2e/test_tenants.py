"""The deploy key of a stack reaches neither another stack, nor a service that controls its machine."""

import json
import socket
import sys
from pathlib import Path

import pytest

from harness import registry, run, shell, until
from harness.network import GATEWAY


class User:
    def __init__(self, machine, *grants):
        self.command = machine.command
        if grants:
            key = machine.json("api-key create ci " + " ".join(f"--grant {grant}" for grant in grants))["key"]
            self.command = f"SEAWORTHY_ENDPOINTS=http://{machine.address}:8001 SEAWORTHY_API_KEY={key} {self.command}"

    def run(self, arguments, refusal=None):
        code, output = shell(f"echo value | {self.command} {arguments}", 120)
        assert (code and refusal in output) if refusal else not code, output
        return output

    def apply(self, stack, services, refusal=None, **rest):
        services = {name: {"image": "idle", **keys} for name, keys in services.items()}
        Path("compose.yaml").write_text(json.dumps({"name": stack, "services": services, **rest}))
        return self.run("apply" if refusal else "apply --wait", refusal)


@pytest.fixture
def machine(cluster):
    registry.push("library/idle:latest", registry.Layer(), Cmd=["sleep", "999"], StopSignal="SIGKILL")
    return cluster["m1"]


def test_a_key_cannot_write_what_a_privileged_service_reads(machine):
    admin, key = User(machine), User(machine, "operate:stack/shop", "exec:stack/shop")
    Path("job.sh").write_text("true")
    admin.run("secret create shop-token --stack shop --from-stdin")
    job = {"privileged": True, "volumes": ["./job.sh:/job.sh:ro", "scripts:/scripts:ro"], "secrets": ["token"]}
    services = {"job": job, "web": {"volumes": ["scripts:/scripts"]}, "cache": {}}
    rest = {"volumes": {"scripts": None}, "secrets": {"token": {"external": True, "name": "shop-token"}}}
    admin.apply("shop", services, **rest)

    admin.run("secret update shop-apply.job.sh.1 --from-stdin", "cannot be changed")
    key.run("secret update shop-token --from-stdin", "host-commands")
    key.run("volume import shop-scripts --replace", "host-commands")
    key.run("exec shop-web touch /scripts/run", "host-commands")
    services["web"]["command"] = ["sleep", "998"]
    key.apply("shop", services, "service shop-job reads", **rest)

    services["web"]["volumes"] = ["scripts:/scripts:ro"]
    services["cache"]["command"] = ["sleep", "998"]
    key.apply("shop", services, **rest)


def test_a_key_cannot_write_what_a_rollback_would_give_to_a_privileged_service(machine):
    admin, key = User(machine), User(machine, "operate:stack/shop")
    admin.run("secret create shop-script --stack shop --from-stdin")
    secrets = {"script": {"external": True, "name": "shop-script"}}
    admin.apply("shop", {"job": {"privileged": True, "secrets": ["script"]}}, secrets=secrets)

    key.run("service rm shop-job")
    until("its task has ended", lambda: "shop-job" not in admin.run("service ls"))
    key.run("secret update shop-script --from-stdin", "host-commands")


def test_a_key_cannot_take_the_names_or_ports_of_others(machine):
    admin, key = User(machine), User(machine, "operate:stack/shop")
    key.run("secret create shop-billing-password --stack shop --from-stdin")
    edge = {"ports": [{"target": 8443, "published": 8443, "mode": "host"}]}
    admin.apply("shop-billing", {"edge": edge})

    key.run("secret create shop-billing-token --stack shop --from-stdin", "stack shop-billing")
    key.apply("shop", {"edge": edge}, "service shop-billing-edge has port 8443")
    key.apply("shop", {"edge": {"ports": ["443:443"]}}, "an admin must apply this once")

    # The name that the key has taken earlier gets it no password.
    admin.run("secret create shop-billing-password --stack shop-billing --from-stdin", "belongs to stack shop")
    secrets = {"password": {"external": True, "name": "shop-billing-password"}}
    admin.apply("shop-billing", {"db": {"secrets": ["password"]}}, "belongs to stack shop", secrets=secrets)


def test_a_stack_gets_half_of_a_limit(machine):
    admin, key = User(machine), User(machine, "operate:stack/shop")
    key.apply("shop", {"web": {}})
    for number in range(500):
        key.run(f"secret create shop-{number} --stack shop --from-stdin")
    key.run("secret create shop-more --stack shop --from-stdin", "its share")
    assert "stack shop has 500 secrets" in machine.try_cli("cluster health")[1]
    usage = json.loads(key.run("stack inspect shop --output json"))["usage"]
    assert {"resource": "secrets", "used": 500, "share": 500, "quota": None, "limit": 1000} in usage

    admin.run("secret create blog-password --stack blog --from-stdin")


FLOOD = """
import socket, sys
senders = []
for number in range(int(sys.argv[2])):
    if number % 60000 == 0:
        senders.append(socket.socket(type=socket.SOCK_DGRAM))
    senders[-1].sendto(b"", (sys.argv[1], 1024 + number % 60000))
"""


def test_a_stack_cannot_fill_the_conntrack_table(new_cluster):
    (machine,) = new_cluster(1)
    registry.push("library/idle:latest", registry.Layer(), Cmd=["sleep", "999"], StopSignal="SIGKILL")
    User(machine).apply("greedy", {"app": {"command": ["sleep", "998"]}})
    User(machine).apply("shop", {"app": {}})

    def connects(stack):
        return not machine.try_cli(f"exec {stack}-app -- busybox nc -w 1 {GATEWAY} {port} -e true")[0]

    with socket.create_server((GATEWAY, 0)) as server:
        port = server.getsockname()[1]
        assert connects("greedy")

        (pid,) = run("pgrep", "-xf", "sleep 998").split()
        count = int(Path("/proc/sys/net/netfilter/nf_conntrack_max").read_text()) * 7 // 10
        run("nsenter", "--target", pid, "--net", sys.executable, "-c", FLOOD, GATEWAY, str(count))
        until("the stack is limited", lambda: not connects("greedy"), 20)
        assert connects("shop") and "stack greedy has used its share" in machine.log()
        until("its entries have expired", lambda: connects("greedy"), 60)
