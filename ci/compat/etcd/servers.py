"""Starts servers for the checks in this directory, and calls their JSON gateways."""

import base64
import contextlib
import json
import os
import signal
import ssl
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "../.."))

from harness import binary, until
from harness.managers import Manager, Ports, founders

PORT = int(os.environ.get("ETCD_PORT", "12379"))
# With it, a check that asks for one server gets the first of three, and the third stays down.
IS_DEGRADED = bool(os.environ.get("ETCD_DOWN"))
os.environ["no_proxy"] = os.environ["NO_PROXY"] = "*"
# By endpoint: the token of requests, and the context of those that need TLS.
TOKENS, CONTEXTS = {}, {}


def b64(text):
    return base64.b64encode(text.encode()).decode()


def url(endpoint):
    return f"{'https' if endpoint in CONTEXTS else 'http'}://{endpoint}"


def get(endpoint, path):
    with urllib.request.urlopen(url(endpoint) + path, timeout=10, context=CONTEXTS.get(endpoint)) as response:
        return response.read().decode()


def request(endpoint, path, body):
    headers = {"Authorization": TOKENS[endpoint]} if endpoint in TOKENS else {}
    asked = urllib.request.Request(f"{url(endpoint)}/v3/{path}", json.dumps(body).encode(), headers)
    try:
        return urllib.request.urlopen(asked, timeout=30, context=CONTEXTS.get(endpoint))
    except urllib.error.HTTPError as error:
        return error


def post(endpoint, path, **body):
    with request(endpoint, path, body) as response:
        return json.load(response)


