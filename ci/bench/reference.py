"""What the benchmarks on the reference deployment share: the sandbox, stacks, Docker and HAProxy."""

import argparse
import json
import os
import re
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from harness import binary, expect, network, registry, sandbox, until
from harness.clients import connect
from harness.machines import Cluster, children
from harness.measure import compare, record_version

HAPROXY_DEFAULTS = """global
  maxconn 400
defaults
  timeout connect 10s
  timeout client 60s
  timeout server 60s
"""


def arguments(description):
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", dest="rounds", action="store_const", const=1, default=3, help="one round")
    parser.add_argument("--rounds", type=int, default=3, help="number of alternating rounds (default: 3)")
    return parser


def run_benchmark(benchmark, tools):
    """Calls `benchmark` with three machines and an `ExitStack`, prints its figures, and exits."""
    def in_sandbox(cleanup):
        network.create_lan()
        registry.serve(Path.cwd(), network.GATEWAY)
        cluster = Cluster()
        # With a shared file, the other machines would carry two thirds of its pages in m1's PSS.
        copy = shutil.copy(binary(), cluster["m1"].home / "seaworthy")
        cluster["m1"].command = cluster["m1"].command.replace(binary(), str(copy))
        benchmark(cleanup.enter_context(cluster), cleanup)
        compare()
        return []

    sandbox.require(sandbox.CONTAINER_TOOLS | tools, profile="dist")
    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    tempfile.tempdir = os.environ.get("TMPDIR", "/var/tmp")  # /tmp may be in memory
    sandbox.run_in_sandbox(in_sandbox)


def service(image, machine="m1", replicas=1, **fields):
    """A service of a Compose file. Docker Compose ignores the placement."""
    deploy = {"replicas": replicas, "placement": {"constraints": [f"node.name == {machine}"]}}
    return {"image": image, "deploy": deploy, **fields}


class Platform:
    """Runs one stack at a time. All processes of its first machine descend from `pid`."""

    def write(self, services):
        Path("compose.yaml").write_text(json.dumps({"name": "s", "services": services}))

    def address(self, name):
        """The container's own address on its bridge."""
        return re.search(r"inet ([0-9.]+)", self.exec(name, "ip -4 addr show eth0"))[1]

    def resolve(self, caller, name):
        return re.search(r"Name:.*\s+Address: ([0-9.]+)", self.exec(caller, f"nslookup -type=a {name}.", 20))[1]


class Seaworthy(Platform):
    def __init__(self, cluster):
        self.cluster, self.pid = cluster, cluster["m1"].process.pid

    def up(self, services):
        self.write(services)
        self.cluster.cli("apply --wait")

    def down(self):
        self.cluster.cli("stack rm s")

    def exec(self, name, command, retry_seconds=0):
        return self.cluster.cli(f"service exec s-{name} -- {command}", seconds=retry_seconds)


class Docker(Platform):
    """A Docker daemon with default settings on a fourth machine. That of the host is not used."""

    TOOLS = {"dockerd": "docker.io", "iptables": "iptables", "docker-compose": "docker-compose, version 2 or later"}

    def __init__(self, cleanup):
        record_version("Docker", "dockerd", "--version")
        record_version("Compose", "docker-compose", "version")
        home = Path("data").resolve()
        self.compose = f"HOME={home} DOCKER_HOST=unix://{home}/socket docker-compose"
        # The daemon writes to /etc and /opt, and would read the host's settings. Its default
        # storage driver is explicit, so that it cannot fall back to the slow `vfs`.
        script = f"""mount -t tmpfs none /run; mount -t tmpfs none /opt; mkdir /run/etc /run/overlay
            cp /etc/hosts /run/etc; mount -t overlay none -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/overlay /etc
            echo '{{"storage-driver": "overlay2"}}' >/run/daemon.json
            dockerd --config-file /run/daemon.json --data-root {home}/docker -H unix://{home}/socket & wait"""
        namespaces = "unshare --pid --mount-proc --kill-child bash -ec".split()
        self.process = spawn(cleanup, "docker", *network.Host("docker", 4).wrapper, *namespaces, script)
        self.pid = self.process.pid
        cleanup.callback(self.stop)
        expect("NAME", f"{self.compose} ls", 30)

    def stop(self):
        """Lets the daemon stop its containers, so that it removes their cgroups."""
        for init in children(self.pid):
            os.kill(children(init)[0], signal.SIGTERM)
        self.process.wait(60)

    def up(self, services):
        self.write(services)
        expect("", f"{self.compose} up --detach")

    def down(self):
        expect("", f"{self.compose} -p s down")

    def exec(self, name, command, retry_seconds=0):
        return expect("", f"{self.compose} -p s exec -T {name} {command}", retry_seconds)


def spawn(cleanup, name, *command):
    with open(f"{name}.log", "w") as log:
        process = subprocess.Popen(["setpriv", "--pdeathsig=KILL", *command],
                                   stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    cleanup.callback(process.wait)
    cleanup.callback(process.kill)
    return process


def start_haproxy(cleanup, machine, listeners):
    """Starts HAProxy in the network of `machine`. `listeners` has the settings of each port."""
    record_version("HAProxy", "haproxy", "-v")
    name = f"haproxy-{machine.name}"
    sections = [f"listen p{port}\n  bind :{port} {settings}\n" for port, settings in listeners.items()]
    Path(f"{name}.cfg").write_text(HAPROXY_DEFAULTS + "".join(sections))
    process = spawn(cleanup, name, *machine.host.wrapper, "haproxy", "-db", "-f", f"{name}.cfg")
    until(name, lambda: connect((machine.address, max(listeners)), 1), 10, ignore=[OSError]).close()
    return process
