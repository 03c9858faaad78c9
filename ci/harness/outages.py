"""Outages of the machines of the reference deployment. Each lasts as long as its `with` block."""

import contextlib
import os
import signal
import threading

from . import run, until
from .network import ip


@contextlib.contextmanager
def power_loss(machine):
    machine.power_off()
    yield
    machine.boot()


@contextlib.contextmanager
def reboot(machine):
    machine.quit()
    until(f"{machine.name} has shut down", lambda: not machine.is_running(), 120)
    with power_loss(machine):
        yield


@contextlib.contextmanager
def cut_off(machine):
    ip(f"link set {machine.name} nomaster")  # The machine does not see its link go down.
    yield
    ip(f"link set {machine.name} master lan")


@contextlib.contextmanager
def freeze(machine):
    """As a suspended virtual machine, whose kernel is silent, too."""
    with cut_off(machine):
        machine.inside("kill -STOP -1")
        yield
    machine.inside("kill -CONT -1")


@contextlib.contextmanager
def cut_link(*machines):
    def isolate(state):  # Isolated ports of a bridge reach all but each other.
        for machine in machines:
            run("bridge", "link", "set", "dev", machine.name, "isolated", state)

    isolate("on")
    yield
    isolate("off")


@contextlib.contextmanager
def dropping(machine, incoming, outgoing):
    """Drops the packets on the machine's interfaces that match these nftables expressions."""
    run(*machine.host.wrapper, "nft", "-f", "-", stdin=f"""table ip faults {{
        chain incoming {{ type filter hook prerouting priority -150; iifname "eth*" {incoming} drop; }}
        chain outgoing {{ type filter hook postrouting priority 0; oifname "eth*" {outgoing} drop; }}
    }}""")
    yield
    machine.host.heal()


def no_connections(machine):
    """As with a full conntrack table."""
    return dropping(machine, "ct state new", "ct state new")


def lose_large_packets(machine):
    """Between the machines. The client outside is not affected."""
    machines = f"{machine.host.subnet}.1-{machine.host.subnet}.99"
    return dropping(machine, f"ip saddr {machines} meta length > 1400", f"ip daddr {machines} meta length > 1400")


@contextlib.contextmanager
def public_link_down(machine):
    machine.host.set_public_link(False)
    yield
    machine.host.set_public_link(True)


@contextlib.contextmanager
def read_only_disk(machine):
    """As after an I/O error of ext4. The repair is a reboot."""
    machine.disk.check_is_own()
    run("mount", "-o", "remount,abort", machine.data)
    yield
    machine.power_off()
    machine.boot()


@contextlib.contextmanager
def hung_proxy(machine):
    """Its replacements hang, too."""
    repaired = threading.Event()

    def send(number):
        for pid in machine.pids("run-proxy"):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def keep_stopped():
        while not repaired.wait(0.02):
            send(signal.SIGSTOP)

    thread = threading.Thread(target=keep_stopped, daemon=True)
    thread.start()
    try:
        yield
    finally:
        repaired.set()
        thread.join()
    send(signal.SIGCONT)
