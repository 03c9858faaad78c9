"""Names, ports, routes and isolation of containers, across machines and on one with `dev`.

Starting a cluster takes longer than most checks, so a test has several steps.
"""

import contextlib
import ctypes
import json
import re
import shlex
import socket
import ssl
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from signal import SIGKILL, SIGQUIT, SIGSTOP, SIGTERM

import pytest

from harness import binary, expect, registry, run, until
from harness.machines import Cluster, descendants
from harness.network import GATEWAY

pytestmark = pytest.mark.smoke
WAIT_S = 90
CURL = "curl -sS --fail-with-body -m 30"
HTTPS = f"{CURL} --resolve web.test:443:127.0.0.1 https://web.test"
# Lists what workers have added to the network of a machine.
LEFTOVERS = "ip netns list; (ip -br link; nft list tables) | grep 'sw[bv]' || true"
UDP_SERVER = """import os, socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("", int(os.environ["PORT"])))
while True:
    server.sendto(os.environ["SEAWORTHY_SLOT"].encode(), server.recvfrom(1)[1])
"""


@pytest.fixture(autouse=True)
def image(lan):
    """`web` serves its host name on the ports 80 and 81, and the client's address as a CGI page."""
    layer = registry.Layer().add("www/cgi-bin/client", "#!/bin/sh\necho; echo $REMOTE_ADDR")
    serve = "hostname > /www/index.html; httpd -p 81 -h /www; exec httpd -f -h /www"
    registry.push("library/web:latest", layer, Cmd=["sh", "-c", serve], StopSignal="SIGKILL")


class Task:
    """The main process of a task. The test enters its namespaces, which needs no manager."""

    def __init__(self, machine, service, slot=1):
        def find():
            for pid in descendants(machine.process.pid):
                with contextlib.suppress(OSError):
                    variables = Path(f"/proc/{pid}/environ").read_text().split("\0")
                    program, *arguments = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
                    is_server = program == sys.executable or (program == "httpd" and "-f" in arguments)
                    if is_server and {f"SEAWORTHY_SERVICE={service}", f"SEAWORTHY_SLOT={slot}"} <= set(variables):
                        return pid, dict(variable.split("=", 1) for variable in variables if variable)

        self.pid, self.variables = until(f"{service}.{slot} runs", find, WAIT_S)

    def run(self, script, prints="", seconds=0):
        enter = f"nsenter --target {self.pid} --net --mount --uts"
        return expect(prints, f"{enter} /bin/sh -c {shlex.quote(script)}", seconds)

    def gets(self, host, page, seconds=WAIT_S):
        return self.run(f"wget -qO- http://{host}", page, seconds)

    def cannot_get(self, host, reason):
        self.run(f"! wget -qO- http://{host}", reason)

    def resolve(self, name):
        return self.run(f"nslookup -type=a {name} | sed -n 's/^Address: //p'", "10.", WAIT_S)

    def gateway(self):
        return self.run("ip route").split()[2]


def udp_socket(pid):
    """A socket in the network namespace of a process."""
    def create():
        with open(f"/proc/{pid}/ns/net") as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
        return socket.socket(type=socket.SOCK_DGRAM)

    with ThreadPoolExecutor() as thread:
        return thread.submit(create).result()


@contextlib.contextmanager
def udp_server(pid, address, respond):
    stopped = threading.Event()

    def serve():
        while not stopped.is_set():
            with contextlib.suppress(TimeoutError):
                request, client = server.recvfrom(512)
                server.sendto(respond(request), client)

    with udp_socket(pid) as server, ThreadPoolExecutor() as thread:
        server.bind(address)
        server.settimeout(0.2)
        thread.submit(serve)
        try:
            yield
        finally:
            stopped.set()


def expect_udp(pid, addresses, start):
    """Sends from one socket to each address in turn. Each response must come from that address."""
    def responses():
        with udp_socket(pid) as client:
            client.settimeout(5)
            for address in addresses:
                client.connect(address)
                client.send(b"?")
                yield client.recv(64)

    until(f"{addresses} respond", lambda: b"".join(responses()).startswith(start), WAIT_S, ignore=[OSError])


def resolve_outside(query):
    """The name server of a machine knows only `outside.test`, as the address of m2."""
    if not query.endswith(b"\x07outside\x04test\0\0\x01\0\x01"):
        return query[:2] + b"\x81\x80" + query[4:]
    record = bytes([0xC0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 192, 0, 2, 2])
    return query[:2] + b"\x81\x80\0\x01\0\x01" + query[8:] + record


