"""Clients enter through HAProxy or a floating IP, and notice no reboot. Needs Debian's haproxy and nginx."""

import contextlib
import http.client
import subprocess
import threading
from pathlib import Path

from harness import expect, registry, until
from harness.network import GATEWAY, SUBNET

NGINX = """user root; daemon off; error_log stderr; events {}
http { access_log off; server {
    location / { return 200 "[$http_x_forwarded_for $http_x_forwarded_proto]"; }
    location /slow { limit_rate 200; return 200 "%s"; }
} }""" % ("x" * 900)
STACK = "name: s\nservices: {web: {image: 'origin:1', ports: ['8080:80'], x-routes: ['*=80', '*:8081=80']}}"
# By HAProxy's port: its settings, the machines' port, and their options.
LISTENERS = {
    9001: ("mode tcp", 80, "send-proxy"),
    9002: ("mode tcp", 80, "send-proxy-v2 check-send-proxy proxy-v2-options crc32c"),
    9003: ("mode tcp", 8080, "send-proxy-v2"),
    9004: ("mode http\noption forwardfor\nhttp-request set-header X-Forwarded-Proto https", 8081, ""),
}


def deploy(cluster):
    layer = registry.Layer().copy("/usr/sbin/nginx").dirs("var/lib/nginx").add("etc/nginx/nginx.conf", NGINX)
    registry.push("library/origin:1", layer, Cmd=["/usr/sbin/nginx"])  # SIGTERM drops its open requests.
    cluster.apply(STACK)


@contextlib.contextmanager
def haproxy(cluster):
    lines = ["global", "maxconn 200", "defaults", "retries 0", "option httpchk"]
    lines += [f"timeout {name} 20s" for name in ("connect", "client", "server", "check")]
    for port, (settings, target, options) in LISTENERS.items():
        lines += [f"listen p{port}", f"bind 127.0.0.1:{port}", settings]
        lines += [f"default-server check port 8299 inter 500ms {options}"]
        lines += [f"server {machine.name} {machine.address}:{target}" for machine in cluster]
    Path("haproxy.cfg").write_text("\n".join(lines) + "\n")
    with subprocess.Popen(["haproxy", "-db", "-f", "haproxy.cfg"]) as process:
        try:
            yield
        finally:
            process.kill()


def reboot_under_load(machine, host, routes, published):
    """Sends POSTs without retries. Connections to routes are kept alive. Slow responses take 5 s."""
    done, results = threading.Event(), []

    def send(port, path="/"):
        connection = http.client.HTTPConnection(host, port, timeout=20)
        while not done.wait(0.05):
            try:
                connection.request("POST", path, headers={"Connection": "close"} if port == published else {})
                response = connection.getresponse()
                response.read()
                results.append((port, response.status))
            except (OSError, http.client.HTTPException) as error:
                results.append((port, error))
                connection.close()

    clients = [threading.Thread(target=send, args=[port]) for port in [*routes * 3, published]]
    clients += [threading.Thread(target=send, args=[port, "/slow"]) for port in (routes[0], published)]
    for client in clients:
        client.start()
    try:
        until("the clients run", lambda: len(results) > 20)
        machine.quit()
        until("the machine is off", lambda: not machine.is_running(), 90)
        machine.power_off()
        machine.boot()
        done.wait(3)
    finally:
        done.set()
        for client in clients:
            client.join()
    print(f"{len(results)} requests during the reboot of {machine.name}")
    assert [result for result in results if result[1] != 200] == []


def machine_of_task(cluster):
    tasks = cluster.json("service ps s-web")["tasks"]
    return cluster[next(task["node"] for task in tasks if task["state"] == "running")]


def expect_health(machine, status):
    expect(status, f"curl -s -m 3 -w '%{{http_code}}' {machine.address}:8299/", 20)


def test_haproxy_names_clients_and_follows_health(cluster):
    deploy(cluster)
    forge = "curl -s -m 10 -H 'X-Forwarded-For: 6.6.6.6'"
    expect(f"[{GATEWAY} http]", f"{forge} {cluster['m1'].address}:8081", 20)
    cluster.cli(f"cluster balancer on --drain 5s --trusted-proxies {SUBNET}.0/24"
                f" --proxy-protocol-from {GATEWAY} --proxy-protocol-ports 80,8080")
    for machine in cluster:
        expect_health(machine, "200")
    with haproxy(cluster):
        for port, scheme in (9001, "http"), (9002, "http"), (9004, "https"):
            expect(f"[127.0.0.7 {scheme}]", f"{forge} --interface 127.0.0.7 127.0.0.1:{port}", 10)
        reboot_under_load(machine_of_task(cluster), "127.0.0.1", [9002, 9004], 9003)

    first, *others = cluster
    for verb, status in ("drain", "503"), ("activate", "200"):
        cluster.cli(f"node {verb} {first.name}")
        expect_health(first, status)
    for machine in [*others, first]:
        expect_health(machine, "200")


def test_an_isolated_machine_is_healthy_only_with_a_task(cluster):
    deploy(cluster)
    cluster.cli("cluster balancer on")
    for machine in cluster:
        expect_health(machine, "200")
    home = machine_of_task(cluster)
    idle, third = (machine for machine in cluster if machine is not home)
    idle.host.drop_from([home.host, third.host])
    expect_health(idle, "503")
    expect_health(third, "200")
    third.power_off()
    until("quorum is lost", lambda: home.try_cli("service ls")[0] != 0)
    expect_health(home, "200")


def test_reboots_behind_a_floating_ip_fail_no_request(cluster):
    deploy(cluster)
    address = f"{SUBNET}.100"
    cluster.cli(f"floating-ip add {address}")
    expect("http]", f"curl -s -m 3 {address}", 30)
    holder = next(machine for machine in cluster if address in machine.inside("ip address"))
    for machine in {holder, machine_of_task(cluster)}:
        reboot_under_load(machine, address, [80], 8080)
