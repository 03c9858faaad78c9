"""What the checks of all clients share: three managers, names, and the report."""

import contextlib
import itertools
import os
import signal
import socket
import struct
import subprocess
import sys
import time
import traceback

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "../.."))

from harness import binary, until
from harness.managers import Manager, Ports, founders

PROGRAM = binary()
DIR = os.environ["KAFKA_DIR"]
PORT = int(os.environ["KAFKA_PORT"])
NODES = range(3)
ADDRESS = ",".join(f"127.0.0.1:{PORT + node}" for node in NODES)
# How often the leader is killed while a producer writes.
KILLS = int(os.environ.get("KAFKA_KILLS", "5"))
# The manager that stays down, if any. Clients still have its address.
DOWN = int(os.environ.get("KAFKA_DOWN", "-1"))
numbers = itertools.count(int(time.time() * 1000) % 100_000_000)


def pid_file(node):
    return os.path.join(DIR, f"n{node}.pid")


def start(node, host="127.0.0.1", advertised="localhost"):
    """Starts a manager, and waits until it listens."""
    manager = founders(
        Manager(f"n{n}", ports=Ports(PORT + 100 + n, PORT + 200 + n, None, None), directory=DIR)
        for n in NODES)[node]
    manager.kafka = (host, PORT + node)
    # Another host than that of HTTP: the certificate must name it, too.
    manager.flags = [f"--set=listen.advertise_kafka={advertised}:{PORT + node}"]
    if host != "127.0.0.1":
        manager.auth = "off"
    # Each client's checks run in an interpreter of their own, and share the managers.
    process = manager.start(outlives_caller=True)
    with open(pid_file(node), "w") as file:
        file.write(str(process.pid))
    for _ in range(400):
        try:
            socket.create_connection(("127.0.0.1", PORT + node), 1).close()
            return
        except OSError:
            assert process.poll() is None, f"manager n{node} has ended; see its log"
            time.sleep(0.05)
    raise AssertionError(f"manager n{node} does not listen")


def kill(node, how=signal.SIGKILL):
    """Sends a signal to a manager, and waits until it has ended."""
    if not os.path.exists(pid_file(node)):
        return
    with open(pid_file(node)) as file:
        pid = int(file.read())
    try:
        os.kill(pid, how)
    except ProcessLookupError:
        return
    while os.path.exists(f"/proc/{pid}"):
        try:
            os.waitpid(pid, os.WNOHANG)
        except ChildProcessError:
            # The parent is another process; a zombie does not use the port. But the state is that
            # of the main thread, and the ports stay open until the last thread has ended.
            with contextlib.suppress(OSError), open(f"/proc/{pid}/stat") as file:
                is_zombie = file.read().rsplit(")", 1)[1].split()[0] == "Z"
                if is_zombie and len(os.listdir(f"/proc/{pid}/task")) == 1:
                    return
        time.sleep(0.01)


def stop(node):
    kill(node, signal.SIGTERM)


def start_all():
    for node in NODES:
        start(node)
    if DOWN in NODES:
        # It has replicas, leads a partition and coordinates groups when it dies.
        seaworthy("topic", "create", "before-the-outage", "--partitions=3", "--replicas=3")
        kill(DOWN)
        os.remove(pid_file(DOWN))
        wait_for(lambda: all(listed_brokers(node) == 2 for node in NODES if node != DOWN),
                 what="the dead broker is no longer listed")


def listed_brokers(node):
    """The number of brokers in a manager's response to Metadata, version 1, without topics."""
    with socket.create_connection(("127.0.0.1", PORT + node), 10) as connection:
        connection.sendall(struct.pack(">ihhihi", 14, 3, 1, 0, 0, 0))
        return struct.unpack(">iii", connection.makefile("rb").read(12))[2]


def kill_all():
    for node in NODES:
        kill(node)


def restart(port=None):
    """Kills the manager that serves `port`, or all, and starts them again."""
    nodes = [node for node in NODES if node != DOWN and port in (None, PORT + node)]
    for node in nodes:
        kill(node)
    for node in nodes:
        start(node)


def seaworthy(*arguments, check=True):
    """Runs a command against the managers, and returns its output."""
    endpoints = ",".join(f"http://127.0.0.1:{PORT + 100 + node}" for node in NODES)
    command = [PROGRAM, "--endpoints", endpoints, "--timeout", "30s", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=90)
    assert done.returncode == 0 or not check, done.stderr
    return done.stdout


def name(what):
    """A new name for a topic or group."""
    return f"{what}-{next(numbers)}"


def wait_for(condition, seconds=30, what="the condition"):
    """Waits until `condition` returns something true, and returns it."""
    return until(what, condition, seconds, pause=0.05)


def report(checks):
    """Runs checks and prints one line for each: result, tab, first line of its description."""
    wanted = sys.argv[1:]
    known = [check.__name__ for check in checks]
    if wanted and not set(wanted) & set(known):
        sys.exit(f"no check matches {wanted}; the checks are {known}")
    failed = False
    for check in checks:
        if wanted and check.__name__ not in wanted:
            continue
        title = check.__doc__.splitlines()[0]
        begin = time.time()
        try:
            numbers = check()
            more = f" ({numbers})" if numbers else ""
            print(f"ok\t{title}\t{time.time() - begin:.1f}{more}", flush=True)
        except Exception as error:
            failed = True
            traceback.print_exc()
            why = " ".join(str(error).split())[:200] or type(error).__name__
            print(f"FAILED\t{title}\t{why}", flush=True)
    sys.exit(failed)