def use_loopback_name_server(machine):
    """As with systemd-resolved, containers cannot reach that address themselves."""
    machine.inside("""file=$(readlink -m /etc/resolv.conf)
        [ -e $file ] || install -D /dev/null $file
        echo nameserver 127.0.0.53 > /run/resolv.conf
        mount --bind /run/resolv.conf $file""")


def spec_file(name, node, **spec):
    spec = {"name": name, "placement": {"constraints": [f"node.name == {node}"]}, **spec}
    path = Path(f"{name}.json").resolve()
    path.write_text(json.dumps(spec))
    return path


# --- Two machines ----------


def test_containers_reach_each_other_by_name_across_machines(new_cluster):
    m1, m2 = cluster = new_cluster(size=2, flags="--log info")
    for machine in cluster:
        use_loopback_name_server(machine)

    with udp_server(m1.process.pid, ("127.0.0.53", 53), resolve_outside):
        create_services(m1)
        app, web = Task(m1, "shop-app"), Task(m2, "web")
        names_lead_to_tasks(m1, app, web)
        calls_have_their_callers(m1, app, web)
        only_the_intended_ports_are_open(m1, m2, app)
        tunnels_are_for_workers_only(m1, m2)
        routes_use_the_newest_certificate(m1, m2)
        udp_reaches_published_ports_and_names(m1, m2, app)
        processes_resolve_names(m1)
        restarts_without_managers_change_nothing(m1, m2, app, web)
        workers_without_managers_ask_each_other(m1, m2)

    for machine in cluster:
        stop(machine, "worker", SIGQUIT)
        assert machine.inside(LEFTOVERS) == ""
        until("the proxies exit", lambda: not machine.pids("run-proxy"), WAIT_S)
        machine.power_off()


def stop(machine, subcommand, number):
    machine.kill(subcommand, number)
    until(f"`{subcommand}` exits", lambda: not machine.pids(subcommand), WAIT_S)


def create_services(m1):
    web = spec_file(
        "web", "m2", image="web", replicas=2, restart={"delay_ms": 10},
        health={"check": {"http": {"port": 80, "path": "/"}}},
        ports=[{"host": 80}, {"host": 82, "target": 80, "mode": "loopback"}],
        container={"networks": ["default", "edge"]},
        routes=[{"host": "web.test", "target": 80, "certificate": "pem"}])
    app = spec_file(
        "shop-app", "m1", stack="shop", image="web", container={"networks": ["shop_default", "edge"]},
        ports=[{"host": 8080, "target": 80}, {"host": 81, "mode": "host"}])
    db = spec_file("shop-my-db", "m2", stack="shop", image="web")
    serve = "echo $SEAWORTHY_ADDRESS_2_WEB_81 > index.html; exec busybox httpd -f -p $PORT"
    namesake = spec_file("my-db", "m1", expose=[80], upstreams=["2.web:81"], command=["sh", "-c", serve])
    for path in web, app, db, namesake:
        m1.cli(f"service create -f {path}")


def names_lead_to_tasks(m1, app, web):
    # Two replicas listen on port 80 of m2, and port 80 of m1 leads to both.
    for page in "web-1", "web-2":
        expect(page, f"{CURL} {m1.address}", WAIT_S)

    app.gets("web.seaworthy.internal", "web-")
    for host, page in [("2.web.seaworthy.internal", "web-2"), ("2.web.seaworthy.internal:81", "web-2"),
                       ("1.web.seaworthy.internal", "web-1")]:
        app.gets(host, page, seconds=0)
    app.gets("app", "shop-app-1")
    app.cannot_get("3.web.seaworthy.internal", "bad address")

    # Nothing declares this port. Outside of the stack, the name is that of the process task.
    app.gets("my_db", "shop-my-db-1")
    upstream = web.gets("my-db", "127.0.0.1:")
    m1.inside(f"{CURL} {upstream}", "web-2")
    app.cannot_get("my-db.seaworthy.internal", "bad address")
    web.gets("shop-app:81", "shop-app-1")


