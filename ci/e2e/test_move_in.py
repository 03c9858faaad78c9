"""Gitea moves in from Docker Compose and is deployed from CI, with the commands of the two guides.

Needs Debian's docker.io and postgresql, and `gitea` and `docker-compose` from conda-forge.
"""

import base64
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from harness import ROOT, binary, expect, registry, run

MOVE, DEPLOY = ROOT / "docs/use/move-from-compose.md", ROOT / "docs/use/deploy-from-ci.md"
COMPOSE = """
name: shop
x-gitea: &gitea
  image: gitea:${VERSION}
  volumes: ["./gitea:/data", "./app.ini:/etc/app.ini:ro"]
services:
  db:
    image: postgres:17
    restart: always
    environment: {POSTGRES_PASSWORD: example, POSTGRES_DB: gitea}
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, retries: 60}
    volumes: ["db_rows:/var/lib/postgresql/data"]
  migrate:
    <<: *gitea
    command: /migrate
    depends_on: {db: {condition: service_healthy}}
  web:
    <<: *gitea
    restart: always
    ports: ["3000:3000"]
    healthcheck: {test: "wget -qO- http://127.0.0.1:3000/api/healthz", interval: 1s, retries: 60}
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {db_rows: }
"""
SETTINGS = """
RUN_USER = redis
WORK_PATH = /data
[server]
DISABLE_SSH = true
[database]
DB_TYPE = postgres
HOST = db
NAME = gitea
USER = postgres
PASSWD = example
DB_RETRIES = 2
[security]
INSTALL_LOCK = true
INTERNAL_TOKEN = for-tests-only
[oauth2]
ENABLED = false
JWT_SECRET = AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA
[attachment]
ALLOWED_TYPES = */*
MAX_SIZE = 50
"""
GITEA = "gitea --config /etc/app.ini"
NEIGHBOR = "name: blog\nservices: {web: {image: nginx, ports: ['8080:80'], deploy: {replicas: 2}}}"
BAD_VERSIONS = 4, 8
UID = 999


def block(page, heading):
    section = page.read_text().split(f"## {heading}\n")[1].split("\n## ")[0]
    return re.search(r"```sh\n(.*?)```", section, re.S)[1]


