"""Isolated copies of a stack: `stack restore --as` and `apply --trial`."""

import json
import shlex
from pathlib import Path

import pytest

from harness import shell, until
from test_backup_databases import DATABASES
from test_restore_points import Shop, storage  # noqa: F401 (a fixture)

# Succeeds on an empty volume, as in a developer's tests.
NEEDS_FEW_ROWS = "if grep -qx 7 /data/rows; then echo duplicate key 7; exit 3; fi"
RUNS_ONCE = "mkdir /data/migrated"


def names_in(cluster):
    """All that a copy could leave behind."""
    commands = "stack ls", "service ls", "volume ls", "secret ls", "topic ls", "kv range _stack/"
    return "".join(cluster.cli(command) for command in commands)


@pytest.mark.parametrize("kind", ["local", "replicated"])
def test_a_trial_stops_a_migration_that_fails_only_on_real_data(cluster, storage, kind):
    shop = Shop(cluster, "shop", replicated=kind == "replicated")
    shop.apply(1, RUNS_ONCE)
    shop.produce(1, 10)
    shop.run("etcdctl put mode old")
    tasks = shop.tasks()

    migration = f"touch /data/broken; {NEEDS_FEW_ROWS}"
    code, output = cluster.running()[0].try_cli(f"apply -f {shop.file(2, migration)} --trial")
    assert code != 0 and "duplicate key 7" in output and "stack shop is unchanged" in output, output
    assert shop.tasks() == tasks
    assert shop.run("echo $VERSION; ls /data").split() == ["1", "migrated", "rows"]
    assert "trial" not in names_in(cluster)
    assert cluster.cli("secret ls").count("shop-apply.") == 1

    # The unchanged job does not run again, so the trial must not run it either.
    output = shop.apply(3, RUNS_ONCE, "--trial")
    assert "trial: passed" in output, output
    assert shop.run("echo $VERSION; cat /settings").split() == ["3", "settings", "3"]
    assert "trial" not in names_in(cluster)
    shop.produce(11, 11)
    assert shop.rows() == [*range(1, 12)]


def test_a_postgresql_migration_is_stopped_by_its_trial_or_undone_afterwards(cluster, storage):
    def apply(migration):
        command = ["sh", "-c", f"echo {shlex.quote(migration)} | {postgres.client}"]
        ready = {"test": ["CMD-SHELL", f"{postgres.client} -c 'select 1'"], "interval": "1s"}
        services = {"db": postgres.service("db", healthcheck=ready),
                    "migrate": postgres.service("db", command=command, depends_on={"db": {"condition": "service_healthy"}})}
        volumes = {name: {"x-replicated": True} for name in ("db-data", "db-log")}
        Path("bank.yaml").write_text(json.dumps({"name": "bank", "services": services, "volumes": volumes}))
        return "apply -f bank.yaml --wait"

    def users():
        return postgres.sql(cluster, "bank-db", "select * from users order by id;", seconds=60).split()

    postgres = DATABASES["postgresql"]
    postgres.push_image()
    neighbour = Shop(cluster, "neighbour")
    neighbour.apply(1)
    cluster.cli(apply("create table users(id integer, mail text);"))
    postgres.sql(cluster, "bank-db", "insert into users values (1, 'a'), (2, 'a');")
    tasks = neighbour.tasks()

    unique = "alter table users add age integer; create unique index on users(mail);"
    code, output = cluster.running()[0].try_cli(f"{apply(unique)} --trial")
    assert code != 0 and "Key (mail)=(a) is duplicated" in output, output
    assert users() == ["1|a", "2|a"]

    cluster.cli(f"{apply('alter table users drop column mail;')} --trial", "trial: passed")
    assert users() == ["1", "2"]
    cluster.cli("stack restore bank --before-release 2 --yes")
    assert users() == ["1|a", "2|a"]
    assert neighbour.tasks() == tasks


