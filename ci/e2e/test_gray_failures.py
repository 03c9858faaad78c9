"""Half-broken machines on the reference deployment. `ci/real/survive` measures their downtime."""

import socket
import sys
from pathlib import Path

from harness import outages, registry, run, until
from harness.network import GATEWAY

STACK = """
name: s
services:
  db: {image: 'hello:1', command: [httpd, -f, -h, /rows], ports: ['8080:80'], volumes: ['rows:/rows']}
volumes: {rows: }
"""
CONNECT_FROM_PORT = "import socket, sys; socket.create_connection(sys.argv[1:3], 5, ('', int(sys.argv[3])))"


def push_image():
    registry.push("library/hello:1", registry.Layer(), StopSignal="SIGKILL")


def container_pid():
    (pid,) = run("pgrep", "-xf", "httpd -f -h /rows").split()
    return pid


def test_a_replicated_volume_leaves_a_machine_without_new_connections(cluster):
    push_image()
    Path("compose.yaml").write_text(STACK)
    cluster.cli("apply --wait --replicate-volumes")
    cluster.cli("service exec s-db -- sh -c 'echo 42 > /rows/a; sync'")
    cluster["m1"].cli("cluster health", "everything is healthy", 90)

    (task,) = cluster.json("stack ps s")["tasks"]
    victim = cluster[task["node"]]
    survivor = next(machine for machine in cluster if machine is not victim)
    with outages.no_connections(victim):
        survivor.inside(f"curl -sm 1 {survivor.address}:8080/a", "42", 40)


def test_a_bridge_that_went_down_is_restored(new_cluster):
    (machine,) = cluster = new_cluster(1)
    push_image()
    cluster.apply(STACK)

    bridge = machine.inside("ip -brief link show type bridge").split()[0]
    machine.inside(f"ip link set {bridge} down")
    until("the bridge is up", lambda: bridge in machine.inside("ip route"), 30)


def test_a_container_cannot_disturb_probes_or_have_seaworthy_killed_for_memory(new_cluster):
    cluster = new_cluster(1)
    push_image()
    cluster.apply(STACK)
    pid = container_pid()
    assert run("cat", f"/proc/{pid}/oom_score_adj").strip() == "500"

    with socket.create_server((GATEWAY, 0)) as server:
        port = str(server.getsockname()[1])
        run("nsenter", "--target", pid, "--net", sys.executable, "-c", CONNECT_FROM_PORT, GATEWAY, port, "416")
        connection, (_, source_port) = server.accept()
        connection.close()
    assert source_port >= 1024