def follow(page, heading, **variables):
    """Runs the commands under a heading. Returns their exit code and output."""
    script = block(page, heading).replace("seaworthy ", f"{binary()} ")
    done = subprocess.run(["bash", "-c", script], env=os.environ | variables, text=True,
                          stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    return done.returncode, done.stdout


def push_gitea():
    """Version N has the file /version. In a bad one, the migration fails."""
    programs = registry.Layer().copy(shutil.which("gitea"), "/usr/bin/git", "/usr/lib/git-core/git")
    for command in "upload-pack", "receive-pack":
        programs.add(f"usr/bin/git-{command}", f'#!/bin/sh\nexec git {command} "$@"\n')
    programs.add("bin/bash", "#!/bin/sh\nexec sh \"$@\"\n").add("usr/bin/env", "#!/bin/sh\nexec \"$@\"\n")
    path = f"PATH={os.path.dirname(shutil.which('gitea'))}:/usr/bin:/bin"
    for version in range(11):
        script = f"#!/bin/sh -e\n{GITEA} migrate\n"
        if version in BAD_VERSIONS:
            script += f"{GITEA} doctor recreate-table no_such_table\n"
        own = registry.Layer().add("version", str(version)).add("migrate", script)
        registry.push(f"library/gitea:{version}", programs, own, User="redis", Env=[path, "HOME=/data"],
                      Cmd=[*GITEA.split(), "web"])


@pytest.fixture
def docker(workdir, monkeypatch):
    """A Docker engine with the Compose plugin. It leaves the firewall of the machines alone."""
    plugins = Path("docker-config/cli-plugins")
    plugins.mkdir(parents=True)
    (plugins / "docker-compose").symlink_to(shutil.which("docker-compose"))
    Path("daemon.json").write_text("{}")
    monkeypatch.setenv("DOCKER_CONFIG", f"{workdir}/docker-config")
    monkeypatch.setenv("DOCKER_HOST", f"unix://{workdir}/docker.sock")

    flags = (f"--config-file daemon.json --data-root {workdir}/docker --exec-root {workdir}/run "
             f"--pidfile {workdir}/docker.pid --host unix://{workdir}/docker.sock --iptables=false")
    with open("dockerd.log", "w") as log:
        engine = subprocess.Popen(["dockerd", *flags.split()], stdout=log, stderr=log)
    try:
        expect("Server", "docker version", 60)
        yield
    finally:
        engine.terminate()
        engine.wait()


class Gitea:
    """A user of the application, who remembers everything that they have stored."""

    def __init__(self, host):
        self.host = host
        self.stored = []

    def request(self, path, flags=""):
        line = f"curl -sS --fail-with-body -m 60 -u ann:example-password {flags} http://{self.host}:3000{path}"
        return expect("", line)

    def post(self, path, body):
        return json.loads(self.request(f"/api/v1{path}", f"--json '{json.dumps(body)}'"))

    def work(self, attachment_bytes=100_000):
        """Adds a row, a commit and an upload."""
        expect("pass", f"curl -s -m 5 http://{self.host}:3000/api/healthz", 60)
        text = os.urandom(16).hex()
        issue = self.post("/repos/ann/notes/issues", {"title": text})["number"]
        self.post(f"/repos/ann/notes/contents/{text}", {"content": base64.b64encode(text.encode()).decode()})

        upload = Path(f"/tmp/upload-{text}")
        upload.write_bytes(os.urandom(attachment_bytes))
        digest = run("sha256sum", str(upload)).split()[0]
        attached = self.request(f"/api/v1/repos/ann/notes/issues/{issue}/assets", f"-F attachment=@{upload}")
        upload.unlink()
        self.stored.append((issue, text, json.loads(attached)["uuid"], digest))

    def check(self):
        for issue, text, attachment, digest in self.stored:
            assert json.loads(self.request(f"/api/v1/repos/ann/notes/issues/{issue}"))["title"] == text
            assert self.request(f"/api/v1/repos/ann/notes/raw/{text}") == text
            assert self.request(f"/attachments/{attachment} | sha256sum").split()[0] == digest


def start_under_docker():
    Path("gitea").mkdir()
    os.chown("gitea", UID, UID)
    expect("", "VERSION=0 docker compose up --detach")
    expect("pass", "curl -s -m 5 http://127.0.0.1:3000/api/healthz", 120)
    account = "--admin --username ann --password example-password --email ann@example.com"
    expect("", f"VERSION=0 docker compose exec -T web {GITEA} admin user create {account}")

    user = Gitea("127.0.0.1")
    user.post("/user/repos", {"name": "notes", "auto_init": True})
    user.work(attachment_bytes=20_000_000)
    return user


def check_out(workdir, name):
    """Changes to a new clone, which has no data."""
    run("git", "clone", "--quiet", f"{workdir}/project", f"{workdir}/{name}")
    os.chdir(f"{workdir}/{name}")


def test_an_application_moves_in_and_loses_nothing_in_ten_deployments(cluster, docker, workdir):
    push_gitea(), registry.push_postgres(), registry.push_nginx()
    cluster.apply(NEIGHBOR)
    os.mkdir("project"), os.chdir("project")
    Path("compose.yaml").write_text(COMPOSE)
    Path("app.ini").write_text(SETTINGS)
    expect("", "git init -q && git add . && git -c user.name=a -c user.email=a@b commit -qm first")
    user = start_under_docker()

    admin = dict(HOME=str(cluster["m1"].home), VERSION="0")
    for heading in "Check the file", "Copy the data":
        code, output = follow(MOVE, heading, **admin)
        assert code == 0, output
    user.host = cluster["m2"].address
    user.check()

    _, output = follow(DEPLOY, "Create the key", **admin)
    pipeline = dict(
        SEAWORTHY_API_KEY=re.search(r"swk-\S+", output)[0],
        SEAWORTHY_AUTHORITY=re.search(r"SEAWORTHY_AUTHORITY=(\S+)", output)[1],
        SEAWORTHY_ENDPOINTS=",".join(f"https://{machine.address}:8001" for machine in cluster))
    admin_machine = cluster["m2"]
    running = 0
    for version in range(1, 11):
        if version == 6:
            holders = admin_machine.cli("volume ls")
            next(machine for machine in cluster if f" {machine.name} " not in holders).power_off()

        check_out(workdir, f"build-{version}")
        code, output = follow(DEPLOY, "Deploy", VERSION=str(version), **pipeline)
        if version in BAD_VERSIONS:
            assert code == 1 and "shop-migrate has failed" in output, output
        else:
            assert code == 0, output
            running = version
        assert admin_machine.cli("exec shop-web cat /version") == str(running)
        user.work()

    code, output = follow(DEPLOY, "Roll back", **pipeline)
    assert code == 0 and run("git", "rev-parse", "--short=8", "HEAD").strip() in output, output
    assert admin_machine.cli("exec shop-web cat /version") == "9"
    user.work()
    user.check()
    expect("Welcome to nginx", f"curl -s -m 5 http://{user.host}:8080/", 30)
