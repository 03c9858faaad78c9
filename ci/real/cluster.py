"""Managers as real processes that require authentication, and the sandbox in which they run."""

import contextlib
import glob
import importlib.util
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time

from clients import call

NAME = os.path.basename(sys.argv[0])
ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
PROGRAM = os.path.abspath(os.environ.get("SEAWORTHY", f"{ROOT}/target/release/seaworthy"))
ALL_GRANTS = ("admin", "tokens", "replicate", "exec", "forced-removal", "secret-values",
              "host-paths", "host-commands")
# The Debian package of each tool that the sandbox needs.
TOOLS = {"unshare": "util-linux", "setpriv": "util-linux", "ip": "iproute2", "mount": "mount"}
STARTED = time.monotonic()


class Failure(Exception):
    """The test cannot go on."""


def log(message):
    print(f"{time.monotonic() - STARTED:6.1f} {message}", flush=True)


def die(message, code=1):
    print(f"{NAME}: {message}", file=sys.stderr)
    sys.exit(code)


def run(*command, stdin=None):
    done = subprocess.run(command, input=stdin, capture_output=True, text=True)
    if done.returncode != 0:
        raise Failure(f"`{' '.join(command)}` has failed: {done.stderr.strip()}")


def until(what, look, seconds=60):
    """Returns the first true result of `look`."""
    end = time.monotonic() + seconds
    while not (found := look()):
        if time.monotonic() > end:
            raise Failure(f"timeout after {seconds} s: {what}")
        time.sleep(0.25)
    return found


def require(tools, modules=None):
    """Exits unless everything is there. The arguments name the package of each tool and module."""
    missing = [] if os.geteuid() == 0 else ["root"]
    missing += [f"{tool} (apt-get install {package})"
                for tool, package in (TOOLS | tools).items() if not shutil.which(tool)]
    missing += [f"{package} (pip install {package})" for module, package in (modules or {}).items()
                if not importlib.util.find_spec(module)]
    if missing:
        die(f"needs {', '.join(missing)}", 3)
    if not os.access(PROGRAM, os.X_OK):
        die(f"no program at {PROGRAM}: run `cargo build --release`, or set SEAWORTHY", 2)


def run_in_sandbox(test):
    """Runs `test` with a network, mounts and a working directory of its own, and exits.

    `test` gets an `ExitStack` for its cleanup, and returns what was wrong. Only a failure leaves
    something behind: the logs.
    """
    if "CI_REAL_INSIDE" not in os.environ:
        command = ["unshare", "--net", "--mount", sys.executable, *sys.argv]
        os.execvpe("unshare", command, os.environ | {"CI_REAL_INSIDE": "1"})
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the cleanup runs
    directory = tempfile.mkdtemp(prefix=f"{NAME}.")
    os.chdir(directory)
    try:
        with contextlib.ExitStack() as cleanup:
            os.mkdir("data")
            cleanup.callback(shutil.rmtree, "data")
            run("ip", "link", "set", "lo", "up")
            problems = test(cleanup)
    except Failure as failure:
        problems = [str(failure)]
    except BaseException:
        print(f"{NAME}: the logs are in {directory}", file=sys.stderr)
        raise
    for problem in problems:
        print(f"{NAME}: FAILED: {problem}", file=sys.stderr)
    if problems and glob.glob("*.log"):
        die(f"the logs are in {directory}")
    shutil.rmtree(directory)
    print(f"{NAME}: {'failed' if problems else 'passed'}")
    sys.exit(bool(problems))


def spawn(name, arguments, wrapper=()):
    """Starts the program. Call it on the main thread: the process ends with the calling thread."""
    command = [*wrapper, "setpriv", "--pdeathsig=KILL", PROGRAM, *arguments]
    with open(f"{name}.log", "ab") as output:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output,
                                env={"PATH": os.environ["PATH"]}, start_new_session=True)


