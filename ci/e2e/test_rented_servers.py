"""The networks of docs/operate/rented-servers.md, and the hooks that move an address in them."""

import contextlib
import socket
import ssl
import subprocess
import urllib.request
from pathlib import Path

import pytest

from harness import Failure, expect, registry, rented, run, shell, until
from harness.machines import Machine
from harness.network import GATEWAY
from harness.outages import public_link_down
from harness.rented import FLOATING_IP, PUBLIC, BehindNat, Provider, TwoInterfaces, WireGuard

NAME = "app.example.test"
WEB = """
name: s
services:
  web: {image: 'hello:1', ports: ['8080:80'], deploy: {replicas: 3}}
"""
WITH_DATABASE = WEB + """  db: {image: 'hello:1', volumes: ['rows:/rows']}
volumes: {rows: }
"""


def push_image():
    layer = registry.Layer().add("www/index.html", "hello")
    registry.push("library/hello:1", layer, Cmd=["httpd", "-f", "-h", "/www"], StopSignal="SIGKILL")


def deploy(cluster):
    push_image()
    cluster.apply(WEB)


def serves(address):
    try:
        with urllib.request.urlopen(f"http://{address}:8080/", timeout=1) as response:
            return response.read() == b"hello"
    except OSError:
        return False


def floating_ip(cluster):
    return cluster.json("floating-ip ls")["floating_ips"][0]


def wait_for_probes(cluster):
    until("probes reach the holder", lambda: floating_ip(cluster)["is_reached"])


def check_database_fails_over(cluster):
    """Runs its commands inside a machine, because the test may have no route to the cluster."""
    def cli(machine, arguments, prints="", seconds=0):
        return machine.inside(f"cd {Path.cwd()} && {machine.command} {arguments}", prints, seconds)

    push_image()
    Path("compose.yaml").write_text(WITH_DATABASE)
    m1 = cluster["m1"]
    cli(m1, "apply --wait --replicate-volumes")
    cli(m1, "service exec s-db -- sh -c 'echo 42 > /rows/a; sync'")
    cli(m1, "cluster health", "everything is healthy", 90)

    owner = next(machine for machine in cluster if f" {machine.name} " in cli(m1, "service ps s-db"))
    owner.power_off()
    survivor = cluster.running()[0]
    cli(survivor, "service exec s-db -- cat /rows/a", "42", 60)
    cli(survivor, "service exec s-web -- timeout 3 wget -qO- http://db/", "hello", 30)


@pytest.fixture
def provider(workdir):
    with Provider() as provider:
        yield provider


def test_init_prefers_the_private_network(new_cluster):
    cluster = new_cluster(topology=TwoInterfaces)
    m1 = cluster["m1"]
    assert "private network of eth1" in m1.log()
    for machine in cluster:
        m1.cli("cluster members", f"{machine.address}:8101")
        for port in 8001, 8101, 8201, 2379, 9092:
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection((machine.host.public_address, port), 3)

    deploy(cluster)
    for path in "8201/health", "8201/metrics", "8001/health", "8001/metrics":
        for scheme in "http", "https":
            assert "s-web" not in shell(f"curl -sk {scheme}://{m1.address}:{path}")[1]
    key = m1.json("api-key create prometheus --grant read")["key"]
    expect('service="s-web"', f"curl -sk -H 'Authorization: Bearer {key}' https://{m1.address}:8001/v1/nodes/m2/metrics", 20)


def test_a_cluster_behind_nat(new_cluster):
    cluster = new_cluster(topology=BehindNat, flags="--address {address}")
    m1 = cluster["m1"]
    tls = ssl.create_default_context(cadata=m1.cli("cluster ca"))
    for name in m1.address, m1.host.inside_address:
        with socket.create_connection((m1.address, 8001), 10) as plain:
            tls.wrap_socket(plain, server_hostname=name).close()
    check_database_fails_over(cluster)


def test_an_address_that_does_not_lead_to_the_machine_is_refused(workdir):
    machine = Machine(1, topology=BehindNat)
    with pytest.raises(Failure, match=f"does not have the address {PUBLIC}.9"):
        machine.boot(f"init --address {PUBLIC}.9")
    machine.power_off()


def test_a_cluster_on_wireguard(new_cluster):
    check_database_fails_over(new_cluster(topology=WireGuard))


@pytest.mark.parametrize("hook", ["hetzner", "digitalocean"])
def test_a_floating_ip_leaves_a_failed_public_link(hook, provider, new_cluster):
    cluster = new_cluster(topology=TwoInterfaces)
    deploy(cluster)
    first = cluster[cluster.json(f"floating-ip add {FLOATING_IP} --hook {hook}")["holder"]]
    assert provider.assigned == first.number and serves(FLOATING_IP)
    wait_for_probes(cluster)

    provider.unassign()
    until("the hook runs again", lambda: serves(FLOATING_IP), 20)

    def tasks():
        return {task["id"] for task in cluster.json("stack ps s")["tasks"]}

    before = tasks()
    with public_link_down(first):
        until("the address moves", lambda: provider.assigned != first.number and serves(FLOATING_IP), 30)
        until("health names the machine", lambda: f"{PUBLIC}.{first.number}" in first.try_cli("cluster health")[1])
    assert tasks() == before


