"""`run`, `exec`, `cp`, `port-forward` and `logs`, with the API key of a stack beside another one."""

import fcntl
import hashlib
import os
import pty
import re
import select
import signal
import socket
import struct
import subprocess
import termios
import time
from pathlib import Path

import pytest

from harness import expect, registry, until

ENTRYPOINT = '#!/bin/sh\nexport STARTED_BY=entrypoint\nexec "$@"\n'
SERVER = "trap exit TERM; echo serving-$VERSION; httpd -p 127.0.0.1:80 -h /data; sleep 9999 & wait"
SHOP = """
name: shop
x-app: &app
  image: app
  environment: {VERSION: "%s"}
  deploy: {update_config: {monitor: 100ms}}
services:
  web: {<<: *app, user: postgres, volumes: ["data:/data"]}
  report:
    <<: *app
    x-schedule: CRON_TZ=Pacific/Auckland 0 3 29 2 *
    entrypoint: [sh, -c]
    command: ["echo report-$$VERSION"]
volumes: {data: }
"""
BLOG = "name: blog\nservices: {web: {image: app, deploy: {update_config: {monitor: 100ms}}}}"


@pytest.fixture
def shop(cluster):
    """The first machine, in the project directory of the running stack."""
    layer = registry.Layer().add("entrypoint", ENTRYPOINT).dirs("data", uid=70)
    registry.push("library/app:latest", layer, Entrypoint=["/entrypoint"], Cmd=["sh", "-c", SERVER])
    cluster.apply(SHOP % 1)
    return cluster["m1"]


def spawn(machine, arguments, **options):
    return subprocess.Popen(["bash", "-c", f"exec env {machine.command} {arguments}"], **options)


def runs(machine):
    return re.findall(r"shop-\w+-run-\d+", machine.cli("service ls"))


