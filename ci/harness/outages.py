"""Outages of the machines of the reference deployment. Each lasts as long as its `with` block."""

import contextlib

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
