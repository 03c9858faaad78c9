"""A floating IP with real ARP and neighbour discovery, as a client on the LAN sees it."""

import contextlib
import os
import signal
import socket
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

import pytest

from harness import Failure, expect, registry, until
from harness.network import GATEWAY, SUBNET, ip

V4, V6 = f"{SUBNET}.100", "fd00:5ea::100"
WEB = """
name: s
services:
  web: {image: 'hello:1', ports: ['8080:80'], deploy: {replicas: 3}}
"""


@pytest.fixture
def web(cluster):
    layer = registry.Layer().add("www/index.html", "hello")
    registry.push("library/hello:1", layer, Cmd=["httpd", "-f", "-h", "/www"], StopSignal="SIGKILL")
    cluster.apply(WEB)
    return cluster


def serves(address, timeout=0.3):
    host = f"[{address}]" if ":" in address else address
    try:
        with urllib.request.urlopen(f"http://{host}:8080/", timeout=timeout) as response:
            return response.read() == b"hello"
    except OSError:
        return False


def holders(cluster, address):
    return [machine for machine in cluster.running() if ip(f"-n {machine.name} address show to {address}")]


def settled(cluster, address, unlike=None):
    """Waits until one machine has the address, and this client's cache points to it."""
    def holder():
        found = holders(cluster, address)
        if len(found) == 1 and found != [unlike] and serves(address):
            return f"02:00:00:00:00:{found[0].number:02x}" in ip(f"neighbour show {address}") and found[0]

    return until(f"one holder of {address}", holder, 20)


def send_signal(machine, word, number):
    arguments = {pid: Path(f"/proc/{pid}/cmdline") for pid in machine.host.pids()}
    (pid,) = [pid for pid, file in arguments.items() if word in b"".join(file.read_bytes().split(b"\0")[1:2])]
    os.kill(pid, number)


@contextlib.contextmanager
def no_failed_request(address):
    def load():
        while not done.wait(0.02):
            assert serves(address, 5)

    done = Event()
    with ThreadPoolExecutor() as pool:
        client = pool.submit(load)
        try:
            yield
        finally:
            done.set()
        client.result()


def add_ipv6(machine):
    ip(f"-n {machine.name} address add fd00:5ea::{machine.number}/64 dev eth0 nodad")


@pytest.mark.parametrize("address, router", [(V4, GATEWAY), (V6, "fd00:5ea::fe")])
def test_it_survives_a_power_loss_and_a_partition(web, address, router):
    ip("address replace fd00:5ea::fe/64 dev lan nodad")
    for machine in web:
        add_ipv6(machine)
    for wrong, reason in [(router, "another host uses it"), (web["m2"].address, "address of m2"),
                          ("198.51.100.1", "any of its subnets"), ("127.0.0.2", "unicast")]:
        code, output = web["m1"].try_cli(f"floating-ip add {wrong}")
        assert code != 0 and reason in output, output
    assert web.json("floating-ip ls")["floating_ips"] == []

    web.cli(f"floating-ip add {address}", "is up on")
    first = settled(web, address)
    assert address not in ip(f"-n {first.name} route get {router}"), "it is a source address"
    if web.leader() is not first:
        web.cli(f"cluster transfer {first.name}")
    began = time.monotonic()
    first.power_off()
    until("the address has moved", lambda: serves(address), 10, pause=0.05)
    print(f"downtime: {time.monotonic() - began:.1f} s")
    second = settled(web, address)

    with no_failed_request(address):
        first.boot()
        add_ipv6(first)
        until("three candidates", lambda: len(web.json("floating-ip ls")["floating_ips"][0]["candidates"]) == 3)
        # Its manager must vote in the next failover.
        first.cli("cluster health", seconds=60)
    assert holders(web, address) == [second]

    second.host.unplug()
    until("the address has moved again", lambda: serves(address), 15)
    until("the managers have replaced the holder",
          lambda: first.json("floating-ip ls")["floating_ips"][0]["holder"] != second.name, ignore=[Failure])
    second.host.heal()
    settled(web, address, unlike=second)
    web.cli(f"floating-ip rm {address}", seconds=20)
    until("the address is released", lambda: not holders(web, address), 15)


