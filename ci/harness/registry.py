"""A registry on loopback, with stand-ins for popular images.

A stand-in has the real program, from a Debian package of this machine. It starts as the image of
that name does: with the same user, variables, ports and paths, as far as the checks use them.
"""
import base64, glob, hashlib, http.server, io, json, os, re, shutil, ssl, subprocess, tarfile
import contextlib, threading
from pathlib import Path

from . import Failure

PACKAGES = "busybox-static nginx postgresql redis-server prometheus adminer php-cli php-pgsql"
PACKAGES += " default-jre-headless"
AUTH = base64.b64encode(b"ann:password").decode()
USERS = dict(root=0, postgres=70, nginx=101, adminer=100, redis=999, nobody=65534)
OCI = "application/vnd.oci.image"
# Manifests by repository and tag; everything by digest.
tags, blobs = {}, {}

NGINX = """user nginx;
pid /run/nginx.pid;
error_log stderr;
events {}
http { access_log off; include /etc/nginx/conf.d/*.conf; }
"""
POSTGRES = """#!/bin/sh -e
if [ "$(id -u)" = 0 ]; then
  chown -R postgres "$PGDATA" /var/run/postgresql && chmod 700 "$PGDATA"
  exec /usr/bin/setpriv --reuid 70 --regid 70 --clear-groups "$0" "$@"
fi
if [ ! -s "$PGDATA/PG_VERSION" ]; then
  user=${POSTGRES_USER:-postgres}
  echo "${POSTGRES_PASSWORD:?}" > /tmp/password
  initdb --no-sync --encoding UTF8 --username "$user" --pwfile /tmp/password $POSTGRES_INITDB_ARGS
  echo 'host all all all scram-sha-256' >> "$PGDATA/pg_hba.conf"
  echo "listen_addresses = '*'" >> "$PGDATA/postgresql.conf"
  database=${POSTGRES_DB:-$user}
  [ "$database" = postgres ] || echo "create database $database" | postgres --single postgres
fi
exec "$@"
"""


class Layer:
    def __init__(self):
        self.bytes, self.names = io.BytesIO(), set()
        self.tar = tarfile.open(fileobj=self.bytes, mode="w")

    def add(self, name, data=b"", **fields):
        data = data.encode() if isinstance(data, str) else data
        info = tarfile.TarInfo(name.lstrip("/"))
        for key, value in {"size": len(data), "mode": 0o755, **fields}.items():
            setattr(info, key, value)
        self.tar.addfile(info, io.BytesIO(data))
        return self

    def dirs(self, *names, **fields):
        for name in names:
            self.add(name, type=tarfile.DIRTYPE, **fields)
        return self

    def copy(self, *patterns):
        """Adds files of this machine, with the libraries that they need."""
        for pattern in patterns:
            found = glob.glob(pattern, recursive=True)
            if not found:
                raise Failure(f"{pattern} is missing: apt-get install {PACKAGES}")
            for path in map(os.path.normpath, found):
                if path in self.names or not os.path.isfile(path):
                    continue
                self.names.add(path)
                data = Path(path).read_bytes()
                self.add(path, data, mtime=int(os.path.getmtime(path)))  # Python checks its bytecode.
                if data.startswith(b"\x7fELF"):
                    needs = subprocess.run(["ldd", path], capture_output=True, text=True).stdout
                    self.copy(*re.findall(r"(/\S+) \(0x", needs))
        return self


def blob(kind, data):
    if not isinstance(data, bytes):
        data = json.dumps({"mediaType": f"{OCI}.{kind}", **data}).encode()
    digest = "sha256:" + hashlib.sha256(data).hexdigest()
    blobs[digest] = data
    return {"mediaType": f"{OCI}.{kind}", "digest": digest, "size": len(data)}


