"""Helper of ci/bench-* and ci/compare-proxy: a cluster of real processes, and the table of results."""

import argparse
import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time

from compare_etcd import cpu_seconds, machine, show

NAME = os.path.basename(sys.argv[0])
HTTP, PEER, WORKER, KAFKA = 24791, 24801, 24811, 24821  # first port of each kind
LOOK_SECONDS = 0.002
PATIENCE_SECONDS = 90
ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
PROGRAM = os.environ.get("SEAWORTHY", os.path.join(ROOT, "target/dist/seaworthy"))

results = []


def die(message, code=1):
    print(f"{NAME}: {message}", file=sys.stderr)
    sys.exit(code)


def result(what, ours, unit, swarm=None, note="", **more):
    """Records one result. Smaller is better, unless the unit is a rate."""
    results.append({"what": what, "ours": ours, "unit": unit, "swarm": swarm, "note": note, **more})
    print(f"{NAME}: {what}: {ours:,.3f} {unit} {note}", file=sys.stderr)


class Cluster:
    """Three managers and some workers: their processes and their directory."""

    def __init__(self, workers, *settings, kafka=False):
        self.kafka = kafka
        self.settings = [f"--set={setting}" for setting in settings]
        self.dir = tempfile.mkdtemp(prefix=NAME + ".", dir=os.path.join(ROOT, "target"))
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

    def run(self, name, *words):
        """Starts the program in its own session, with a clean environment."""
        with open(os.path.join(self.dir, name + ".log"), "ab") as log:
            plain = {"PATH": os.environ["PATH"]}
            return subprocess.Popen([PROGRAM, *words], stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                    env=plain, start_new_session=True)

    def start_manager(self, number):
        home, name = os.path.join(self.dir, f"n{number}"), f"n{number}"
        os.makedirs(home, exist_ok=True)
        members = [f"--member=n{at}=127.0.0.1:{PEER + at}/127.0.0.1:{HTTP + at}" for at in range(3)]
        if self.kafka:
            members.append(f"--kafka=127.0.0.1:{KAFKA + number}")
        self.managers[number] = self.run(
            name, "server", "--name", name, "--data-dir", os.path.join(home, "data"), "--set", "profile=lan",
            "--http", f"127.0.0.1:{HTTP + number}", "--peer", f"127.0.0.1:{PEER + number}", *members, *self.settings)

    def start_worker(self, number, token):
        join = ",".join(f"http://127.0.0.1:{HTTP + at}" for at in range(3))
        self.workers[number] = self.run(
            f"w{number}", "worker", "start", "--join", join, "--token", token, "--name", f"w{number}",
            "--data-dir", os.path.join(self.dir, f"w{number}"), "--listen", f"127.0.0.1:{WORKER + number}",
            "--cpu", "64", "--memory", "64GiB")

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
        end = time.monotonic() + PATIENCE_SECONDS
        while not holds():
            if time.monotonic() > end:
                die(f"timeout after {PATIENCE_SECONDS} s: {what}; {self.dir} is removed")
            time.sleep(pause)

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


def table():
    rows = []
    for row in results:
        ratio = ""
        if row["swarm"] and row["ours"]:
            ratio = row["ours"] / row["swarm"] if row["unit"] == "/s" else row["swarm"] / row["ours"]
            ratio = f"{ratio:.1f}"
        swarm = f"{row['swarm']:,}" if row["swarm"] else ""
        digits = 3 if row["unit"] == "s" else 1
        rows.append([row["what"], f"{row['ours']:,.{digits}f}", row["unit"], swarm, ratio, row["note"]])
    if any(row["swarm"] for row in results):
        show(["what", "ours", "unit", "Swarm", "times better", ""], rows)
    else:
        show(["what", "result", "unit", ""], [row[:3] + row[5:] for row in rows])


def main(description, *functions, report=table):
    """Runs the parts that the command line selects. Each one is a function of `quick`."""
    parts = {function.__name__: function for function in functions}
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default=",".join(parts))
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--keep")
    args = parser.parse_args()
    wanted = args.only.split(",")
    if not set(wanted) <= set(parts):
        die(f"--only takes {', '.join(parts)}", 2)
    if not os.access(PROGRAM, os.X_OK):
        die(f"no program at {PROGRAM}: run `cargo build --profile dist`, or set SEAWORTHY to its path", 2)
    os.makedirs(os.path.join(ROOT, "target"), exist_ok=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the cluster is stopped, too
    machine(argparse.Namespace(dir=os.path.join(ROOT, "target")))
    for part in parts:
        if part in wanted:
            lines.clear()
            parts[part](args.quick)
    if args.keep:
        with open(args.keep, "a") as kept:
            kept.writelines(json.dumps(row) + "\n" for row in results)
    report()
