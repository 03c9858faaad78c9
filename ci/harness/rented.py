"""The networks of rented servers, and a stand-in for the APIs of their providers.

The sandbox is the provider's router and the internet. Servers share no layer 2 on their public side.
"""

import base64
import contextlib
import json
import os
import queue
import socket
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

from . import run, shell, until
from .network import GATEWAY, Host, ip

PUBLIC = "198.51.100"
FLOATING_IP = f"{PUBLIC}.100"
METADATA = "169.254.169.254"
HOOKS = Path("/etc/seaworthy/floating-ip.d")
TOKEN = "secret-token"


def attach_to_router(host, outer, address):
    """Gives `host` an `eth0` with a routed address, and its default route."""
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    ip(f"link add {outer} up type veth peer name eth0 netns {host.name}")
    ip(f"address add {GATEWAY}/32 dev {outer}")
    ip(f"route add {address}/32 dev {outer}")
    ip(f"-n {host.name} address add {address}/32 dev eth0")
    ip(f"-n {host.name} link set eth0 up")
    ip(f"-n {host.name} route add default via {GATEWAY} dev eth0 onlink")


class TwoInterfaces(Host):
    """A public interface with the default route, and a private network for the cluster."""

    subnet = "10.0.0"

    def connect(self):
        self.public_link, self.public_address = f"{self.name}-public", f"{PUBLIC}.{self.number}"
        attach_to_router(self, self.public_link, self.public_address)
        ip(f"address replace {self.subnet}.254/24 dev lan")
        self.attach_to_lan("eth1")

    def set_public_link(self, is_up):
        ip(f"link set {self.public_link} {'up' if is_up else 'down'}")
        if is_up:
            ip(f"route replace {self.public_address}/32 dev {self.public_link}")

    def remove(self):
        ip(f"link delete {self.public_link}")
        super().remove()


class BehindNat(Host):
    """Alone in its private network, behind 1:1 NAT. Nobody outside reaches its private address."""

    subnet = PUBLIC

    def connect(self):
        self.inside_address = inside = f"10.{self.number}.0.5"
        attach_to_router(self, self.name, inside)
        ip(f"route add {self.address}/32 dev {self.name}")
        to_inside = f"ip daddr {self.address} dnat to {inside}"
        run("nft", "-f", "-", stdin=f"""table ip nat_{self.name} {{
            chain private {{ type filter hook prerouting priority raw; ip daddr {inside} drop; }}
            chain incoming {{ type nat hook prerouting priority -100; {to_inside}; }}
            chain local {{ type nat hook output priority -100; {to_inside}; }}
            chain outgoing {{ type nat hook postrouting priority 100; ip saddr {inside} snat to {self.address}; }}
        }}""")

    def remove(self):
        run("nft", f"delete table ip nat_{self.name}")
        super().remove()