def push(names, *own, **config):
    """Stores an image of busybox and the layers `own` under each of `names`, with an index."""
    base = Layer().add("bin/busybox", Path(shutil.which("busybox")).read_bytes())
    for name in subprocess.check_output(["busybox", "--list"], text=True).split():
        if name != "busybox":
            base.add(f"bin/{name}", type=tarfile.SYMTYPE, linkname="busybox")
    base.add("etc/passwd", "".join(f"{name}:x:{n}:{n}::/:/bin/sh\n" for name, n in USERS.items()))
    base.add("etc/group", "".join(f"{name}:x:{n}:\n" for name, n in USERS.items()))
    base.dirs("run").dirs("tmp", mode=0o1777)
    layers = []
    for one in (base, *own):
        one.tar.close()
        layers.append(blob("layer.v1.tar", one.bytes.getvalue()))
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]
    platform = {"os": "linux", "architecture": architecture}
    rootfs = {"type": "layers", "diff_ids": [layer["digest"] for layer in layers]}
    config = blob("config.v1+json", {"config": config, "rootfs": rootfs, **platform})
    manifest = blob("manifest.v1+json", {"schemaVersion": 2, "config": config, "layers": layers})
    manifest["platform"] = platform
    index = blob("index.v1+json", {"schemaVersion": 2, "manifests": [manifest]})
    tags.update({name: index["digest"] for name in names.split()})
    return index["digest"]


def push_nginx():
    layer = Layer().copy("/usr/sbin/nginx").dirs("var/lib/nginx", "var/log/nginx")
    layer.add("etc/nginx/nginx.conf", NGINX).add("www/index.html", "Welcome to nginx!\n")
    layer.add("etc/nginx/conf.d/default.conf", "server { listen 80; root /www; }")
    config = dict(ExposedPorts={"80/tcp": {}}, StopSignal="SIGQUIT")
    push("library/nginx:latest", layer, Cmd=["nginx", "-g", "daemon off;"], **config)


def push_postgres():
    home = max(glob.glob("/usr/lib/postgresql/*"), default="/usr/lib/postgresql/VERSION")
    layer = Layer().add("entrypoint", POSTGRES).dirs("var/run/postgresql")
    layer.copy(*(f"{home}/bin/{name}" for name in ["postgres", "initdb", "psql", "pg_isready"]))
    layer.copy(f"{home}/bin/pg_dump", f"{home}/lib/amcheck.so")
    layer.copy(f"{home}/lib/plpgsql.so", f"{home}/lib/dict_snowball.so", "/usr/bin/setpriv")
    layer.copy(home.replace("lib", "share") + "/**", "/usr/share/zoneinfo/UTC")
    layer.dirs("var/lib/postgresql/data", uid=70, gid=70)
    variables = [f"PATH={home}/bin:/usr/bin:/bin", "PGDATA=/var/lib/postgresql/data"]
    config = dict(Env=variables, ExposedPorts={"5432/tcp": {}}, StopSignal="SIGINT")
    config["Volumes"] = {"/var/lib/postgresql/data": {}}
    names = "library/postgres:17 library/postgres:alpine"
    push(names, layer, Entrypoint=["/entrypoint"], Cmd=["postgres"], **config)


def push_mariadb():
    """It has the database `blog`, and needs no password."""
    layer = Layer().copy("/usr/sbin/mariadbd", "/usr/share/m*/english/errmsg.sys")
    server = ("/usr/sbin/mariadbd --no-defaults --user=root --datadir=/var/lib/mysql --socket=/tmp/socket"
              " --skip-grant-tables --skip-name-resolve --innodb-log-file-size=8M")
    start = f"[ -d /var/lib/mysql/blog ] || echo 'create database blog;' | {server} --bootstrap; exec {server}"
    push("library/mariadb:latest", layer, Cmd=["sh", "-c", start],
         ExposedPorts={"3306/tcp": {}}, Volumes={"/var/lib/mysql": {}})