def calls_have_their_callers(m1, app, web):
    def pairs(arguments):
        table = m1.cli(f"service traffic {arguments} | sed -n '/^CALLER/,/^$/p'")
        return ", ".join(" ".join(row.split()[:2]) for row in table.splitlines()[1:])

    # A container calls a published port of its own worker, and a port that a service lacks.
    app.gets(f"{m1.address}:8080", "shop-app-1")
    expect("shop-app-1", f"{CURL} {m1.address}:8080")
    web.cannot_get("my-db:99", "wget: ")
    m1.cli("service traffic | grep -E '^web +my-db +[0-9]+ +[1-9]'", seconds=WAIT_S)

    of_shop = "(outside) shop-app, shop-app shop-app, shop-app shop-my-db"
    everything = ("(outside) shop-app, (outside) web, my-db web, shop-app shop-app, shop-app shop-my-db, "
                  "shop-app web, web my-db, web shop-app")
    until("all calls are counted", lambda: pairs("") == everything, WAIT_S)
    assert pairs("my-db") == "my-db web, web my-db"

    # A key does not learn the names of services that it may not read.
    key = m1.json("api-key create shop --grant read:service/shop-")["key"]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(m1, "command", f"SEAWORTHY_ENDPOINTS={m1.address}:8001 SEAWORTHY_API_KEY={key} {m1.command}")
        assert pairs("shop-app") == of_shop
        expect("the permission `read`", f"! {m1.command} service traffic")


def only_the_intended_ports_are_open(m1, m2, app):
    app.gets("outside.test", "web-")

    # A host port keeps the client's address, also serves loopback, and must be free.
    expect(GATEWAY, f"{CURL} {m1.address}:81/cgi-bin/client")
    m1.inside(f"{CURL} 127.0.0.1:81", "shop-app-1")
    m1.inside("busybox httpd -p 22")
    m1.cli("service create ssh --image web --publish 22/host --constraint node.name==m1")
    m1.cli("service ps ssh", "cannot use host port 22", WAIT_S)
    m1.cli("service rm ssh")

    m1.inside(f"{CURL} 127.0.0.1:82", "web-", WAIT_S)
    expect("(7)", f"! {CURL} {m1.address}:82")

    # A container cannot take the address of another one.
    address, gateway = app.run("hostname -i"), app.gateway()
    forged = address.rsplit(".", 1)[0] + ".250"
    app.run(f"ping -c 1 -W 1 {gateway}", seconds=WAIT_S)
    app.run(f"ip address add {forged}/32 dev eth0 && ! ping -c 1 -W 1 -I {forged} {gateway}", "100% packet loss")

    # A neighbor cannot route to a container.
    route = f"{address} via {m1.address}"
    m2.inside(f"ip route add {route} && ! {CURL} -m 1 {address} && ip route delete {route}", "(28)")


def tunnels_are_for_workers_only(m1, m2):
    """Asks for port 80 of `shop-app` as m2 does, with and without its certificate."""
    def saved_task():
        services = json.loads((m2.data / "worker/endpoints.json").read_text())["services"].values()
        return [task for service in services if service["name"] == "shop-app" for task in service["tasks"]]

    (task,) = until("m2 has saved shop-app", saved_task, WAIT_S, ignore=[OSError])
    request = b"\6" + task["task"].to_bytes(8, "big") + (80).to_bytes(2, "big") + b"GET / HTTP/1.0\r\n\r\n"

    def response(wrap):
        received = b""
        with socket.create_connection((m1.address, task["tunnel"]), 30) as plain:
            with contextlib.suppress(ssl.SSLError, ConnectionError), wrap(plain) as stream:
                stream.sendall(request)
                while data := stream.recv(4096):
                    received += data
        return received

    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE
    assert b"HTTP/" not in response(lambda plain: plain)
    assert b"HTTP/" not in response(tls.wrap_socket)
    tls.load_cert_chain(m2.data / "worker/credentials.pem")
    assert b"shop-app-1" in response(tls.wrap_socket)


def https(machine):
    return f"{HTTPS} --cacert {machine.home.parent}/cert"


def routes_use_the_newest_certificate(m1, m2):
    for verb in "create", "update":
        expect("", "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=web.test"
                   " -keyout key -out cert && cat cert key > pem")
        m1.cli(f"secret {verb} pem --from-stdin < pem")
        for machine in m1, m2:
            machine.inside(https(machine), "web-", WAIT_S)

    expect('"pem":{"version":2', f"cat {m1.data}/worker/endpoints.json", WAIT_S)
    private_key = Path("key").read_text().splitlines()[2]
    assert expect("", f"grep -rlsF -e '{private_key}' {m1.data} || true") == ""
    m1.inside(f"! {https(m1)} -H 'Host: other.test'", "no route")
    expect("web", f"! {m1.command} secret rm pem")
    expect("different certificates", f"! {m1.command} service create thief --route web.test/login=80,own -- true")


