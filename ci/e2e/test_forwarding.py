"""nftables forwards and resets what `proxy::forwarding` decides.

The test opens its own sockets in the namespaces of containers. They outlive a container and send no
FIN, like those of a process that is stuck in I/O.
"""

import contextlib
import ctypes
import os
import re
import signal
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness import registry, until
from harness.machines import descendants

STACK = """
name: s
services:
  db: {image: box, command: [httpd, -f, -r, db], restart: always}
  app: {image: box, command: [httpd, -f, -r, app]}
  stranger: {image: box, command: [httpd, -f, -r, stranger], networks: [other]}
networks: {other: {}}
"""
FIREWALL = "iptables -P FORWARD DROP; iptables -A FORWARD -d 10.0.0.0/8 -j REJECT"
SO_SNDBUFFORCE = 32
BR_NETFILTER = "/proc/sys/net/bridge/bridge-nf-call-iptables"


class Stack:
    def __init__(self, machine, *others):
        self.machine, self.machines = machine, [machine, *others]
        self.name = re.search(r"Address: (10\S+)", machine.cli("service exec s-app -- nslookup -type=a db"))[1]

    def pid(self, service):
        for pid in (pid for machine in self.machines for pid in descendants(machine.process.pid)):
            with contextlib.suppress(OSError):
                if Path(f"/proc/{pid}/cmdline").read_text() == f"httpd\0-f\0-r\0{service}\0":
                    return pid

    def socket(self, service):
        def create():
            with open(f"/proc/{self.pid(service)}/ns/net") as namespace:
                assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
            return socket.socket()

        with ThreadPoolExecutor() as thread:
            created = thread.submit(create).result()
        created.settimeout(30)
        return created

    def connect(self, caller="app"):
        """Both ends of a new connection to the name `db`."""
        with self.socket("db") as listener:
            listener.listen()
            client = self.socket(caller)
            client.connect((self.name, listener.getsockname()[1]))
            return client, listener.accept()[0]

    def calls(self):
        return sum(row["calls"] for row in self.machine.json("service traffic")["calls"] if row["caller"] == "s-app")


def is_forwarded(client, server):
    """Through the proxy, a server sees the address of the gateway."""
    for sender, receiver in (client, server), (server, client):
        sender.send(b"x")
        assert receiver.recv(1) == b"x"
    return server.getpeername()[0] == client.getsockname()[0]


@pytest.mark.parametrize("br_netfilter", [0, 1])
def test_the_kernel_forwards_a_name_while_its_task_runs(new_cluster, br_netfilter):
    cluster = new_cluster(size=1)
    m1 = cluster["m1"]
    m1.inside(f"{FIREWALL}; [ ! -e {BR_NETFILTER} ] || echo {br_netfilter} > {BR_NETFILTER}")
    registry.push("library/box:latest", registry.Layer(), StopSignal="SIGKILL")
    cluster.apply(STACK)
    stack = Stack(m1)
    pooled = stack.connect()
    assert is_forwarded(*pooled)
    until("the call is counted", lambda: stack.calls() == 1)
    assert not is_forwarded(*stack.connect("db"))
    with pytest.raises(ConnectionRefusedError):
        stack.connect("stranger")

    # A policy applies to new connections. Open ones outlast it, and the proxy.
    m1.cli("service update s-db --connections-max 9")
    until("the proxy takes over", lambda: not is_forwarded(*stack.connect()))
    m1.kill("run-proxy")
    m1.cli("service update s-db --connections-max 0")
    until("the kernel takes over", lambda: is_forwarded(*stack.connect()), ignore=[OSError])
    assert is_forwarded(*pooled)

    # The task dies, and a client connects before the worker notices.
    m1.kill("worker", signal.SIGSTOP)
    os.kill(stack.pid("db"), signal.SIGKILL)
    until("the task is dead", lambda: not stack.pid("db"))
    waiting, calls = stack.socket("app"), ThreadPoolExecutor()
    connected = calls.submit(waiting.connect, (stack.name, 80))
    port = until("the client has a port", lambda: waiting.getsockname()[1])
    until("its SYN has arrived", lambda: f" . {port} . " in m1.inside("nft list ruleset"))
    m1.kill("worker", signal.SIGCONT)
    with pytest.raises(ConnectionResetError):
        pooled[0].recv(1)
    connected.result()
    waiting.send(b"GET / HTTP/1.0\r\n\r\n")
    assert waiting.recv(4) == b"HTTP"

    # Reloading a firewall empties the map of names.
    until("the kernel takes over", lambda: is_forwarded(*stack.connect()))
    m1.inside("nft list tables ip | sed -n 's/table \\(.*_swb.*\\)/flush map \\1 forwarded/p' | nft -f -")
    until("the map is restored", lambda: is_forwarded(*stack.connect()))


def test_a_client_gets_what_a_task_wrote_before_it_exited(new_cluster):
    cluster = new_cluster(size=1)
    registry.push("library/box:latest", registry.Layer(), StopSignal="SIGKILL")
    cluster.apply(STACK)
    stack, data = Stack(cluster["m1"]), b"x" * 1_000_000
    client, server = stack.connect()
    assert is_forwarded(client, server)
    # Most of the data stays in the closed socket, because the client does not read yet.
    server.setsockopt(socket.SOL_SOCKET, SO_SNDBUFFORCE, 4 * len(data))
    server.sendall(data)
    server.close()
    os.kill(stack.pid("db"), signal.SIGKILL)
    time.sleep(0.5)
    assert len(client.makefile("rb").read()) == len(data)


def test_an_abort_crosses_a_tunnel_as_a_reset(cluster):
    registry.push("library/box:latest", registry.Layer(), StopSignal="SIGKILL")
    stack_file = STACK
    for service, machine in ("db", "m2"), ("app", "m1"):
        placement = f"deploy: {{placement: {{constraints: [node.hostname == {machine}]}}}}"
        stack_file = stack_file.replace(f" {service}: {{", f" {service}: {{{placement}, ")
    cluster.apply(stack_file)
    stack = Stack(*cluster)
    for aborting in 0, 1:
        ends = stack.connect()
        assert not is_forwarded(*ends)
        ends[aborting].setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        ends[aborting].close()
        with pytest.raises(ConnectionResetError):
            ends[1 - aborting].recv(1)


@pytest.mark.parametrize("caller", ["app", "db"], ids=["kernel", "proxy"])
def test_a_firewall_reload_leaves_no_client_waiting(new_cluster, caller):
    cluster = new_cluster(size=1)
    registry.push("library/box:latest", registry.Layer(), StopSignal="SIGKILL")
    cluster.apply(STACK)
    m1 = cluster["m1"]
    stack = Stack(m1)
    idle, (client, server) = stack.connect(caller), stack.connect(caller)
    was_forwarded = is_forwarded(*idle)
    is_forwarded(client, server)
    m1.kill("worker", signal.SIGSTOP)
    m1.inside("nft flush ruleset")
    server.send(b"response")
    time.sleep(0.5)
    m1.kill("worker", signal.SIGCONT)
    with contextlib.suppress(ConnectionResetError):
        assert client.recv(8) == b"response"
    until("the rules are restored", lambda: "forwarded" in m1.inside("nft list ruleset"))
    assert is_forwarded(*idle) == was_forwarded