class Terminal:
    """The CLI in a pseudo-terminal."""

    def __init__(self, machine, arguments):
        self.master, slave = pty.openpty()
        self.resize(30, 100)
        self.process = spawn(machine, arguments, stdin=slave, stdout=slave, stderr=slave)
        self.output = ""
        os.close(slave)

    def resize(self, rows, columns):
        fcntl.ioctl(self.master, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    def shows(self, text):
        if select.select([self.master], [], [], 0.3)[0]:
            self.output += os.read(self.master, 4096).decode()
        return text in self.output

    def until(self, line, text):
        """Types `line` until the output has `text`."""
        until(f"{text!r} is shown", lambda: os.write(self.master, f"{line}\n".encode()) and self.shows(text))


@pytest.mark.smoke
def test_a_run_has_the_settings_of_its_service_and_the_streams_of_its_client(shop):
    script = "echo $STARTED_BY $VERSION $MORE $(id -un); tr a-z A-Z > /data/index.html; exit 7"
    code, output = shop.try_cli(f"run --rm -e MORE=more web sh -c '{script}' <<< written")
    assert (code, output.strip()) == (7, "entrypoint 1 more postgres")
    assert shop.cli("exec web cat /data/index.html") == "WRITTEN"

    assert shop.cli("run report") == "report-1", "a scheduled job starts now"
    assert shop.cli("run report 'echo other'") == "other", "the file's entrypoint stays"
    assert "must not run twice" in shop.try_cli("run web")[1]
    assert "not found" in shop.try_cli("run --entrypoint missing web")[1]

    shop.cli("stack stop shop --wait")
    assert shop.cli("run web -- cat /data/index.html") == "WRITTEN"
    until("the runs are removed", lambda: not runs(shop))
    assert [release["number"] for release in shop.json("stack history shop")["releases"]] == [1]


def test_streams_of_any_size_arrive_unchanged(shop):
    data = os.urandom(20_000_000)
    Path("data").write_bytes(data)
    for command in "run web cat", "exec -i web cat":
        assert shop.cli(f"{command} < data | sha256sum").split()[0] == hashlib.sha256(data).hexdigest()
    assert shop.cli("exec web head -c 300000000 /dev/zero | wc -c") == "300000000"


def test_a_run_outlives_its_client_and_a_release_but_not_an_interrupt(shop):
    script = "echo started; until [ -e /data/go ]; do sleep 1; done; echo finished"
    client = spawn(shop, f"run web sh -c '{script}'", stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
    assert client.stdout.readline() == b"started\n"
    client.kill()
    (name,) = runs(shop)

    Path("compose.yaml").write_text(SHOP % 2)
    assert name not in shop.cli("apply --wait --remove-orphans")
    time.sleep(32)  # The worker drops a session after 30 s without a request.
    shop.cli("exec web touch /data/go")
    shop.cli(f"logs {name}", "finished", seconds=30)
    shop.cli("cluster health")
    shop.cli(f"service rm {name} --wait")

    script = "trap exit TERM; echo started; sleep 9999 & wait"
    client = spawn(shop, f"run web sh -c '{script}'", stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
    assert client.stdout.readline() == b"started\n"
    client.send_signal(signal.SIGINT)
    assert client.wait(30) == 130
    until("the run is stopped", lambda: not runs(shop))


@pytest.mark.parametrize("command", ["run web sh", "exec -it web sh"])
def test_a_terminal_follows_the_size_of_the_users(shop, command):
    terminal = Terminal(shop, command)
    terminal.until("stty size", "30 100")
    terminal.resize(40, 132)
    terminal.until("stty size", "40 132")
    os.write(terminal.master, b"exit 3\n")
    assert terminal.process.wait(30) == 3


def test_exec_takes_a_user_of_the_container(shop):
    assert shop.cli("exec web id -un") == "postgres"
    assert shop.cli("exec --user root web id -un") == "root"
    assert shop.cli("exec -u 12:34 web id") == "uid=12 gid=34 groups=34"
    assert "is not in" in shop.try_cli("exec -u nobody-at-all web id")[1]


def test_cp_copies_in_both_directions_and_stays_inside_the_container(shop):
    Path("up/deep").mkdir(parents=True)
    Path("up/deep/file").write_bytes(os.urandom(5_000_000))
    Path("up/link").symlink_to("deep/file")
    shop.cli("cp up web:/data")
    assert shop.cli("exec web stat -c %U /data/up/deep/file") == "postgres"
    shop.cli("cp web.1:/data/up down")
    expect("", "diff -r --no-dereference up down")
    assert "up/deep/file" in shop.cli("cp web:/data/up - | tar -t")

    # A link to `/` means the container's root, and devices are never read.
    Path("/tmp/of-the-host").write_text("secret")
    shop.cli("exec -u root web sh -c 'ln -s /../../tmp /data/out; mknod /data/up/disk b 7 0'")
    assert "No such file" in shop.try_cli("cp web:/data/out/of-the-host .")[1]
    assert "of the kernel" in shop.try_cli("cp web:/proc/1/environ .")[1]
    assert "disk" not in shop.cli("cp web:/data/up - | tar -t")


def test_port_forward_reaches_localhost_of_the_container_across_a_release(shop):
    data = os.urandom(3_000_000)
    Path("file").write_bytes(data)
    shop.cli("cp file web:/data")
    forwarder = spawn(shop, "port-forward web 18080:80 :81", stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    try:
        forwarder.stdout.readline()
        closed = int(re.search(rb":(\d+)", forwarder.stdout.readline())[1])
        download = "curl -s -m 30 http://127.0.0.1:18080/file | sha256sum"
        expect(hashlib.sha256(data).hexdigest(), download)
        assert socket.create_connection(("127.0.0.1", closed)).recv(1) == b""
        assert b"cannot connect to port 81" in forwarder.stderr.readline()

        Path("compose.yaml").write_text(SHOP % 2)
        shop.cli("apply --wait")
        expect(hashlib.sha256(data).hexdigest(), download)
    finally:
        forwarder.kill()


def test_logs_outlive_their_service_and_only_its_stack_has_access(shop, monkeypatch):
    Path("blog.yaml").write_text(BLOG)
    shop.cli("apply -f blog.yaml --wait")
    key = re.search(r"swk-\S+", shop.cli("api-key create blog --grant operate:stack/blog"))[0]

    def as_blog(command):
        with monkeypatch.context() as environment:
            environment.setenv("SEAWORTHY_API_KEY", key)
            return shop.try_cli(f"service {command}")

    for command in "run shop-web id", "cp shop-web:/data .", "port-forward shop-web 80", "exec shop-web id":
        code, output = as_blog(command)
        assert code and "permission" in output, output

    task = shop.json("service ps shop-web")["tasks"][0]["id"]
    shop.cli("stack rm shop")
    for name in "shop-web", "shop", task:
        shop.cli(f"logs {name}", "serving-1", seconds=30)
        assert "serving" not in as_blog(f"logs {name} --all")[1]

    Path("compose.yaml").write_text(SHOP % 2)
    shop.cli("apply --wait")
    assert shop.cli("logs web") == "serving-2"
    assert re.findall(r"serving-\d", shop.cli("logs web --all")) == ["serving-1", "serving-2"]