def test_health_warns_of_standbys_with_a_wrong_token(provider, new_cluster):
    cluster = new_cluster(topology=TwoInterfaces)
    deploy(cluster)
    holder = cluster[cluster.json(f"floating-ip add {FLOATING_IP} --hook hetzner")["holder"]]

    settings = rented.HOOKS / "hetzner.conf"
    settings.write_text(settings.read_text().replace(rented.TOKEN, " revoked"))
    for machine in cluster:
        if machine is not holder:
            machine.power_off()
            machine.boot()
    until("health warns", lambda: f"only {holder.name} can hold it" in holder.try_cli("cluster health")[1], 60)
    assert serves(FLOATING_IP)
    assert all("revoked" not in machine.log() for machine in cluster)

    settings.write_text(settings.read_text().replace("revoked", rented.TOKEN))
    until("the standbys are back", lambda: len(floating_ip(cluster)["candidates"]) == 3, 60)


def test_a_record_at_cloudflare_follows_the_holder(provider, new_cluster):
    cluster = new_cluster(topology=TwoInterfaces)
    deploy(cluster)
    for arguments, reason in [(NAME, "needs a hook"), (f"{NAME} --hook hetzner", "needs an address"),
                              (f"{NAME} --hook rfc2136", "rfc2136.conf")]:
        code, output = cluster["m1"].try_cli(f"floating-ip add {arguments}")
        assert code != 0 and reason in output, output

    first = cluster[cluster.json(f"floating-ip add {NAME} --hook cloudflare")["holder"]]
    (record,) = provider.records
    assert (record["name"], record["content"]) == (NAME, first.host.public_address)

    before = record["content"]
    first.power_off()
    until("the record changes", lambda: record["content"] != before, 30)
    assert serves(record["content"]) and len(provider.records) == 1


@contextlib.contextmanager
def name_server():
    """BIND with the zone of `NAME`, as the resolver of the machines that boot afterwards."""
    here = Path.cwd()
    Path("tsig.key").write_text(run("tsig-keygen", "seaworthy"))
    Path("zone").write_text(f"$TTL 1\n@ SOA ns admin 1 60 60 60 1\n@ NS ns\nns A {GATEWAY}\nalias CNAME ns\n")
    Path("named.conf").write_text(f"""include "{here}/tsig.key"; controls {{ }};
        options {{ directory "{here}"; pid-file none; session-keyfile none; recursion no;
                   listen-on {{ {GATEWAY}; }}; listen-on-v6 {{ none; }}; }};
        zone "example.test" {{ type primary; file "zone"; update-policy {{ grant seaworthy zonesub A; }}; }};""")
    Path("resolv.conf").write_text(f"nameserver {GATEWAY}\n")

    with contextlib.ExitStack() as cleanup, open("named.log", "w") as log:
        server = cleanup.enter_context(subprocess.Popen(["named", "-g", "-n1", "-c", "named.conf"], stderr=log))
        cleanup.callback(server.kill)
        expect(GATEWAY, f"dig +short @{GATEWAY} ns.example.test", 20)
        run("mount", "--bind", "resolv.conf", "/etc/resolv.conf")
        cleanup.callback(run, "umount", "/etc/resolv.conf")
        cleanup.enter_context(rented.hook_settings(rfc2136=f"SERVER={GATEWAY}\nKEY_FILE={here}/tsig.key\n"))
        yield


def test_a_record_in_bind_follows_the_holder(workdir, new_cluster):
    def target():
        return run("dig", "+short", f"@{GATEWAY}", NAME).strip()

    with name_server():
        cluster = new_cluster(topology=BehindNat, flags="--address {address}")
        deploy(cluster)
        first = cluster[cluster.json(f"floating-ip add {NAME} --hook rfc2136")["holder"]]
        assert target() == first.address and serves(NAME)
        code, output = first.try_cli("floating-ip add alias.example.test --hook rfc2136")
        assert code != 0 and "see the worker's log" in output, output
        wait_for_probes(cluster)

        run("nsupdate", "-k", "tsig.key", stdin=f"server {GATEWAY}\nupdate delete {NAME} A\nsend\n")
        until("the hook runs again", lambda: target() == first.address, 20)

        first.power_off()
        until("the name moves", lambda: target() != first.address and serves(NAME), 30)
        cluster.cli(f"floating-ip rm {NAME}", "removed")
