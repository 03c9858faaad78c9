"""A machine that is not empty: it has a firewall, IPv6, and disks that may be missing."""

import socket

import pytest

from harness import Failure, expect, registry, run, shell, until
from harness.network import GATEWAY, ip

STACK = "name: s\nservices: {app: {image: site, ports: ['8080:80']}, db: {image: site}}"
OUTSIDE = f"service exec s-app -- timeout 2 nc {GATEWAY} 5000 -e true"
IPTABLES = """{0} -F; {0} -A INPUT -i lo -j ACCEPT; {0} -A INPUT -p tcp --dport 8001 -j ACCEPT
    {0} -P INPUT DROP; {0} -A FORWARD -p tcp --dport 443 -d %s -j DROP; {0} -A FORWARD -j REJECT""" % GATEWAY
NFTABLES = """nft 'flush ruleset; table inet own {
    chain in { type filter hook input priority 0; policy drop; iif lo accept; tcp dport 8001 accept; }
    chain through { type filter hook forward priority 0; policy drop; ip daddr %s tcp dport 443 drop; }
    chain out { type filter hook output priority 0; policy drop; oif { lo, eth0 } accept; }
}'""" % GATEWAY
BLOCK = """nft 'table inet block { chain own { type filter hook %s priority 0; iifname "swb*" drop; }; }'"""


@pytest.fixture
def single(new_cluster):
    layer = registry.Layer().add("www/index.html", "hello")
    registry.push("library/site:latest", layer, Cmd=["sh", "-c", "trap exit TERM; httpd -f -h /www & wait"])
    return new_cluster(size=1)


@pytest.mark.parametrize("load, show", [
    pytest.param(IPTABLES.format("iptables-nft"), "iptables-nft -S", id="iptables-nft"),
    pytest.param(IPTABLES.format("iptables-legacy"), "iptables-legacy -S", id="iptables-legacy"),
    pytest.param(NFTABLES, "nft list table inet own", id="nftables"),
])
def test_a_firewall_is_opened_only_for_the_bridge(single, load, show):
    m1 = single["m1"]
    single.apply(STACK)
    for _reload in range(2):
        m1.inside(load)
        m1.cli(OUTSIDE, seconds=30)
        m1.cli("service exec s-app -- timeout 2 wget -qO- http://db", "hello", 30)
    assert m1.try_cli(OUTSIDE.replace("5000", "443"))[0] != 0, "the operator's rule is bypassed"
    assert shell(f"curl -s -m 1 {m1.address}:8080")[0] != 0, "a port was opened"
    m1.cli("cluster health")
    assert "swb" in m1.inside(show)
    m1.quit()
    until("the machine stops", lambda: not m1.is_running())
    assert "swb" not in run(*m1.host.wrapper, *show.split())


@pytest.mark.parametrize("hook, message", [("forward", "other machines"), ("input", "services")])
def test_a_rule_that_blocks_containers_is_reported(single, hook, message):
    m1, message = single["m1"], f"containers cannot reach {message}"
    single.apply(STACK)
    m1.inside(BLOCK % hook)
    expect(message, f"! {m1.command} cluster health", 60)
    with pytest.raises(Failure, match=message):
        m1.inside(f"timeout 60 env {m1.command} init --port-base 7000 --data-dir {m1.home}/other")
    m1.inside("nft delete table inet block")
    m1.cli("cluster health", seconds=60)


def test_the_check_of_init_leaves_the_network_unchanged(single):
    m1, forwarding = single["m1"], "/proc/sys/net/ipv4/ip_forward"
    show = f"cat {forwarding}; nft list ruleset; ip -brief link"
    before = m1.inside(f"echo 0 >{forwarding}; {BLOCK % 'forward'}; {show}")
    with pytest.raises(Failure, match="cannot reach other machines"):
        m1.inside(f"timeout 60 env {m1.command} init --port-base 7000 --data-dir {m1.home}/other")
    assert m1.inside(show) == before


def test_published_ports_serve_both_families(single):
    m1 = single["m1"]
    ip("address replace 2001:db8::fe/64 dev lan nodad")
    m1.inside("ip address add 2001:db8::1/64 dev eth0 nodad; echo 1 >/proc/sys/net/ipv6/bindv6only")
    registry.push("library/echo:latest", registry.Layer().copy("/usr/bin/socat"),
                  Cmd=["socat", "UDP4-RECVFROM:7,fork", "EXEC:cat"])
    single.apply(STACK.replace("db: {image: site}", "echo: {image: echo, ports: ['7007:7/udp']}"))
    for family, address in (socket.AF_INET, m1.address), (socket.AF_INET6, "2001:db8::1"):
        host = f"[{address}]" if family == socket.AF_INET6 else address
        expect("hello", f"curl -sS -m 5 'http://{host}:8080'", 30)
        with socket.socket(family, socket.SOCK_DGRAM) as client:
            client.settimeout(1)
            client.connect((address, 7007))
            until("an echo", lambda: client.send(b"ping") and client.recv(9) == b"ping", 30, ignore=[OSError])
    for ports, has_ipv6 in ("'0.0.0.0:8080:80'", False), ("'0.0.0.0:8080:80', '[::]:8080:80'", True):
        single.apply(STACK.replace("'8080:80'", ports))
        ipv6 = f"{'' if has_ipv6 else '!'} curl -s -m 5 'http://[2001:db8::1]:8080'"
        expect("hello", f"{ipv6} && curl -sS -m 5 {m1.address}:8080 && {ipv6}", 30)


def test_published_ports_work_without_ipv6(single):
    single["m1"].inside("echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6")
    single.apply(STACK)
    expect("hello", f"curl -sS -m 5 {single['m1'].address}:8080", 30)


def test_a_task_waits_for_the_disk_of_its_path(single, workdir):
    m1, mount = single["m1"], f"mount --bind {workdir}/disk {workdir}/srv"
    expect("", "mkdir -p disk/db srv/db; echo 1000 orders >disk/db/rows")
    m1.inside(mount)
    single.apply(STACK.replace("ports:", f"volumes: ['{workdir}/srv/db:/www'], ports:"))
    m1.power_off()
    m1.boot()
    m1.cli("service ps s-app --output json", f"is not mounted at {workdir}/srv", 60)
    m1.inside(mount)
    expect("1000 orders", f"curl -sS -m 5 {m1.address}:8080/rows", 90)


def test_a_shutdown_starts_the_replacement_of_a_compose_service_first(cluster):
    registry.push("library/site:latest", registry.Layer(), Cmd=["sleep", "9999"], StopSignal="SIGKILL")
    cluster.apply("name: s\nservices: {app: {image: site}}")
    leaving = cluster[cluster.json("service ps s-app")["tasks"][0]["node"]]
    leaving.quit()
    until("the machine stops", lambda: not leaving.is_running(), 90)
    events = cluster.cli("events", "task.stop_requested", 30).split("node.shutdown")[1]
    assert events.index("task.running") < events.index("task.stop_requested"), events