def test_maintenance_and_the_loss_of_all_managers_fail_no_request(web):
    web.cli(f"floating-ip add {V4}")
    first = settled(web, V4)
    with no_failed_request(V4):
        send_signal(first, b"worker", signal.SIGKILL)
        time.sleep(6)
        assert holders(web, V4) == [first]
        web.cli(f"node drain {first.name}")
        second = settled(web, V4, unlike=first)
        web.cli(f"node activate {first.name}")
        second.quit()
        until("the machine has stopped", lambda: not second.is_running(), 90)
        third = settled(web, V4)
        for machine in web.running():
            send_signal(machine, b"server", signal.SIGSTOP)
        time.sleep(45)  # Longer than the lifetime of the address.
        assert holders(web, V4) == [third]
    for machine in web.running():
        send_signal(machine, b"server", signal.SIGCONT)


@pytest.mark.parametrize("address", [V4, V6])
def test_a_slow_request_survives_a_planned_move(web, address):
    ip("address replace fd00:5ea::fe/64 dev lan nodad")
    for machine in web:
        add_ipv6(machine)
    first = web[web.json(f"floating-ip add {address}")["holder"]]
    # httpd has no graceful shutdown, so its task is elsewhere.
    web.cli(f"service update s-web --constraint 'node.name != {first.name}' --replicas 1 --wait")
    with no_failed_request(address), socket.create_connection((address, 8080), 10) as slow:
        slow.sendall(b"GET / HTTP/1.0\r\n")
        first.quit()
        until("the next holder", lambda: len(holders(web, address)) == 2, 10)
        time.sleep(4)
        ip(f"neighbour flush to {address}")
        time.sleep(1)
        slow.sendall(b"\r\n")
        with slow.makefile() as response:
            assert response.read().endswith("hello")
    until("the machine has stopped", lambda: not first.is_running())


def test_it_survives_a_proxy_that_cannot_start_or_hangs(web):
    web.cli(f"floating-ip add {V4}")
    first = settled(web, V4)
    control = first.data / "worker/proxy.sock"
    control.unlink()  # The proxy exits, and the next one cannot listen.
    control.mkdir()
    second = settled(web, V4, unlike=first)
    web.cli("floating-ip ls", "its proxy is not running")
    send_signal(second, b"run-proxy", signal.SIGSTOP)
    assert not serves(V4)
    settled(web, V4)  # Its worker replaces the proxy, or the address moves first.


def test_a_hook_routes_it_and_a_failed_one_is_skipped(web):
    address, hook = "198.51.100.7", "/etc/seaworthy/floating-ip.d/cloud"
    for machine in web:
        script = "exit 1" if machine.name == "m1" else f"echo $1 via {machine.address} > {Path.cwd()}/route"
        machine.inside("mkdir /run/upper /run/work"
                       " && mount -t overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work none /etc"
                       f" && mkdir -p $(dirname {hook}) && printf '#!/bin/sh\\n{script}' > {hook} && chmod 777 {hook}")
    for name, reason in [("../../../bin/sh", "hook's name"), ("cloud", "writable only by root")]:
        code, output = web["m1"].try_cli(f"floating-ip add {address} --hook {name}")
        assert code != 0 and reason in output, output
    for machine in web:
        machine.inside(f"chmod 755 {hook}")
    first = web[web.json(f"floating-ip add {address} --hook cloud")["holder"]]
    (second,) = {web["m2"], web["m3"]} - {first}
    first.power_off()
    expect(second.address, "cat route", 20)
    ip(f"route replace {Path('route').read_text()}")
    assert serves(address, 5)
