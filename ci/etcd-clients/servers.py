"""Starts servers for the checks in this directory, and calls their JSON gateways."""

import base64
import contextlib
import json
import os
import signal
import subprocess
import tempfile
import time
import urllib.error
import urllib.request

PORT = int(os.environ.get("ETCD_PORT", "12379"))
os.environ["no_proxy"] = os.environ["NO_PROXY"] = "*"


def b64(text):
    return base64.b64encode(text.encode()).decode()


def request(endpoint, path, body):
    try:
        return urllib.request.urlopen(f"http://{endpoint}/v3/{path}", json.dumps(body).encode(), 30)
    except urllib.error.HTTPError as error:
        return error


def post(endpoint, path, **body):
    with request(endpoint, path, body) as response:
        return json.load(response)


def output(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def wait_for(what, condition, seconds=180):
    """Returns the first true result of `condition`. A failed connection counts as false."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        with contextlib.suppress(OSError):
            if result := condition():
                return result
        time.sleep(0.3)
    raise AssertionError(f"waited {seconds} s for {what}")


class Servers:
    """Processes with a temporary directory. After a failure it prints the ends of their logs."""

    def __enter__(self):
        self.temporary = tempfile.TemporaryDirectory(prefix="etcd-clients-")
        self.dir, self.processes, self.commands = self.temporary.name, {}, {}
        self.endpoints = {}
        return self

    def __exit__(self, failure, *_):
        for name, process in reversed(self.processes.items()):
            if failure:
                print(f"--- {name}\n{self.log(name)[-1500:]}")
            process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(15)
            self.kill(name)
        self.temporary.cleanup()

    def start(self, name, *command):
        """Without a command, starts the process again."""
        command = self.commands.setdefault(name, command)
        with open(f"{self.dir}/{name}.log", "a") as log:
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log, cwd=self.dir)
        return self.processes[name]

    def kill(self, name):
        self.processes[name].send_signal(signal.SIGKILL)
        self.processes[name].wait()

    def log(self, name):
        with open(f"{self.dir}/{name}.log") as log:
            return log.read()

    def write(self, name, text):
        with open(f"{self.dir}/{name}", "w") as file:
            file.write(text)
        return file.name

    def etcd(self):
        client, peer = (f"http://127.0.0.1:{PORT + step}" for step in (0, 1))
        self.start(
            "etcd", "etcd", "--listen-client-urls", client, "--advertise-client-urls", client,
            "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
            "--initial-cluster", f"default={peer}",
        )  # fmt: skip
        wait_for("etcd", lambda: urllib.request.urlopen(f"{client}/health", timeout=5))
        return client.removeprefix("http://")

    def managers(self, count, host=lambda _: "127.0.0.1", prefix=lambda _: ()):
        """Starts the managers n1, n2, ... and returns their endpoints for etcd's clients."""
        numbers = range(1, count + 1)

        def address(number, kind):
            return f"{host(number)}:{PORT + 3 * number + kind}"

        members = ", ".join(
            f'{{ name = "n{n}", http = "{address(n, 1)}", peer = "{address(n, 2)}" }}' for n in numbers
        )
        for n in numbers:
            config = f"""
                name = "n{n}"
                data_dir = "{self.dir}/n{n}"
                listen = {{ etcd = "{address(n, 0)}", http = "{address(n, 1)}", peer = "{address(n, 2)}" }}
                cluster = {{ auth = "off", members = [{members}] }}
            """
            server = [os.environ["SEAWORTHY"], "server", "--config", self.write(f"n{n}.toml", config)]
            self.start(f"n{n}", *prefix(n), *server)
            self.endpoints[f"n{n}"] = address(n, 0)
        self.http = f"http://{address(1, 1)}"
        self.wait_until_healthy()
        return list(self.endpoints.values())

    def kubernetes(self, endpoints, token):
        """Starts an API server of Kubernetes on PORT. `token` has all rights."""
        key = self.write("accounts.key", output("openssl", "genrsa", "2048"))
        self.start(
            "kubernetes", "kube-apiserver", "--etcd-servers", ",".join(f"http://{one}" for one in endpoints),
            "--etcd-compaction-interval=15s", "--event-ttl=3s", "--cert-dir=.", f"--secure-port={PORT}",
            "--bind-address=127.0.0.1", "--advertise-address=192.0.2.1", "--authorization-mode=RBAC",
            "--service-cluster-ip-range=10.96.0.0/24", "--service-account-issuer=https://test",
            "--service-account-key-file", key, "--service-account-signing-key-file", key,
            "--token-auth-file", self.write("tokens", f"{token},admin,1,system:masters\n"),
        )  # fmt: skip

    def wait_until_healthy(self):
        for name, endpoint in self.endpoints.items():
            wait_for(name, lambda: urllib.request.urlopen(f"http://{endpoint}/health", timeout=5))

    def leader(self):
        return "n" + wait_for("a leader", lambda: post(self.endpoints["n1"], "maintenance/status").get("leader"))

    def seaworthy(self, *words):
        return output(os.environ["SEAWORTHY"], *words, env={**os.environ, "SEAWORTHY_ENDPOINTS": self.http})