def output(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def wait_for(what, condition, seconds=180):
    """Returns the first true result of `condition`. A failed connection counts as false."""
    return until(what, condition, seconds, ignore=[OSError])


class Servers:
    """Processes with a temporary directory. After a failure it prints the ends of their logs."""

    def __enter__(self):
        self.temporary = tempfile.TemporaryDirectory(prefix="etcd-clients-")
        self.dir, self.processes, self.commands = self.temporary.name, {}, {}
        self.endpoints, self.variables, self.users = {}, {}, {}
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
        TOKENS.clear()
        CONTEXTS.clear()

    def start(self, name, *command):
        """Without a command, starts the process again."""
        command = self.commands[name] = command or self.commands[name]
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

    def certificate(self, name, authority="ca", common_name=None):
        """Writes NAME.crt and NAME.key as kubeadm does: RSA, with the key in PKCS #1."""
        if authority and not os.path.exists(f"{self.dir}/{authority}.crt"):
            self.certificate(authority, None)
        command = f"openssl req -x509 -key {name}.key -out {name}.crt -subj /CN={common_name or name} -config /dev/null"
        if authority:
            command += f" -CA {authority}.crt -CAkey {authority}.key -addext subjectAltName=IP:127.0.0.1"
            command += " -addext extendedKeyUsage=serverAuth,clientAuth"
        else:
            command += " -addext basicConstraints=critical,CA:TRUE -addext keyUsage=keyCertSign"
        self.write(f"{name}.key", output("openssl", "genrsa", "-traditional", "2048"))
        output(*command.split(), cwd=self.dir)

    def files(self, name):
        """The authority, and the certificate and key of `name`."""
        if not os.path.exists(f"{self.dir}/{name}.crt"):
            self.certificate(name)
        return [f"{self.dir}/{file}" for file in ("ca.crt", f"{name}.crt", f"{name}.key")]

    def flags(self, name, flags="--cacert --cert --key"):
        return [f"{flag}={file}" for flag, file in zip(flags.split(), self.files(name))]

    def context(self, name):
        authority, *own = self.files(name)
        context = ssl.create_default_context(cafile=authority)
        context.load_cert_chain(*own)
        return context

    def etcd_members(self, count, security=None, flags=(), host="127.0.0.1", peer_scheme="http"):
        """Starts the processes etcd, etcd2, ... and returns their endpoints by these names."""
        ports = {f"etcd{n + 1 if n else ''}": PORT + 1 + 20 * n for n in range(count)}
        peers = {name: f"{peer_scheme}://127.0.0.1:{port}" for name, port in ports.items()}
        endpoints = {name: f"{host}:{port + 1}" for name, port in ports.items()}
        members = ",".join(f"n{n}={peer}" for n, peer in enumerate(peers.values(), 1))
        if security == "certificate":
            flags = [*flags, "--client-cert-auth", *self.flags("server", "--trusted-ca-file --cert-file --key-file")]
            CONTEXTS.update(dict.fromkeys(endpoints.values(), self.context("root")))
        for n, (name, endpoint) in enumerate(endpoints.items(), 1):
            self.start(
                name, "etcd", "--listen-client-urls", url(endpoint), "--advertise-client-urls", url(endpoint),
                "--listen-peer-urls", peers[name], "--initial-advertise-peer-urls", peers[name],
                f"--name=n{n}", f"--data-dir={name}", "--initial-cluster", members, "--bcrypt-cost=4", *flags,
            )  # fmt: skip
        wait_for("etcd", lambda: all(get(endpoint, "/health") for endpoint in endpoints.values()))
        return endpoints

    def etcd(self, security=None):
        """`security` is None, "password" or "certificate"."""
        endpoint = self.etcd_members(3 if IS_DEGRADED else 1, security)["etcd"]
        if IS_DEGRADED:
            self.kill("etcd3")
            wait_for("etcd's quorum", lambda: get(endpoint, "/health"))
        if security == "password":
            for command in ("user add root:secret", "role add root", "user grant-role root root", "auth enable"):
                output("etcdctl", "--endpoints", endpoint, *command.split())
            self.log_in(endpoint, "root", "secret")
        return endpoint

    def log_in(self, endpoint, name, password):
        TOKENS[endpoint] = post(endpoint, "auth/authenticate", name=name, password=password)["token"]
        self.users[endpoint] = f"{name}:{password}"

    def managers(self, count, host=lambda _: "127.0.0.1", prefix=lambda _: (), security=None, flags=()):
        """Starts the managers n1, n2, ... and returns their endpoints for etcd's clients."""
        if IS_DEGRADED and count == 1:
            endpoints = self.managers(3, host, prefix, security, flags)
            wait_for("all client URLs", lambda: all(
                member.get("clientURLs") for member in post(endpoints[0], "cluster/member/list")["members"]))
            self.kill("n3")
            del self.endpoints["n3"]
            self.wait_until_healthy()
            return endpoints[:1]
        if security == "certificate":
            settings = " ".join(f"--set=client_tls.{name}_file" for name in ("ca", "cert", "key"))
            flags = [*flags, *self.flags("server", settings)]
        managers = founders(
            Manager(f"n{n}", host(n), Ports(PORT + 3 * n + 1, PORT + 3 * n + 2, PORT + 3 * n, None), self.dir,
                    auth="required" if security else "off", flags=flags, wrapper=prefix(n))
            for n in range(1, count + 1))
        for manager in managers:
            self.start(manager.name, *manager.wrapper, binary(), *manager.configure())
            endpoint = self.endpoints[manager.name] = "%s:%d" % manager.etcd
            if security == "certificate":
                CONTEXTS[endpoint] = self.context("root")
        self.http = "http://%s:%d" % managers[0].http
        self.wait_until_healthy()
        if security:
            wait_for("an admin key", lambda: os.path.exists(f"{self.dir}/n1/credentials.pem"))
            admin = json.loads(self.seaworthy("api-key", "admin", "--data-dir", f"{self.dir}/n1", "--output=json"))
            self.variables["SEAWORTHY_API_KEY"] = admin["key"]
            root = self.create_key("root", "--all")
        if security == "password":
            for endpoint in self.endpoints.values():
                self.log_in(endpoint, root["id"], root["key"])
        return list(self.endpoints.values())

    def create_key(self, *words):
        return json.loads(self.seaworthy("api-key", "create", *words, "--output=json"))

    def kubernetes(self, endpoints, token, *flags):
        """Starts an API server of Kubernetes on PORT. `token` has all permissions."""
        key = self.write("accounts.key", output("openssl", "genrsa", "2048"))
        self.start(
            "kubernetes", "kube-apiserver", "--etcd-servers", ",".join(map(url, endpoints)),
            "--etcd-compaction-interval=15s", "--event-ttl=3s", "--cert-dir=.", f"--secure-port={PORT}",
            "--bind-address=127.0.0.1", "--advertise-address=192.0.2.1", "--authorization-mode=RBAC",
            "--service-cluster-ip-range=10.96.0.0/24", "--service-account-issuer=https://test",
            "--service-account-key-file", key, "--service-account-signing-key-file", key,
            "--token-auth-file", self.write("tokens", f"{token},admin,1,system:masters\n"), *flags,
        )  # fmt: skip

    def wait_until_healthy(self):
        for name, endpoint in self.endpoints.items():
            wait_for(name, lambda: get(endpoint, "/health"))

    def leader(self):
        return "n" + wait_for("a leader", lambda: post(self.endpoints["n1"], "maintenance/status").get("leader"))

    def environment(self):
        return {**os.environ, "SEAWORTHY_ENDPOINTS": self.http, **self.variables}

    def seaworthy(self, *words):
        return output(binary(), *words, env=self.environment())