class Manager:
    """One manager. `wrapper` is a command that executes it, for example in a namespace."""

    def __init__(self, name, host, wrapper=(), settings=()):
        self.name, self.host, self.wrapper = name, host, wrapper
        self.settings = ["cluster.auth=required", *settings]
        self.http, self.etcd, self.kafka = (host, 8001), (host, 2379), (host, 9092)
        self.peer = (host, 8101)
        self.data_dir = f"data/{name}/manager"
        self.membership = []  # the arguments with which it founds or joins the cluster
        self.process = None  # None while the test keeps it down

    def as_member(self):
        return f"--member={self.name}={self.host}:{self.peer[1]}/{self.host}:{self.http[1]}"

    def start(self):
        ports = {"http": self.http, "peer": self.peer, "etcd": self.etcd, "kafka": self.kafka}
        arguments = ["server", "--name", self.name, "--data-dir", self.data_dir, *self.membership]
        arguments += [f"--{kind}={host}:{port}" for kind, (host, port) in ports.items()]
        arguments += [f"--set={setting}" for setting in self.settings]
        self.process = spawn(self.name, arguments, self.wrapper)

    def stop(self, how=signal.SIGKILL):
        if self.process:
            self.process.send_signal(how)
            until(f"{self.name} ends after {how.name}", self.has_ended)
            self.process = None

    def has_ended(self):
        return self.process is not None and self.process.poll() is not None

    def describe_end(self):
        with open(f"{self.name}.log", errors="replace") as file:
            last_lines = "".join(file.readlines()[-4:])
        return f"{self.name} has ended by itself with {self.process.returncode}:\n{last_lines}"


class Cluster:
    """The current members, and an operator who has all rights."""

    def __init__(self, founders, cleanup):
        self.members, self.key = list(founders), None
        for manager in founders:
            manager.membership = [founder.as_member() for founder in founders]
            cleanup.callback(manager.stop)
            manager.start()
        self.key = until("the first API key", self.first_key)
        self.key = self.create_key("operator", *ALL_GRANTS)

    def first_key(self):
        for manager in self.members:
            if manager.has_ended():
                raise Failure(manager.describe_end())
        done = self.cli("key", "admin", "--data-dir", self.members[0].data_dir, "--output=json")
        return done.returncode == 0 and json.loads(done.stdout)["key"]

    def cli(self, *arguments):
        endpoints = ",".join("http://%s:%d" % manager.http for manager in self.members)
        variables = {"HOME": os.path.abspath("data"), "SEAWORTHY_ENDPOINTS": endpoints}
        if self.key:
            variables["SEAWORTHY_API_KEY"] = self.key
        return subprocess.run([PROGRAM, *arguments], env=variables, capture_output=True, text=True)

    def any_member(self):
        return random.choice(list(self.members))

    def attempt(self, method, path, body=None, seconds=30):
        """Repeats a request until it succeeds, is refused for good, or the time is over."""
        end = time.monotonic() + seconds
        while True:
            answer = call(self.any_member().http, method, path, body, self.key, timeout=12)
            is_final = answer.status and not answer.body.get("retryable")
            if answer.ok or is_final or time.monotonic() > end:
                return answer
            time.sleep(0.3)

    def api(self, method, path, body=None):
        """Makes a request that must succeed, and returns the body of the answer."""
        answer = self.attempt(method, path, body, seconds=60)
        if not answer.ok:
            raise Failure(f"{method} {path}: {answer.status} {answer.body}")
        return answer.body

    def create_key(self, user, *grants):
        return self.api("POST", "/v1/api-keys", {"user": user, "grants": grants})["key"]

    def create_topic(self, name, partitions):
        body = {"name": name, "partitions": partitions, "replicas": 3}
        # Repeats also a conflict: the brokers may not have registered yet.
        until(f"the topic {name}", lambda: self.attempt("POST", "/v1/topics", body).ok
              or self.attempt("GET", f"/v1/topics/{name}").ok)
        for partition in range(partitions):
            path = f"/v1/topics/{name}/partitions/{partition}"
            until(path, lambda: self.attempt("GET", path).ok)

    def leader(self):
        """The leader of the control group."""
        def look():
            status = call(self.any_member().http, "GET", "/v1/cluster", key=self.key).body
            names = [member["name"] for member in status.get("members", [])
                     if member["id"] == status.get("leader")]
            return next((manager for manager in self.members if manager.name in names), None)

        return until("a leader", look)