def udp_reaches_published_ports_and_names(m1, m2, app):
    # Port 80 of TCP belongs to another service.
    slots = spec_file("shop-slots", "m2", stack="shop", replicas=2, command=[sys.executable, "-c", UDP_SERVER],
                      restart={"condition": "never"}, ports=[{"host": 80, "target": 7, "protocol": "udp"}])
    m1.cli(f"service create -f {slots}")
    expect_udp(m2.process.pid, [(m1.address, 80)], (b"1", b"2"))

    first, second = ((app.resolve(f"{slot}.slots"), 7) for slot in (1, 2))
    expect_udp(app.pid, [first, second, first, (m1.address, 80)], b"121")

    # Nothing declares this port of a container on the other machine.
    with udp_server(Task(m2, "shop-my-db").pid, ("", 53), lambda _: b"db"):
        expect_udp(app.pid, [(app.resolve("my-db"), 53)], b"db")


def processes_resolve_names(m1):
    get = f"for name in my-db 2.web.seaworthy.internal outside.test web; do {CURL} $name || echo none; done"
    check = {"exec": {"command": ["getent", "hosts", "1.slots"]}}
    cron = spec_file("shop-cron", "m1", stack="shop", cluster_dns=True,
                     command=["sh", "-c", f"while sleep 1; do echo $({get}) > new; mv new resolved; done"],
                     health={"check": check, "interval_ms": 1000, "timeout_ms": 30_000})
    m1.cli(f"service create -f {cron}")

    expect("", f"grep -x 'shop-my-db-1 web-2 web-. none' {m1.data}/worker/tasks/*/resolved", WAIT_S)
    m1.cli("service exec shop-cron -- getent hosts app", "10.", WAIT_S)
    assert m1.inside("cat /etc/resolv.conf") == "nameserver 127.0.0.53"


def worker_arguments(machine):
    (pid,) = machine.pids("worker")
    return Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1]


def restarts_without_managers_change_nothing(m1, m2, app, web):
    def container_pids():
        return [Task(m1, "shop-app").pid, *(Task(m2, "web", slot).pid for slot in (1, 2))]

    before, address = container_pids(), app.resolve("2.web.seaworthy.internal")
    commands = {machine: shlex.join(worker_arguments(machine)) for machine in (m1, m2)}
    for machine in m1, m2:
        machine.kill(machine.subcommand, SIGSTOP)  # It would restart the nodes.
        stop(machine, "server", SIGKILL)

    # The proxies go on without their workers. The last name has no address on m2 yet.
    stop(m2, "worker", SIGTERM)
    app.gets("2.web.seaworthy.internal", "web-2", seconds=0)
    stop(m1, "worker", SIGKILL)
    app.gets("my-db", "shop-my-db-1", seconds=0)
    app.gets("outside.test", "web-", seconds=0)
    m1.inside(https(m1), "web-")
    web.gets("1.shop-app", "shop-app-1", seconds=0)

    # With another option, a worker replaces its proxy, as after an upgrade.
    commands[m1] = re.sub(r"--log \S+", "--log info,node=info", commands[m1])
    for machine, command in commands.items():
        machine.inside(f"setsid {command} >> {machine.home}/log 2>&1 &")
    until("the proxy is replaced", lambda: "the replaced proxy keeps" in m1.log(), WAIT_S)
    m1.inside(f"{CURL} 127.0.0.1:81", "shop-app-1")
    app.gets(address, "web-2")
    app.gets("my-db", "shop-my-db-1", seconds=0)
    m1.inside(https(m1), "web-", WAIT_S)
    web.gets("1.web", "web-1")
    expect(GATEWAY, f"{CURL} {m1.address}:81/cgi-bin/client", WAIT_S)
    expect("", f"rm {m1.data}/worker/tasks/*/resolved")
    expect("shop-my-db-1 web-2", f"cat {m1.data}/worker/tasks/*/resolved", WAIT_S)
    assert container_pids() == before

    # Containers crash on one machine, and the firewall is reloaded on the other one.
    expect("", f"kill -KILL {before[1]} {before[2]}")
    m1.inside("nft flush ruleset")
    app.gets("2.web.seaworthy.internal", "web-2")
    m1.inside("nft list table ip seaworthy", seconds=WAIT_S)


