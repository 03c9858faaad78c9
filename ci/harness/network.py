"""A LAN inside the sandbox: one bridge, and a network namespace for each host."""

import subprocess
import tempfile
from pathlib import Path

from . import Failure, run

SUBNET = "192.0.2"
# The test itself is on the LAN at this address, as the client outside of the cluster.
GATEWAY = f"{SUBNET}.254"


def ip(line):
    return run("ip", *line.split())


def create_lan():
    # A bridge without an address of its own changes it as ports come and go.
    ip("link add lan up address 02:00:00:00:00:fe type bridge")
    ip(f"address add {GATEWAY}/24 dev lan")


class Host:
    """A network namespace on the LAN. Prefix a command with `wrapper` to run it there."""

    # Of the addresses at which the machines reach each other.
    subnet = SUBNET

    def __init__(self, name, number):
        self.name, self.number, self.address = name, number, f"{self.subnet}.{number}"
        self.wrapper = ["nsenter", f"--net=/run/netns/{name}"]
        ip(f"netns add {name}")
        ip(f"-n {name} link set lo up")
        self.connect()

    def connect(self):
        """Adds the interfaces. The outer end of the one that the cluster uses has the host's name."""
        self.attach_to_lan("eth0")
        ip(f"-n {self.name} route add default via {GATEWAY}")

    def attach_to_lan(self, interface):
        # The same MAC address after a reboot, so that the neighbors' ARP entries stay valid.
        peer = f"name {interface} address 02:00:00:00:00:{self.number:02x} netns {self.name}"
        ip(f"link add {self.name} up master lan type veth peer {peer}")
        ip(f"-n {self.name} address add {self.address}/24 dev {interface}")
        ip(f"-n {self.name} link set {interface} up")

    def remove(self):
        ip(f"link delete {self.name}")
        ip(f"netns delete {self.name}")

    def pids(self):
        return [int(pid) for pid in ip(f"netns pids {self.name}").split()]

    def unplug(self):
        ip(f"link set {self.name} down")

    def drop_from(self, others):
        """Drops all packets that come from `others`."""
        self._drop("prerouting", f"ip saddr {address_set(others)}")

    def drop_to(self, others, port):
        """Cuts this host's connections to a TCP port of `others`. Theirs to this host still work."""
        self._drop("output", f"ip daddr {address_set(others)} tcp dport {port}")

    def heal(self):
        """Ends all network faults of this host. A worker's own rules stay."""
        ip(f"link set {self.name} up")
        run(*self.wrapper, "nft", "add table ip faults; delete table ip faults")

    def _drop(self, hook, match):
        chain = f"type filter hook {hook} priority 0; {match} drop;"
        run(*self.wrapper, "nft", "-f", "-", stdin=f"table ip faults {{ chain on_{hook} {{ {chain} }}; }}")


class DistantHost(Host):
    """A host with a round trip of 1 ms to others of its kind, as between zones. It needs a C compiler."""

    DELAY_US = 500

    def connect(self):
        inner = f"{self.name}-inner"
        with tempfile.TemporaryDirectory() as directory:
            program = f"{directory}/delay_line"
            run("cc", "-O2", "-o", program, Path(__file__).with_name("delay_line.c"))
            self.line = subprocess.Popen(["setpriv", "--pdeathsig=KILL", program, inner, self.name, str(self.DELAY_US)],
                                         stdout=subprocess.PIPE, text=True)
            if self.line.stdout.readline() != "ready\n":
                raise Failure(f"cannot connect {self.name}")

        ip(f"link set {self.name} up master lan")
        ip(f"link set {inner} netns {self.name} name eth0 address 02:00:00:00:00:{self.number:02x}")
        ip(f"-n {self.name} address add {self.address}/24 dev eth0")
        ip(f"-n {self.name} link set eth0 up")
        ip(f"-n {self.name} route add default via {GATEWAY}")

    def remove(self):
        super().remove()
        self.line.kill()
        self.line.wait()


def address_set(hosts):
    return "{ %s }" % ", ".join(host.address for host in hosts)
