"""What the benchmarks share: managers and workers on loopback, and the command line."""

import argparse
import http.client
import json
import os
import shutil
import signal
import sys
import tempfile
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))

from harness import NAME, ROOT, binary, die, until
from harness.managers import Manager, Ports, founders, start_worker
from harness.measure import alternate, cpu_seconds, machine, table

HTTP, PEER, WORKER, KAFKA = 24791, 24801, 24811, 24821  # first port of each kind
LOOK_SECONDS = 0.002
PATIENCE_SECONDS = 90
PROGRAM = binary("dist")


class Cluster:
    """Three managers and some workers: their processes and their directory."""

    def __init__(self, workers, *settings, kafka=False):
        self.dir = tempfile.mkdtemp(prefix=NAME + ".", dir=os.path.join(ROOT, "target"))
        self.members = founders(
            Manager(f"n{at}", ports=Ports(HTTP + at, PEER + at, None, KAFKA + at if kafka else None),
                    directory=self.dir, flags=[f"--set={setting}" for setting in settings])
            for at in range(3))
        self.managers, self.workers = {}, {}
        try:
            for number in range(3):
                self.start_manager(number)
            self.leader = self.find_leader()
            token = self.ask("POST", "/v1/tokens", "")["token"] if workers else ""
            for number in range(workers):
                self.start_worker(number, token)
            self.until(f"{workers} workers are ready", lambda: self.ready() == workers, 0.05)
        except BaseException:
            self.end()
            raise

    def __enter__(self):
        return self

    def __exit__(self, *_why):
        self.end()

    def end(self):
        for process in [*self.workers.values(), *self.managers.values()]:
            process.kill()
            process.wait()
        for pid in self.task_pids():
            os.kill(pid, signal.SIGKILL)
        shutil.rmtree(self.dir, ignore_errors=True)

    def start_manager(self, number):
        self.managers[number] = self.members[number].start()

    def start_worker(self, number, token):
        flags = [f"--listen=127.0.0.1:{WORKER + number}", "--cpu=64", "--memory=64GiB"]
        self.workers[number] = start_worker(f"{self.dir}/w{number}", self.members, token, *flags)

    def find_leader(self):
        """The leader, when all running managers agree on it."""
        end = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < end:
            said = []
            for number in self.managers:
                try:
                    answer = ask(HTTP + number, "GET", "/v1/cluster")
                    said.append(next((one["name"] for one in answer["members"] if one["id"] == answer["leader"]), ""))
                except (OSError, http.client.HTTPException, ValueError, KeyError):
                    said.append("")
            if len(set(said)) == 1 and said[0]:
                return int(said[0][1:])
            time.sleep(0.05)
        die("the managers have no leader")

    def ask(self, method, path, body=None):
        return ask(HTTP + self.leader, method, path, body)

    def ready(self):
        nodes = self.ask("GET", "/v1/nodes")["nodes"]
        return sum(one["status"] == "ready" for one in nodes if one["role"] == "worker")

    def until(self, what, holds, pause=LOOK_SECONDS):
        until(what, holds, PATIENCE_SECONDS, pause)

    def task_pids(self):
        """Processes of tasks: those with this cluster's directory in their environment or as working directory."""
        ours = {process.pid for process in [*self.managers.values(), *self.workers.values()]}
        found = []
        for pid in filter(str.isdigit, os.listdir("/proc")):
            try:
                here = os.readlink(f"/proc/{pid}/cwd").startswith(self.dir + "/")
                with open(f"/proc/{pid}/environ", "rb") as environ:
                    here = here or self.dir.encode() + b"/" in environ.read()
            except OSError:
                continue
            if here and int(pid) not in ours:
                found.append(int(pid))
        return found


def ask(port, method, path, body=None):
    """Sends a request on the cached connection for this port and returns the JSON response."""
    line = lines.setdefault(port, http.client.HTTPConnection("127.0.0.1", port, timeout=20))
    try:
        text = json.dumps(body) if isinstance(body, dict) else body
        line.request(method, path, text, {"Content-Type": "application/json"})
        answer = line.getresponse()
        text = answer.read()
    except (OSError, http.client.HTTPException):
        line.close()
        del lines[port]
        raise
    if answer.status == 404:
        return {}
    if answer.status not in (200, 201):
        raise ValueError(f"{method} {path}: {answer.status} {text.decode()}")
    return json.loads(text)


lines = {}


def attempt(number, method, path, body=None):
    """The answer of a manager; empty after an error."""
    try:
        return ask(HTTP + number, method, path, body)
    except (OSError, http.client.HTTPException, ValueError):
        return {}


def cpu(cluster):
    return sum(cpu_seconds(process.pid) for process in cluster.managers.values())


def leaders(number):
    """The leaders of the partitions, as a manager knows them. None stands for a missing one."""
    partitions = attempt(number, "GET", "/v1/topics/t").get("partitions", [{}])
    return {one.get("leader", {}).get("name") for one in partitions}


def create_topic(cluster, partitions):
    cluster.ask("POST", "/v1/topics", {"name": "t", "partitions": partitions, "replicas": 3})
    cluster.until("all partitions have a leader", lambda: None not in leaders(0), 0.1)


def main(description, *functions, report=table):
    """Runs the parts that the command line selects. Each one is a function of `quick`."""
    parts = {function.__name__: function for function in functions}
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default=",".join(parts))
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--rounds", type=int, default=1)
    args = parser.parse_args()
    wanted = args.only.split(",")
    if not set(wanted) <= set(parts):
        die(f"--only takes {', '.join(parts)}", 2)
    if not os.access(PROGRAM, os.X_OK):
        die(f"no program at {PROGRAM}: run `cargo dist`, or set SEAWORTHY to its path", 2)
    os.makedirs(os.path.join(ROOT, "target"), exist_ok=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the cluster is stopped, too
    machine(argparse.Namespace(dir=os.path.join(ROOT, "target")))
    for part in alternate(parts, args.rounds):
        if part in wanted:
            lines.clear()
            parts[part](args.quick)
    report()