class WireGuard(Host):
    """One of up to three servers in a WireGuard mesh, with 30 ms of round trip between any two.

    The tunnels pass through a relay in this process, because not all kernels have `netem`.
    """

    subnet = "10.9.0"
    DELAY_SECONDS, PORT, NUMBERS = 0.015, 51820, (1, 2, 3)
    relays = {}

    def connect(self):
        attach_to_router(self, self.name, f"{PUBLIC}.{self.number}")
        # The control sockets of all namespaces are in one directory.
        device = f"wg{self.number}"
        self.daemon = subprocess.Popen([*self.wrapper, "wireguard-go", "--foreground", device],
                                       stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        until("WireGuard starts", lambda: shell(f"ip -n {self.name} link show {device}")[0] == 0)

        settings = f"[Interface]\nPrivateKey={self.key(self.number)}\nListenPort={self.PORT}\n"
        for peer in set(self.NUMBERS) - {self.number}:
            public_key = run("wg", "pubkey", stdin=self.key(peer)).strip()
            settings += (f"[Peer]\nPublicKey={public_key}\nAllowedIPs={self.subnet}.{peer}/32\n"
                         f"Endpoint={GATEWAY}:{self.relay_port(self.number, peer)}\n")
        Path(f"{device}.conf").write_text(settings)
        until("WireGuard is configured", lambda: shell(f"wg setconf {device} {device}.conf")[0] == 0)
        ip(f"-n {self.name} address add {self.address}/24 dev {device}")
        ip(f"-n {self.name} link set {device} up")

    def remove(self):
        self.daemon.kill()
        self.daemon.wait()
        super().remove()

    @staticmethod
    def key(number):
        return base64.b64encode(bytes([8 * number]) * 32).decode()

    @classmethod
    def relay_port(cls, *numbers):
        """The port of the relay between two servers. Starts it at the first call."""
        pair = tuple(sorted(numbers))
        if pair not in cls.relays:
            cls.relays[pair] = relay = socket.socket(type=socket.SOCK_DGRAM)
            relay.bind((GATEWAY, 0))
            first, second = (f"{PUBLIC}.{number}" for number in pair)
            delay_datagrams(relay, {first: (second, cls.PORT), second: (first, cls.PORT)}, cls.DELAY_SECONDS)
        return cls.relays[pair].getsockname()[1]


def delay_datagrams(relay, targets, seconds):
    """Forwards each datagram to the target for its sender's address, after a delay."""
    waiting = queue.SimpleQueue()

    def receive():
        while True:
            data, (sender, _) = relay.recvfrom(65536)
            if sender in targets:
                waiting.put((time.monotonic() + seconds, data, targets[sender]))

    def send():
        while True:
            due, data, target = waiting.get()
            time.sleep(max(0, due - time.monotonic()))
            with contextlib.suppress(OSError):
                relay.sendto(data, target)

    for work in receive, send:
        threading.Thread(target=work, daemon=True).start()


@contextlib.contextmanager
def hook_settings(**settings):
    """Writes `NAME.conf` for each keyword. Machines that boot afterwards see these files."""
    is_new = not HOOKS.parent.exists()
    HOOKS.parent.mkdir(exist_ok=True)
    run("mount", "-t", "tmpfs", "-o", "mode=755", "none", HOOKS.parent)
    try:
        HOOKS.mkdir()
        for name, text in settings.items():
            (HOOKS / f"{name}.conf").touch(0o600)
            (HOOKS / f"{name}.conf").write_text(text)
        yield
    finally:
        run("umount", HOOKS.parent)
        if is_new:
            os.rmdir(HOOKS.parent)


class Provider:
    """The documented requests of Hetzner Cloud, DigitalOcean and Cloudflare that the hooks use.

    A server's id is its number. `assigned` is the id that has the floating IP, and `records` are
    those of the DNS zone `z1`. Enter it before the machines boot.
    """

    def __init__(self):
        self.assigned, self.records, self.servers = None, [], []

    def __enter__(self):
        ip(f"address add {METADATA}/32 dev lo")
        self.servers = [ThreadingHTTPServer(address, Handler) for address in [(METADATA, 80), (GATEWAY, 0)]]
        for server in self.servers:
            server.provider = self
            threading.Thread(target=server.serve_forever, daemon=True).start()

        url = f"http://{GATEWAY}:{self.servers[1].server_port}"
        self.settings = hook_settings(**{name: f"TOKEN={TOKEN}\nZONE_ID=z1\nAPI_URL={url}/{name}\n"
                                         for name in ["hetzner", "digitalocean", "cloudflare"]})
        self.settings.__enter__()
        return self

    def __exit__(self, *failure):
        self.settings.__exit__(*failure)
        for server in self.servers:
            server.shutdown()
            server.server_close()
        ip(f"address delete {METADATA}/32 dev lo")

    def assign(self, number):
        self.assigned = number
        shell(f"ip route replace {FLOATING_IP}/32 via {PUBLIC}.{number} dev m{number}-public onlink")

    def unassign(self):
        self.assigned = None
        ip(f"route delete {FLOATING_IP}/32")

    def hetzner(self, method, path, query, body):
        match method, path:
            case "GET", ["floating_ips"] if query["page"] == ["1"]:
                other = {"id": 6, "ip": "2001:db8:0:1::/64", "server": None}
                return 200, {"floating_ips": [other], "meta": {"pagination": {"next_page": 2}}}
            case "GET", ["floating_ips"]:
                own = {"id": 7, "ip": FLOATING_IP, "server": self.assigned}
                return 200, {"floating_ips": [own], "meta": {"pagination": {"next_page": None}}}
            case "POST", ["floating_ips", "7", "actions", "assign"]:
                self.assign(body["server"])
                return 201, {"action": {"id": 13, "status": "running"}}
            case "GET", ["actions", "13"]:
                return 200, {"action": {"id": 13, "status": "success", "error": None}}

    def digitalocean(self, method, path, _, body):
        if path[:2] != ["reserved_ips", FLOATING_IP]:
            return None
        match method, path[2:]:
            case "GET", []:
                return 200, {"reserved_ip": {"droplet": self.assigned and {"id": self.assigned}}}
            case "POST", ["actions"] if body["type"] == "assign" and body["droplet_id"] != self.assigned:
                self.assign(body["droplet_id"])
                return 201, {"action": {"id": 13, "status": "in-progress"}}
            case "GET", ["actions", "13"]:
                return 200, {"action": {"id": 13, "status": "completed"}}

    def cloudflare(self, method, path, query, body):
        match method, path:
            case "GET", ["zones", "z1", "dns_records"]:
                found = [it for it in self.records if [[it["type"]], [it["name"]]] == [query["type"], query["name"]]]
                return 200, {"success": True, "result": found}
            case "POST", ["zones", "z1", "dns_records"]:
                self.records.append(body | {"id": str(len(self.records))})
                return 200, {"success": True, "result": self.records[-1]}
            case "PATCH", ["zones", "z1", "dns_records", record]:
                self.records[int(record)].update(body)
                return 200, {"success": True, "result": self.records[int(record)]}


class Handler(BaseHTTPRequestHandler):
    def respond(self):
        url = urlsplit(self.path)
        _, api, *path = url.path.split("/")
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"] or 0)) or "null")

        if url.path in ("/hetzner/v1/metadata/instance-id", "/metadata/v1/id"):
            status, response = 200, int(self.client_address[0].rsplit(".", 1)[1])
        elif self.headers["Authorization"] != f"Bearer {TOKEN}":
            status, response = 401, {"message": "unauthorized"}
        else:
            found = getattr(self.server.provider, api)(self.command, path, parse_qs(url.query), body)
            status, response = found or (404, {"message": "not found"})

        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(json.dumps(response).encode())

    do_GET = do_POST = do_PATCH = respond
