"""Manually configured managers and workers, for checks of one protocol or one kind of fault.

Users run `machines.Cluster`: prefer that.
"""

import json
import os
import random
import signal
import subprocess
import time
from pathlib import Path
from typing import NamedTuple

from . import Failure, binary, until
from .clients import call

ALL_GRANTS = ("admin", "tokens", "replicate", "exec", "forced-removal", "secret-values",
              "host-paths", "host-commands")


def spawn(name, arguments, wrapper=(), outlives_caller=False):
    """Starts the binary with a clean environment, and appends its output to NAME.log.

    By default the process is killed when the calling thread ends, so call this on the main thread.
    """
    tether = [] if outlives_caller else ["setpriv", "--pdeathsig=KILL"]
    with open(f"{name}.log", "ab") as output:
        return subprocess.Popen([*wrapper, *tether, binary(), *arguments], stdin=subprocess.DEVNULL,
                                stdout=output, stderr=output, env={"PATH": os.environ["PATH"]},
                                start_new_session=True)


def start_worker(directory, managers, token, *flags, wrapper=()):
    """Starts a worker that has the name of its data directory."""
    arguments = ["worker", "start", f"--name={os.path.basename(directory)}", f"--data-dir={directory}"]
    return spawn(directory, [*arguments, "--join", endpoints(managers), "--token", token, *flags], wrapper)


def endpoints(managers):
    return ",".join("http://%s:%d" % manager.http for manager in managers)


def founders(managers):
    """Configures `managers` to bootstrap a cluster together, and returns them as a list."""
    managers = list(managers)
    for manager in managers:
        manager.members = managers
    return managers


class Ports(NamedTuple):
    """A manager does not serve a protocol whose port is None."""

    http: int = 8001
    peer: int = 8101
    etcd: int | None = 2379
    kafka: int | None = 9092


class Manager:
    """One manager. In `directory` it has NAME.toml, NAME.log, and by default its data in NAME.

    `wrapper` is a command that executes it, for example in a namespace. `auth` is `cluster.auth`.
    """

    def __init__(self, name, host="127.0.0.1", ports=Ports(), directory=".", data_dir=None,
                 auth=None, flags=(), wrapper=()):
        self.name, self.host, self.auth, self.flags, self.wrapper = name, host, auth, list(flags), wrapper
        self.http, self.peer, self.etcd, self.kafka = (port and (host, port) for port in ports)
        self.path = os.path.abspath(f"{directory}/{name}")
        self.data_dir = os.path.abspath(data_dir or self.path)
        self.members = []  # the managers with which it bootstraps, or through which it joins
        self.token = None  # with a token, it joins
        self.process = None  # None while the test keeps it down

    def configure(self):
        """Writes NAME.toml, and returns the arguments that start the manager."""
        def addresses(manager, kinds):
            return ", ".join('%s = "%s:%d"' % (kind, *address) for kind in kinds
                             if (address := getattr(manager, kind)))

        members = ", ".join(f'{{ name = "{member.name}", {addresses(member, ["http", "peer"])} }}'
                            for member in self.members)
        lines = [f'name = "{self.name}"', f'data_dir = "{self.data_dir}"',
                 f"listen = {{ {addresses(self, Ports._fields)} }}", f"cluster.members = [{members}]"]
        if self.auth:
            lines.append(f'cluster.auth = "{self.auth}"')
        Path(f"{self.path}.toml").write_text("\n".join(lines))
        join = ["--join", "--token", self.token] if self.token else []
        return ["server", "--config", f"{self.path}.toml", *join, *self.flags]

    def start(self, outlives_caller=False):
        self.process = spawn(self.path, self.configure(), self.wrapper, outlives_caller)
        return self.process

    def stop(self, how=signal.SIGKILL):
        if self.process:
            self.process.send_signal(how)
            until(f"{self.name} ends after {how.name}", self.has_ended)
            self.process = None

    def has_ended(self):
        return self.process is not None and self.process.poll() is not None

    def describe_end(self):
        with open(f"{self.path}.log", errors="replace") as file:
            last_lines = "".join(file.readlines()[-4:])
        return f"{self.name} has ended by itself with {self.process.returncode}:\n{last_lines}"


class Managers:
    """Running managers that require authentication, and an admin API key."""

    def __init__(self, managers, cleanup):
        self.members, self.key = list(founders(managers)), None
        for manager in self.members:
            cleanup.callback(manager.stop)
            manager.start()
        self.key = until("the first API key", self.first_key)
        self.key = self.create_key("operator", *ALL_GRANTS)

    def first_key(self):
        for manager in self.members:
            if manager.has_ended():
                raise Failure(manager.describe_end())
        done = self.cli("api-key", "admin", "--data-dir", self.members[0].data_dir, "--output=json")
        return done.returncode == 0 and json.loads(done.stdout)["key"]

    def cli(self, *arguments):
        variables = {"HOME": os.path.abspath("data"), "SEAWORTHY_ENDPOINTS": endpoints(self.members)}
        if self.key:
            variables["SEAWORTHY_API_KEY"] = self.key
        return subprocess.run([binary(), *arguments], env=variables, capture_output=True, text=True)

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
