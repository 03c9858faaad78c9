"""No apply hides data or empties a directory, whichever checkout, profile or file it comes from."""

import os
import shutil
from pathlib import Path

import pytest

from harness import registry

IDLE = ["sh", "-c", "trap exit TERM; sleep 9999 & wait"]
HEAD = "name: shop\nx-app: &app {image: app, deploy: {update_config: {monitor: 100ms}}}\nservices:\n"


@pytest.fixture
def machine(cluster):
    push("1")
    return cluster["m1"]


def push(version):
    layer = registry.Layer().add("version", version)
    registry.push("library/app:latest", layer, Cmd=IDLE, Volumes={"/own": {}} if version == "volume" else {})


def write(files):
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


def define(*services, rest=""):
    lines = (f"  {name}: {{<<: *app, {keys}}}\n" for name, keys in services)
    Path("compose.yaml").write_text(HEAD + "".join(lines) + rest)


def sh(machine, service, script):
    return machine.cli(f"exec -T {service} sh -c '{script}'")


def refused(machine, reason, flags=""):
    code, output = machine.try_cli(f"apply --wait {flags}")
    assert code and reason in output, output


def test_readers_see_what_writers_have_written(machine):
    write({"certs/cert": "old", "data/db/rows": "seed"})
    services = [
        ("web", "volumes: ['./certs:/certs:ro']"),
        ("certbot", "volumes: ['./certs:/certs'], profiles: [tools]"),
        ("db", "volumes: ['./data/db:/db']"),
        ("backup", "volumes: ['./data:/data:ro']"),
    ]
    define(*services)
    machine.cli("apply --wait --profile tools")
    sh(machine, "shop-certbot", "echo renewed > /certs/cert")
    sh(machine, "db", "echo rows > /db/rows")
    assert sh(machine, "backup", "cat /data/db/rows") == "rows"
    machine.cli("apply --wait", "shop-web unchanged")

    # Without its writer, the directory would be configuration.
    del services[1]
    define(*services)
    refused(machine, "x-data-dirs")
    define(*services, rest="x-data-dirs: [./certs]")
    machine.cli("apply --wait")
    assert sh(machine, "web", "cat /certs/cert") == "renewed"

    os.rename("data/db", "data/pg")
    services[1] = ("db", "volumes: ['./data/pg:/db']")
    define(*services, rest="x-data-dirs: [./certs]")
    refused(machine, "--switch-mounts")
    machine.cli("apply --wait --switch-mounts")
    assert sh(machine, "db", "cat /db/rows") == "seed"


def test_another_checkout_changes_nothing(machine, workdir):
    write({"a/keys/key": "secret", "a/example.com/page": "1", "big/file": "linked"})
    write({f"a/many/{number}": "x" for number in range(20)})
    os.chdir("a")
    os.symlink("../big", "link")
    mounts = "'./keys:/keys:ro', './many:/many:ro', './example.com:/site', './link:/link'"
    define(("web", f"volumes: [{mounts}]"), rest="x-data-dirs: [./example.com]")
    machine.cli("apply --wait")
    assert sh(machine, "web", "cat /link/file") == "linked"

    write({f"{workdir}/b/many/.gitkeep": ""})
    shutil.copy("compose.yaml", f"{workdir}/b")
    os.chdir(f"{workdir}/b")
    machine.cli("apply --wait", "already has this")
    assert sh(machine, "web", "cat /keys/key /site/page") == "secret1"

    define(("db", "volumes: ['${PWD}/rows:/rows']"))
    machine.cli("apply --wait")
    shutil.copy("compose.yaml", f"{workdir}/a")
    os.chdir(f"{workdir}/a")
    refused(machine, "PWD")


def test_a_local_file_is_deployed_or_refused(machine):
    write({"html/index.html": "1", "app.db": "rows"})
    define(("web", "volumes: ['./app.db:/app.db']"))
    refused(machine, "cannot write to a copy")

    define(("web", "volumes: ['./html:/html']"))
    machine.cli("apply --wait")
    write({"html/new.html": "2"})
    refused(machine, "new.html")

    os.remove("html/new.html")
    write({"html/index.html": "2"})
    refused(machine, "mount it by itself")
    define(("web", "volumes: ['./html:/html', './html/index.html:/html/index.html:ro']"))
    machine.cli("apply --wait")
    assert sh(machine, "web", "cat /html/index.html") == "2"


def test_a_stack_is_removed_in_order_and_returns_with_its_image(machine):
    server = "command: [sh, -c, 'echo up > /data/index.html; trap exit TERM; httpd -f -h /data & wait']"
    flush = 'trap \\"sleep 2; wget -qO /out/flushed db; exit\\" TERM; sleep 9999 & wait'
    define(("db", f"{server}, expose: [80], volumes: ['data:/data']"),
           ("app", f"command: [sh, -c, \"{flush}\"], depends_on: [db], volumes: ['out:/out']"),
           rest="volumes: {data: , out: }")
    machine.cli("apply --wait")

    push("2")
    machine.cli("stack rm shop")
    machine.cli("apply --wait")
    assert sh(machine, "app", "cat /out/flushed") == "up"
    assert sh(machine, "db", "cat /version") == "1"


def test_a_run_leaves_anonymous_volumes_and_later_applies_alone(machine):
    push("volume")
    os.mkdir("shop"), os.chdir("shop")
    Path("compose.yaml").write_text("services: {db: {image: app, scale: 2}}")
    machine.cli("apply --wait")
    machine.cli("cp compose.yaml db:/own/live")

    machine.cli("run db sh -c 'rm -f /own/*'")
    machine.cli("run -d db true")
    assert machine.cli("exec db --all ls /own").count("live") == 2
    machine.cli("apply --wait", "already has this")