def test_a_trial_is_not_green_for_what_it_has_not_checked(cluster, storage):
    def apply(migration=None, mounts=(), flags=""):
        common = {"image": "clients", "volumes": ["data:/data"], "stop_grace_period": "1s"}
        check = {"test": ["CMD-SHELL", "[ ! -e /data/broken ]"], "interval": "5s", "retries": 2}
        services = {"web": {**common, "command": ["sleep", "1d"], "healthcheck": check}}
        volumes = {"data": {}, **{name: {"external": True} for name in mounts}}
        if migration:
            services["migrate"] = {**common, "command": ["sh", "-c", migration],
                                   "volumes": ["data:/data", *(f"{name}:/{name}" for name in mounts)]}
            services["web"]["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
        Path("app.yaml").write_text(json.dumps({"name": "app", "services": services, "volumes": volumes}))
        return cluster["m1"].try_cli(f"apply -f app.yaml --wait {'--trial' if migration else ''} {flags}")

    # The first migration needs the volume that `web` has had to itself.
    for migration in None, "true":
        code, output = apply(migration)
        assert code == 0, output

    code, output = apply("touch /data/broken", flags="--wait-timeout 30s")
    assert code != 0 and "app-trial-web is not healthy" in output, output

    cluster.cli(f"volume create legacy --node {cluster.json('volume inspect app-data')['node']}")
    cluster.cli("volume import legacy --empty")
    code, output = apply("ls /legacy", ["legacy"])
    assert code != 0 and "restore points lack volume legacy" in output, output


def test_a_copy_has_the_data_of_its_point_and_leaves_nothing(cluster, storage):
    shop = Shop(cluster, "shop")
    shop.apply(1)
    shop.produce(1, 10)
    shop.run("etcdctl put mode old")
    point = shop.back_up()
    shop.produce(11, 20)
    shop.run("etcdctl put mode new")
    tasks = shop.tasks()

    cluster.cli(f"stack restore shop --point {point} --as before")
    copy = Shop(cluster, "before")
    assert copy.run("etcdctl get mode; cat /settings").split() == ["mode", "old", "settings", "1"]
    copy.produce(101, 101)
    copy.run("etcdctl put mode copy")
    # Its consumer has continued at the offsets of the point.
    assert [int(row) for row in copy.run("cat /data/rows").split()] == [*range(1, 11), 101]

    assert shop.tasks() == tasks and shop.rows() == [*range(1, 21)]
    assert "before" not in cluster.cli("group inspect _stack.shop.kafka.billing")
    cluster.cli("stack rm before", "with all its data")
    assert "before" not in names_in(cluster)
    assert shop.run("etcdctl get mode").split() == ["mode", "new"]

    # A removed stack keeps its keys, and a copy must not replace them.
    cluster.cli("kv put _stack/gone/etcd/key value")
    code, output = cluster.running()[0].try_cli("stack restore shop --as gone")
    assert code != 0 and "has left keys" in output, output


def test_a_copy_shares_nothing_whatever_the_file_calls_it(cluster, storage):
    def file(version, agent_version=1):
        server = {"image": "clients", "command": ["httpd", "-f", "-p", "8000", "-h", "/data"], "stop_signal": "KILL",
                  "deploy": {"update_config": {"monitor": "1s"}}}
        services = {
            "web": {**server, "environment": {"VERSION": str(version)}, "ports": ["8088:8000"],
                    "volumes": ["files:/data"], "networks": ["default", "shared"], "secrets": ["token"]},
            "agent": {**server, "environment": {"VERSION": str(agent_version)}, "volumes": ["/etc:/data:ro"]},
        }
        Path("shop.yaml").write_text(json.dumps({
            "name": "shop", "services": services, "volumes": {"files": {"name": "files"}},
            "networks": {"shared": {"name": "shared"}}, "secrets": {"token": {"external": True}}}))
        return "apply -f shop.yaml --wait"

    def reaches(service, url):
        return machine.try_cli(f"service exec {service} -- timeout 3 wget -qO- {url}")[0] == 0

    machine = cluster.running()[0]
    cluster.cli("secret create token --from-literal hush")
    cluster.cli(file(1))
    cluster.cli("service exec shop-web -- sh -c 'echo original > /data/index.html'")
    cluster.cli("stack backup shop")
    cluster.cli("stack restore shop --as copy", "service shop-agent does NOT run, because it mounts a host path")

    cluster.cli("service exec copy-web -- cat /run/secrets/token", "hush")
    cluster.cli("service exec copy-web -- sh -c 'grep original /data/index.html && echo copy > /data/index.html'")
    cluster.cli("service exec copy-web -- wget -qO- shop-web:8000", "copy")
    cluster.cli("service exec shop-web -- cat /data/index.html", "original")
    for url in f"{machine.address}:8088", "shop-web.seaworthy.internal:8000":
        assert not reaches("copy-web", url), url
    until("the original reaches its port", lambda: reaches("shop-web", f"{machine.address}:8088"))
    assert not reaches("shop-web", "copy-web.seaworthy.internal:8000")
    code, output = machine.try_cli("apply -f shop.yaml --name copy")
    assert code != 0, output

    assert machine.try_cli("stack restore shop --as open --with-egress")[0] != 0
    cluster.cli("stack restore shop --as open --with-egress --yes", "REACHES the internet")
    until("this copy reaches the port", lambda: reaches("open-web", f"{machine.address}:8088"))
    assert not reaches("open-web", "shop-web.seaworthy.internal:8000")

    code, output = machine.try_cli(f"{file(2, agent_version=2)} --trial")
    assert code != 0 and "service shop-agent cannot be tried" in output, output
    output = cluster.cli(f"{file(2)} --trial")
    assert "NOT tried: service shop-agent" in output and "trial: passed" not in output, output

    # A key for one stack cannot put its data under another name, or read that of others.
    for stack in "shop", "other":
        key = cluster.json(f"api-key create {stack} --grant operate:stack/{stack}")["key"]
        code, output = shell(f"SEAWORTHY_API_KEY={key} {machine.command} stack restore shop --as other")
        assert code != 0 and "permission" in output, output