def push_adminer():
    layer = Layer().copy("/usr/bin/php", "/usr/lib/php/*/pgsql.so", "/usr/share/zoneinfo/UTC")
    layer.copy("/usr/share/adminer/adminer.php").dirs("var/lib/php/sessions", mode=0o1777)
    command = "php -d extension=pgsql -S 0.0.0.0:8080 /usr/share/adminer/adminer.php".split()
    config = dict(User="adminer", ExposedPorts={"8080/tcp": {}}, StopSignal="SIGINT")
    push("library/adminer:latest", layer, Cmd=command, **config)


def push_redis():
    layer = Layer().copy("/usr/bin/redis-server", "/usr/bin/redis-cli").dirs("data", uid=999)
    config = dict(User="redis", WorkingDir="/data", ExposedPorts={"6379/tcp": {}})
    config["Volumes"] = {"/data": {}}
    push("library/redis:alpine", layer, Cmd=["redis-server", "--protected-mode", "no"], **config)


def push_java():
    home = max(glob.glob("/usr/lib/jvm/java-*-openjdk-*"), default="/usr/lib/jvm/VERSION")
    files = "bin/java lib/jvm.cfg lib/modules lib/server/libjvm.so lib/libj[ail][vmi]*.so"
    layer = Layer().copy(*(f"{home}/{name}" for name in files.split()))
    push("library/java:latest", layer, Env=[f"PATH={home}/bin:/bin"])


def push_prometheus():
    layer = Layer().copy("/usr/bin/prometheus").dirs("prometheus", uid=65534, gid=65534)
    entrypoint = ["prometheus", "--storage.tsdb.path=/prometheus"]
    config = dict(User="nobody", WorkingDir="/prometheus", ExposedPorts={"9090/tcp": {}})
    push("prom/prometheus:latest", layer, Entrypoint=entrypoint, **config)


class Registry(http.server.BaseHTTPRequestHandler):
    """Asks for a password, except with TLS."""

    def do_GET(self):
        repository, _, name = self.path.removeprefix("/v2/").rpartition("/")
        tag = f"{repository.rpartition('/')[0]}:{name}"
        data = b"" if self.path == "/v2/" else blobs.get(tags.get(tag, name))
        is_public = isinstance(self.connection, ssl.SSLSocket)
        is_allowed = is_public or self.headers["Authorization"] == f"Basic {AUTH}"
        status = 401 if not is_allowed else 404 if data is None else 200
        data = data if status == 200 else b""
        self.send_response_only(status)
        if not is_allowed:
            self.send_header("WWW-Authenticate", 'Basic realm="test"')
        if data and "/manifests/" in self.path:
            self.send_header("Content-Type", json.loads(data)["mediaType"])
            self.send_header("Docker-Content-Digest", tags.get(tag, name))
        self.send_header("Content-Length", len(data))
        self.end_headers()
        if self.command == "GET":
            with contextlib.suppress(OSError):  # The machine may lose power.
                self.wfile.write(data)

    do_HEAD = do_GET


def serve(here, address="127.0.0.1"):
    """Serves the port 5000, and Docker Hub. Needs the sandbox."""
    certificate, key, hosts = (f"{here}/{name}" for name in ["hub.pem", "hub.key", "hosts"])
    create = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=hub"
    create += " -addext subjectAltName=DNS:*.docker.io -addext basicConstraints=CA:FALSE"
    words = [*create.split(), "-out", certificate, "-keyout", key]
    subprocess.run(words, check=True, capture_output=True)
    os.environ["SSL_CERT_FILE"] = certificate
    Path(hosts).write_text(f"127.0.0.1 localhost\n{address} index.docker.io registry-1.docker.io\n")
    subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)
    # With the default listen backlog of 5, parallel requests would wait a second for a SYN retry.
    http.server.ThreadingHTTPServer.request_queue_size = 128
    private, hub = (http.server.ThreadingHTTPServer((host, port), Registry)
                    for host, port in [("0.0.0.0", 5000), (address, 443)])
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    hub.socket = tls.wrap_socket(hub.socket, server_side=True)
    for server in private, hub:
        threading.Thread(target=server.serve_forever, daemon=True).start()