def workers_without_managers_ask_each_other(m1, m2):
    killed = Task(m2, "shop-slots")
    task = killed.variables["SEAWORTHY_TASK"]
    expect("", f"kill -KILL {killed.pid}")
    until("m1 learns it from m2", lambda: re.search(rf"report them down.*[\[ ]{task}[\],]", m1.log()), WAIT_S)

    address = re.search(r"--listen=(\S+)", " ".join(worker_arguments(m2)))[1]
    as_worker = f"{CURL} -k --cert {m1.data}/worker/credentials.pem https://{address}/v1"
    expect("ask_again_ms", f"{as_worker}/serving", WAIT_S)
    expect("only nodes", f"! {CURL} {address}/v1/serving")
    for path in "tasks", f"tasks/{task}/logs", f"tasks/{task}/exec -d a":
        expect("only managers", f"! {as_worker}/{path}")


# --- One machine with `dev` ----------

# `app` and `api` are healthy only when they have reached each other, on different workers.
SHOP = """
name: shop
x-first: &first {image: web, deploy: {placement: {constraints: [node.name == w1]}}}
services:
  app:
    <<: *first
    networks: [default, back, edge]
    ports: ['127.0.0.1:8080:80']
    x-routes: [shop.test=80]
    healthcheck: {test: 'wget -qO- http://api:81', interval: 2s}
  api:
    image: web
    deploy: {replicas: 2, placement: {constraints: [node.name == w2]}}
    healthcheck: {test: 'wget -qO- http://app:81', interval: 2s}
  db: {<<: *first, networks: [back]}
networks: {back: {internal: true}, edge: {external: true}}
"""
BLOG = """
name: blog
services: {web: {image: web, deploy: {placement: {constraints: [node.name == w1]}}}}
networks: {default: {name: edge, external: true}}
"""


@pytest.fixture
def dev(workdir):
    """A machine with the workers w1 and w2. Only commands `inside` of it reach the manager."""
    cluster = Cluster(size=1)
    (machine,) = cluster
    try:
        machine.power_on("dev --managers 1 --workers 2")
        until("the cluster runs", lambda: "Ctrl-C" in machine.log(), WAIT_S)
        machine.inside(f"{machine.command} node ls", "w2", WAIT_S)
        use_loopback_name_server(machine)
        machine.inside("echo 0 > /proc/sys/net/ipv4/ip_forward")
        yield machine

        stop(machine, "dev", SIGTERM)
        assert "swb" not in run(*machine.host.wrapper, "sh", "-c", "ip -br link; nft list tables")
    finally:
        cluster.print_logs()
        cluster.remove()


def test_networks_join_and_separate_the_services_of_stacks(dev):
    for name, text in ("shop", SHOP), ("blog", BLOG):
        (dev.home / f"{name}.yaml").write_text(text)
        dev.inside(f"{dev.command} apply -f {dev.home}/{name}.yaml")
    dev.inside(f"{CURL} 127.0.0.1:8080", "shop-app-1", WAIT_S)
    dev.inside(f"{CURL} -H Host:shop.test 127.0.0.2", "shop-app-1", WAIT_S)
    app, db, blog = (Task(dev, service) for service in ("shop-app", "shop-db", "blog-web"))
    app.run("nslookup -type=a tasks.api 127.0.0.11 | grep -c ^Name", "2", WAIT_S)

    only_a_shared_network_leads_to_a_service(app, db, blog)
    an_internal_network_has_no_way_out(dev, app, db)

    # Workers get their first certificates while they run.
    dev.inside(f"{dev.command} cluster auth warn")
    for worker in "w1", "w2":
        until(f"{worker} has a certificate", (dev.data / worker / "credentials.pem").exists, WAIT_S)
        app.gets("api", "shop-api-")


def only_a_shared_network_leads_to_a_service(app, db, blog):
    app.gets("db", "shop-db-1")
    blog.gets("app", "shop-app-1")
    blog.cannot_get("shop-db.seaworthy.internal", "bad address")
    blog.cannot_get(app.resolve("db"), "wget: ")

    # The container's own address is closed too: over the bridge, and through the gateway.
    address = db.run("hostname -i")
    app.gets(address, "shop-db-1")
    call = f"! nsenter --target {blog.pid} --net {CURL} -m 1 {address}"
    expect("curl: ", call)
    blog.run(f"ip route add {address} via {blog.gateway()}")
    expect("curl: ", call)


