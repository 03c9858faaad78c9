"""Checks the advertised addresses with kcat in another network namespace, and in a container.

Needs root, ip and crun. Starts managers of its own, in network and mount namespaces of its own.
"""

import json
import os
import subprocess
import sys
import tempfile

if "IN_NAMESPACES" not in os.environ:
    variables = os.environ | {"IN_NAMESPACES": "1"}
    variables["KAFKA_DIR"] = tempfile.mkdtemp(dir=os.environ["KAFKA_DIR"])
    os.execvpe("unshare", ["unshare", "--net", "--mount", sys.executable, *sys.argv], variables)

from common import DIR, NODES, PORT, kill_all, name, report, start  # noqa: E402

# Clients know only the first address. They must learn the second one from the managers.
BOOTSTRAP, ADVERTISED = "10.92.0.1", "10.92.1.1"
NETWORK = f"""
mount -t tmpfs none /run
# crun refuses cgroups v1 and v2 together.
umount /sys/fs/cgroup/unified 2> /dev/null || true
ip link set lo up
ip address add {ADVERTISED}/32 dev lo
ip netns add client
ip link add managers type veth peer name eth0 netns client
ip address add {BOOTSTRAP}/24 dev managers
ip link set managers up
ip -n client address add 10.92.0.2/24 dev eth0
ip -n client link set eth0 up
ip -n client route add default via {BOOTSTRAP}
"""


def in_namespace(words):
    return ["ip", "netns", "exec", "client", *words]


def in_container(words):
    """A container with the programs of this machine."""
    bundle = tempfile.mkdtemp(dir=DIR)
    os.makedirs(f"{bundle}/rootfs/dev")
    bind = lambda path: {"destination": path, "source": path, "options": ["rbind", "ro"]}
    namespaces = [{"type": kind} for kind in ("mount", "pid", "ipc", "uts")]
    config = {
        "ociVersion": "1.0.2",
        "root": {"path": "rootfs"},
        "process": {"args": words, "cwd": "/", "env": ["PATH=/usr/bin"], "user": {"uid": 70}},
        "mounts": [{"destination": "/proc", "type": "proc", "source": "proc"}]
        + [bind(path) for path in ("/usr", "/lib", "/lib64", "/etc") if os.path.exists(path)],
        "linux": {"namespaces": [*namespaces, {"type": "network", "path": "/run/netns/client"}]},
    }
    with open(f"{bundle}/config.json", "w") as file:
        json.dump(config, file)
    return ["crun", "--cgroup-manager=disabled", "run", "--bundle", bundle, name("kcat")]


def write_and_read(place):
    def kcat(*words, text=""):
        command = place(["kcat", "-b", f"{BOOTSTRAP}:{PORT}", *words])
        done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, done.stderr
        return done.stdout

    topic = name("far")
    kcat("-P", "-t", topic, text="a\nb\n")
    assert kcat("-G", name("g"), "-X", "auto.offset.reset=earliest", "-e", "-q", topic) == "a\nb\n"
    brokers = {one["name"] for one in json.loads(kcat("-L", "-J"))["brokers"]}
    assert brokers == {f"{ADVERTISED}:{PORT + node}" for node in NODES}, brokers


def namespace():
    """A client in another network namespace uses the advertised addresses"""
    write_and_read(in_namespace)


def container():
    """A client in a container uses the advertised addresses"""
    write_and_read(in_container)


subprocess.run(["sh", "-ec", NETWORK], check=True)
try:
    for node in NODES:
        start(node, host="0.0.0.0", advertised=ADVERTISED)
    report([namespace, container])
finally:
    kill_all()
