"""Notifications over real HTTP and HTTPS. The simulator's scenario `webhooks` has more faults."""

import http.server
import json
import os
import re
import ssl
import threading
from pathlib import Path

import pytest

from harness import network, shell, until
from harness.machines import Machine


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        self.server.requests.append((self.path, self.headers, body))
        self.send_response_only(307 if self.path == "/moved" else 200)
        self.send_header("Location", "/elsewhere")
        self.end_headers()


class Receiver:
    """Listens on the LAN. HTTPS has the registry's name and certificate, which machines trust."""

    def __init__(self):
        self.requests = []
        self.servers = [http.server.ThreadingHTTPServer((network.GATEWAY, 0), Handler) for _ in range(2)]
        plain, secure = self.servers
        certificate, tls = Path(os.environ["SSL_CERT_FILE"]), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificate, certificate.with_suffix(".key"))
        secure.socket = tls.wrap_socket(secure.socket, server_side=True)
        self.http = f"http://{network.GATEWAY}:{plain.server_port}"
        self.https = f"https://me:hidden-password@index.docker.io:{secure.server_port}"
        self.wrong_name = f"https://{network.GATEWAY}:{secure.server_port}"
        for server in self.servers:
            server.requests = self.requests
            threading.Thread(target=server.serve_forever, daemon=True).start()

    def at(self, wanted):
        return [(headers, body) for path, headers, body in self.requests if path == wanted]

    def statuses(self, kind):
        groups = [json.loads(body) for _, body in self.at("/alertmanager")]
        return [group["status"] for group in groups if group["groupLabels"]["kind"] == kind]


@pytest.fixture
def receiver(lan):
    receiver = Receiver()
    yield receiver
    for server in receiver.servers:
        server.shutdown()
        server.server_close()


@pytest.mark.smoke
def test_each_format_is_delivered_and_urls_stay_secret(new_cluster, receiver):
    (machine,) = new_cluster(1)
    for name in ["alertmanager", "slack", "ntfy", "heartbeat"]:
        url = receiver.https if name == "ntfy" else receiver.http
        machine.cli(f"webhook set {name} - --format {name} --cluster-name prod <<< {url}/{name}")
        machine.cli(f"webhook test {name}", "accepted")
    assert receiver.statuses("test") == ["firing", "resolved"]
    assert "this is a test" in json.loads(receiver.at("/slack")[0][1])["text"]
    headers, body = receiver.at("/ntfy")[0]
    assert "prod" in headers["X-Title"] and "alerts.md#seaworthytest" in body
    assert headers["Authorization"] == "Basic bWU6aGlkZGVuLXBhc3N3b3Jk"

    for url, reason in [(f"{receiver.http}/moved", "status 307"), (receiver.wrong_name, "untrusted"),
                        (f"http://{network.GATEWAY}:1/", "refused")]:
        machine.cli(f"webhook set broken {url}")
        code, output = machine.try_cli("webhook test broken")
        assert code != 0 and reason in output and network.GATEWAY not in output, output
    for command in ["webhook ls", "secret ls", "events --audit"]:
        assert "hidden-password" not in machine.cli(f"{command} --output json")
    assert shell(f"grep -rls hidden-password {machine.home}")[1].strip() == ""


def test_lost_quorum_is_reported_after_a_restart_and_resolved(cluster, receiver):
    cluster.cli(f"webhook set ops {receiver.http}/alertmanager --failures-only")
    cluster.cli(f"webhook set broken {receiver.http}/moved --format heartbeat")
    until("health names the webhook", lambda: "webhook broken fails" in cluster["m1"].try_cli("cluster health")[1],
          90, pause=3)
    cluster.cli("webhook rm broken")

    for machine in cluster:
        machine.power_off()
    cluster["m1"].boot()
    until("lost quorum is reported", lambda: receiver.statuses("no_leader"), 90)
    cluster["m2"].boot()
    until("the dead machine is reported", lambda: receiver.statuses("manager_unreachable"), 120)
    until("lost quorum is resolved", lambda: "resolved" in receiver.statuses("no_leader"), 120)
    assert receiver.statuses("no_leader") == ["firing", "resolved"]
    assert receiver.statuses("manager_unreachable") == ["firing"]


def test_the_forced_recovery_of_the_handbook_ends_the_incident(cluster, receiver):
    m1, m2, m3 = cluster
    cluster.cli(f"webhook set ops {receiver.http}/alertmanager --failures-only")
    m2.cli("webhook ls")
    m1.wipe()
    m3.power_off()
    until("lost quorum is reported", lambda: receiver.statuses("no_leader"), 90)
    m2.power_off()
    for machine in m2, m3:
        (machine.data / "manager").rename(machine.home / "old")
    m2.cli(f"cluster recover m2/old m3/old --config {m2.data}/node.toml --yes")
    m2.boot()
    m2.cli("backup adopt --yes", seconds=60)
    m2.cli("node rm --force m1")
    join = re.search(r"seaworthy (join .*)", m2.cli("cluster invite"))[1]
    m3.boot(join)
    cluster.machines.append(Machine(4))
    cluster["m4"].boot(join)
    m2.cli("cluster health", "quorum OK (3/3)", 60)
    until("lost quorum is resolved", lambda: "resolved" in receiver.statuses("no_leader"), 120)