def an_internal_network_has_no_way_out(dev, app, db):
    db.gets("app", "shop-app-1")

    (dev.home / "index.html").write_text("open")
    dev.inside(f"busybox httpd -p 90 -h {dev.home}")
    app.gets(f"{dev.address}:90", "open")
    db.cannot_get(f"{dev.address}:90", "Connection refused")

    # The registry is outside of the machine, and asks for a password.
    app.cannot_get(f"{GATEWAY}:5000", "401")
    db.cannot_get(f"{GATEWAY}:5000", "Connection refused")


def test_workers_share_a_machine_whose_loopback_is_closed_to_containers(dev):
    assert dev.inside(LEFTOVERS) == "", "a worker adds nothing before its first container"
    # The fixture checks that what a killed worker has left is removed, too.
    dev.inside("ip link add name swb0a630000 type bridge && nft add table ip seaworthy_swb0a630000")

    for path in spec_file("db", "w2", image="web"), spec_file("app", "w1", image="web", ports=[{"host": 80}]):
        dev.inside(f"{dev.command} service create -f {path}")
    dev.inside(f"{CURL} 127.0.0.2", "app-1", WAIT_S)
    app = Task(dev, "app")
    app.gets("db", "db-1")

    for port in 8001, 8201:
        dev.inside(f"curl -sS 127.0.0.1:{port}")
        for host in "127.0.0.1", app.gateway():
            app.cannot_get(f"{host}:{port}", "Connection refused")
    dev.inside(f"! {CURL} 127.0.0.1:8201/v1/tasks/1/exec -d a", "only managers")

    dev.inside(f"{dev.command} service rm db")
    dev.inside("ip -br link | grep -c swv", "1", WAIT_S)

    dev.inside(f"{dev.command} cluster token > {dev.home}/token")
    a_worker_without_a_runtime_resolves_names(dev)
    a_worker_without_nft_needs_the_host_network(dev, app)


def worker_command(dev, number):
    return (f"{binary()} worker start --join 127.0.0.1:8001 --token-file {dev.home}/token --name w{number}"
            f" --data-dir {dev.home}/w{number} --listen 127.0.0.{number}:820{number}")


@contextlib.contextmanager
def running_worker(dev, command, stop_signal):
    dev.inside(f"setsid {command} >> {dev.home}/log 2>&1 &")
    until("the worker runs", lambda: dev.pids("worker"), WAIT_S)
    yield
    stop(dev, "worker", stop_signal)


def a_worker_without_a_runtime_resolves_names(dev):
    """It has a bridge while its tasks need the name server."""
    with running_worker(dev, f"env PATH=/none {worker_command(dev, 4)}", SIGQUIT):
        dev.inside(f"{dev.command} service create cron --cluster-dns --constraint node.name==w4"
                   " -- sh -c 'while sleep 1; do curl -sS app; done'")
        expect("app-1", f"cat {dev.home}/w4/tasks/*/stdout.log", WAIT_S)


def a_worker_without_nft_needs_the_host_network(dev, app):
    def without_nft(flags=""):
        script = f"mount --bind /dev/null $(command -v nft) && exec {worker_command(dev, 3)} {flags}"
        return f"unshare --mount sh -c {shlex.quote(script)}"

    dev.inside(f"! {without_nft('--container-network 10.9.0.0/16')}", "install nftables")

    explain = f"{dev.command} service explain plain"
    with running_worker(dev, without_nft(), SIGTERM):
        serve = "hostname > index.html; exec httpd -f -p 127.0.0.3:90"
        plain = spec_file("plain", "w3", image="web", replicas=2, command=["sh", "-c", serve], ports=[{"host": 90}])
        dev.inside(f"{dev.command} service create -f {plain}")
        reason = "refuses containers: to give each container its own network, install nftables"
        dev.inside("curl -sS 127.0.0.3:8203/health", reason, WAIT_S)
        dev.inside(explain, "has no container runtime", WAIT_S)

    with running_worker(dev, without_nft("--container-network host"), SIGQUIT):
        dev.inside(explain, "port 90 is in use by task", WAIT_S)
        app.gets("plain:90", "plain-")
        dev.inside(f"{dev.command} service create lost --cluster-dns --constraint node.name==w3 -- true")
        dev.inside("curl -sS 127.0.0.1:8001/v1/services/lost/tasks", "`cluster_dns` needs a worker", WAIT_S)
