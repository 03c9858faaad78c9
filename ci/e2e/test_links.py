"""Connections across a cut link or to a lost machine are reset, and working ones never are."""

import os
import signal
import socket
import time
from pathlib import Path

import pytest

from harness import registry, until

# m3 has no task, and must relay all the same.
STACK = """
name: s
services:
  db:
    image: redis:alpine
    ports: ['6379:6379']
    deploy: {placement: {constraints: [node.hostname == m2]}}
  app:
    image: redis:alpine
    command: [sh, -c, 'while :; do redis-cli -h db blpop jobs 0; sleep 0.2; done']
    stop_grace_period: 1s
    deploy: {placement: {constraints: [node.hostname == m1]}}
"""


@pytest.fixture
def machines(cluster):
    registry.push_redis()
    cluster.apply(STACK)
    until("the application waits for a job", lambda: waiting(cluster["m2"]), ignore=[OSError])
    return list(cluster)


def ask(connection, command="PING"):
    connection.sendall(f"{command}\r\n".encode())
    return connection.recv(65536).decode()


def connect(machine):
    connection = socket.create_connection((machine.address, 6379), timeout=10)
    if "PONG" not in ask(connection):
        raise ConnectionError(f"{machine.name} has closed the connection")
    return connection


def waiting(machine):
    """The ids of the application's connections, according to the database."""
    with connect(machine) as connection:
        return {line.split()[0] for line in ask(connection, "CLIENT LIST").splitlines() if "cmd=blpop" in line}


def signal_all(machine, number, spared=()):
    for pid in machine.host.pids():
        if Path(f"/proc/{pid}/comm").read_text().strip() not in spared:
            os.kill(pid, number)


def test_a_cut_link_is_relayed_until_its_repair(machines):
    m1, m2, m3 = machines
    pooled, before = connect(m1), waiting(m2)
    m2.host.drop_from([m1])
    began = time.monotonic()
    with pytest.raises(ConnectionResetError):
        ask(pooled)
    relayed = connect(m1)
    print(f"reconnected after {time.monotonic() - began:.1f} s")
    assert time.monotonic() - began < 7
    after = until("the application reconnects", lambda: (now := waiting(m2)).isdisjoint(before) and now, 5)
    until("the link is named", lambda: any(
        f"m1 cannot reach {m2.address}" in machine.try_cli("service explain s-db")[1] for machine in machines), 30)
    time.sleep(6)
    assert waiting(m2) == after and "PONG" in ask(relayed)

    m2.host.heal()
    direct = connect(m1)
    m3.power_off()
    with pytest.raises(ConnectionResetError):
        ask(relayed)
    assert "PONG" in ask(direct)


def test_both_ends_are_reset_after_a_power_loss(machines):
    m1, m2, m3 = machines
    pooled = connect(m3)
    m1.power_off()
    until("the database drops its client", lambda: not waiting(m2), 10)
    assert "PONG" in ask(pooled)
    # Now there is no quorum either.
    m2.power_off()
    with pytest.raises(ConnectionResetError):
        pooled.recv(1)


def test_a_worker_that_is_down_keeps_its_connections_until_its_proxy_freezes(machines, request):
    m1, m2, _ = machines
    before = waiting(m2)
    pooled = connect(m1)
    request.addfinalizer(lambda: signal_all(m2, signal.SIGCONT))
    signal_all(m2, signal.SIGSTOP, spared=["seaworthy-proxy"])
    m1.cli("node ls", prints="down", seconds=90)
    time.sleep(6)
    assert waiting(m2) == before and "PONG" in ask(pooled)
    signal_all(m2, signal.SIGSTOP)
    with pytest.raises(ConnectionResetError):
        ask(pooled)
    m1.cli("service logs s-app", prints="reset by peer", seconds=30)
