"""Restore points of a stack with real clients, beside a neighbour that must notice nothing."""

import json
import shlex
from pathlib import Path

import pytest

from harness import expect, registry, shell, until
from harness.machines import power_off

CONSUME = ("exec kcat -b kafka -u -q -G billing -X auto.offset.reset=earliest -X auto.commit.interval.ms=200"
           " -X session.timeout.ms=6000 orders >> /data/rows")


class Shop:
    """A consumer that appends each record to its volume, with a secret, keys and a migration."""

    def __init__(self, cluster, name, replicated=False):
        self.cluster = cluster
        self.name = name
        self.replicated = replicated

    def file(self, version, migration="true"):
        common = {"image": "clients", "volumes": ["data:/data"], "stop_grace_period": "2s"}
        services = {
            "migrate": {**common, "command": ["sh", "-c", migration]},
            "app": {**common, "command": ["sh", "-c", f"kcat -b kafka -L -t orders; {CONSUME}"], "restart": "always",
                    "environment": {"VERSION": str(version), "ETCDCTL_ENDPOINTS": "etcd:2379"},
                    "configs": ["settings"],
                    "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
                    "deploy": {"update_config": {"monitor": "1s"}}},
            "kafka": {"image": "apache/kafka", "x-builtin": "kafka"},
            "etcd": {"image": "quay.io/coreos/etcd", "x-builtin": "etcd"},
        }
        path = Path(f"{self.name}.yaml")
        path.write_text(json.dumps({"name": self.name, "services": services,
                                    "configs": {"settings": {"content": f"settings {version}"}},
                                    "volumes": {"data": {"x-replicated": self.replicated}}}))
        return path

    def apply(self, version, migration="true", flags=""):
        return self.cluster.cli(f"apply -f {self.file(version, migration)} --wait {flags}")

    def run(self, script):
        return self.cluster.cli(f"service exec {self.name}-app -- sh -c {shlex.quote(script)}", seconds=60)

    def rows(self):
        return sorted({int(row) for row in self.run("cat /data/rows").split()})

    def produce(self, first, last):
        self.run(f"seq {first} {last} | kcat -b kafka -P -t orders")
        until("the consumer has committed", lambda: last in self.rows() and self.has_committed(), 30)

    def has_committed(self):
        group = self.cluster.json(f"group inspect _stack.{self.name}.kafka.billing")
        return any(offset.get("lag") == 0 for offset in group["offsets"])

    def tasks(self):
        return sorted(task["id"] for task in self.cluster.json(f"stack ps {self.name}")["tasks"])

    def back_up(self):
        return self.cluster.json(f"stack backup {self.name}")["id"]

    def restore(self, flags, prints=""):
        return self.cluster.cli(f"stack restore {self.name} --yes {flags}", prints)


@pytest.fixture
def storage(cluster):
    layer = registry.Layer().copy("/usr/bin/etcdctl", "/usr/bin/kcat")
    registry.push("library/clients:latest", layer, Env=["PATH=/usr/bin:/bin"])
    path = Path("backups").resolve()
    path.mkdir()
    cluster.cli("backup key > key.txt")
    cluster.cli(f"backup schedule set --storage {path}")
    return path


@pytest.mark.parametrize("kind", ["local", "replicated"])
def test_one_command_undoes_a_release_and_another_undoes_that(cluster, storage, kind):
    shop = Shop(cluster, "shop", kind == "replicated")
    neighbour = Shop(cluster, "blog")
    for stack in shop, neighbour:
        stack.apply(1, "echo column > /data/schema")
        stack.produce(1, 10)
    shop.run("etcdctl put mode old && etcdctl put kept yes")
    neighbours_tasks = neighbour.tasks()

    assert "a restore point is taken first" in shop.apply(2, "rm /data/schema")
    shop.produce(11, 20)
    shop.run("etcdctl put mode new && etcdctl put added yes && echo x | kcat -b kafka -P -t later")
    neighbour.produce(11, 20)

    code, output = cluster["m1"].try_cli("stack restore shop --before-release 2")
    assert code != 0 and "volume shop-data loses all later writes" in output and "--yes" in output, output
    undo = shop.restore("--before-release 2", "restored to point").split("--point")[-1].strip()
    assert shop.run("echo $VERSION; cat /data/schema /settings").split() == ["1", "column", "settings", "1"]
    assert shop.run('etcdctl get --prefix ""').split() == ["kept", "yes", "mode", "old"]
    assert "later" not in cluster.cli("topic ls _stack.shop.")
    shop.produce(21, 21)
    assert shop.rows() == [*range(1, 11), 21]

    shop.restore(f"--point {undo}")
    assert shop.run("echo $VERSION; ls /data; etcdctl get mode").split() == ["2", "rows", "mode", "new"]
    assert shop.rows() == [*range(1, 21)]
    assert neighbour.rows() == [*range(1, 21)] and neighbour.tasks() == neighbours_tasks

    # The migration was undone, so it must run again.
    shop.restore("--before-release 2")
    shop.apply(2, "rm /data/schema")
    assert shop.run("ls /data").split() == ["rows"]
    assert not expect("", f"grep -rl -e column -e ETCDCTL_ENDPOINTS {storage} || true").strip()


def test_a_filter_restores_one_object_and_consumers_skip_nothing(cluster, storage):
    shop = Shop(cluster, "shop")
    shop.apply(1)
    shop.produce(1, 10)
    shop.run("etcdctl put config/mode fast && etcdctl put other old")
    point = shop.back_up()
    shop.produce(11, 20)
    shop.run("etcdctl del config/mode && etcdctl put other new && touch /data/later")

    shop.restore(f"--point {point} --volume shop-data")
    until("the consumer repeats its records", lambda: shop.rows() == [*range(1, 21)], 60)
    assert shop.run("ls /data; etcdctl get other").split() == ["rows", "other", "new"]

    shop.restore(f"--point {point} --key-prefix _stack/shop/etcd/config/")
    assert shop.run('etcdctl get --prefix ""').split() == ["config/mode", "fast", "other", "new"]

    cluster.cli("topic set _stack.shop.kafka.orders --partitions 2")
    shop.run("echo 21 | kcat -b kafka -P -t orders -p 1")
    shop.restore(f"--point {point} --topic _stack.shop.kafka.orders")
    assert len(shop.run("kcat -b kafka -C -t orders -e -q").split()) == 10


def test_consumers_skip_nothing_when_a_filter_brings_back_what_a_restore_has_undone(cluster, storage):
    shop = Shop(cluster, "shop")
    shop.apply(1)
    shop.produce(1, 10)
    early = shop.back_up()
    shop.produce(11, 20)
    late = shop.back_up()

    # The new records have the offsets of 11 to 15, which this volume has seen.
    shop.restore(f"--point {early}")
    shop.produce(21, 25)
    shop.restore(f"--point {late} --volume shop-data")
    until("the consumer reads the new records", lambda: shop.rows() == [*range(1, 26)], 60)

    # The offsets of this topic are ahead of the volume.
    shop.restore(f"--point {early}")
    shop.restore(f"--point {late} --topic _stack.shop.kafka.orders")
    until("the consumer reads the old records", lambda: shop.rows() == [*range(1, 21)], 60)


def test_a_restore_takes_back_the_first_offset_of_a_group_and_the_settings_of_a_topic(cluster, storage):
    shop = Shop(cluster, "shop")
    shop.apply(1)
    shop.run("seq 10 | kcat -b kafka -P -t mails")
    point = shop.back_up()

    read = "kcat -b kafka -q -e -G mailer -X auto.offset.reset=earliest mails"
    assert len(shop.run(read).split()) == 10
    shop.restore(f"--point {point}")
    assert len(shop.run(read).split()) == 10

    cluster.cli("topic set _stack.shop.kafka.mails retention.ms=1000")
    shop.restore(f"--point {point}")
    assert "retention.ms" not in cluster.json("topic inspect _stack.shop.kafka.mails")["settings"]


def test_a_removed_stack_returns_although_the_leader_loses_power(cluster, storage):
    shop = Shop(cluster, "shop", replicated=True)
    shop.apply(1)
    shop.produce(1, 10)
    cluster.cli("secret create shop-token --stack shop --from-literal old")
    shop.back_up()
    cluster.cli("stack rm shop")
    for command in "volume rm shop-data", "topic rm _stack.shop.kafka.orders", "secret rm shop-token":
        cluster.cli(command, seconds=30)

    shop.restore("--detach", "secret shop-token is created again")
    leader = cluster.leader()
    power_off(leader)
    cluster.cli("stack history shop", "succeeded", seconds=120)
    leader.boot()

    shop.produce(11, 11)
    assert shop.rows() == [*range(1, 12)]
    assert cluster.json("volume inspect shop-data")["stack"] == "shop"
    assert cluster.json("secret inspect shop-token")["stack"] == "shop"


def test_nothing_changes_without_a_point_unless_a_flag_says_so(cluster, storage):
    shop = Shop(cluster, "shop")
    shop.apply(1)
    shop.produce(1, 1)
    shop.back_up()
    tasks = shop.tasks()

    storage.rename("away")
    code, output = cluster["m1"].try_cli(f"apply -f {shop.file(2)} --wait")
    assert code != 0 and "--no-restore-point" in output and shop.tasks() == tasks, output
    shop.apply(2, flags="--no-restore-point")
    cluster.cli("stack rollback shop --wait")
    Path("away").rename(storage)

    # Another stack uses the topics.
    cluster.apply(json.dumps({"name": "guest", "networks": {"default": {"external": True, "name": "shop_default"}},
                              "services": {"app": {"image": "clients", "command": ["sleep", "1d"],
                                                   "stop_grace_period": "1s"}}}))
    cluster.cli("stack inspect shop", "guest-app")
    code, output = cluster["m1"].try_cli("stack restore shop --yes")
    assert code != 0 and "guest-app" in output, output
    cluster.cli("stack stop guest --wait")
    shop.restore("")


def test_the_point_before_a_restore_has_a_volume_that_a_dump_has_replaced(cluster, storage):
    def apply(**keys):
        app = {"image": "clients", "command": ["sleep", "1d"], "stop_grace_period": "1s",
               "volumes": ["data:/data", "dump:/dump"], **keys}
        cluster.apply(json.dumps({"name": "shop", "services": {"app": app}, "volumes": {"data": {}, "dump": {}}}))

    shop = Shop(cluster, "shop")
    apply()
    point = shop.back_up()
    apply(**{"x-backup": {"command": "true", "paths": ["/dump"]}})
    shop.run("touch /data/precious")

    undo = shop.restore(f"--point {point}").split("--point")[-1].strip()
    assert shop.run("ls /data") == ""
    shop.restore(f"--point {undo}")
    assert shop.run("ls /data") == "precious"


def test_a_corrupt_point_is_reported_changes_nothing_and_is_repaired(cluster, storage):
    shop = Shop(cluster, "shop")
    shop.apply(1)
    shop.run("head -c 3000000 /dev/urandom > /data/large")
    point = shop.back_up()
    shop.run("rm /data/large")
    cluster.cli("backup schedule run")
    max(storage.glob("stacks/shop/volumes/*/*/data/*/*"), key=lambda pack: pack.stat().st_size).unlink()

    verify = f"backup verify --storage {storage}"
    code, output = cluster["m1"].try_cli(verify)
    assert code == 7 and "stack backup shop --full" in output, output
    code, output = cluster["m1"].try_cli(f"stack restore shop --point {point} --yes")
    assert code != 0 and "its data is unchanged" in output, output
    shop.produce(1, 1)

    shop.run("head -c 3000000 /dev/urandom > /data/large")
    shop.back_up()
    max(storage.glob("stacks/shop/volumes/*/*/data/*/*"), key=lambda pack: pack.stat().st_size).unlink()
    cluster.cli("stack backup shop --full")
    cluster.cli(verify)

    # Later points do not inherit a corrupt release.
    for definition in storage.glob("stacks/shop/points/*.definition_*"):
        definition.write_bytes(definition.read_bytes()[::-1])
    shop.restore(f"--point {shop.back_up()}")

    # Points cannot replace a lost cluster without a backup.
    for backup in storage.glob("*.backup.enc"):
        backup.unlink()
    shop.back_up()
    until("there is a backup again", lambda: any(storage.glob("*.backup.enc")), 30)


def test_a_restore_keeps_a_larger_size_limit_and_the_data_that_a_removal_has_left(cluster, storage):
    def apply(size):
        app = {"image": "clients", "command": ["sleep", "1d"], "stop_grace_period": "1s", "volumes": ["data:/data"]}
        volumes = {"data": {"driver_opts": {"size": size}}}
        cluster.apply(json.dumps({"name": "shop", "services": {"app": app}, "volumes": volumes}))

    shop = Shop(cluster, "shop")
    apply("32M")
    point = shop.back_up()
    cluster.cli("volume resize shop-data 128MiB")
    apply("128M")
    shop.run("head -c 50000000 /dev/urandom > /data/large")
    shop.restore(f"--point {point}")

    shop.run("touch /data/newer")
    cluster.cli("stack rm shop")
    cluster.cli("stack restore shop --dry-run", "--keep-data", seconds=30)
    shop.restore(f"--point {point} --keep-data")
    assert shop.run("ls /data") == "newer"


def test_points_belong_to_the_stack_and_not_to_its_name(cluster, storage):
    def with_new_key(user):
        key = cluster.json(f"api-key create {user} --grant operate:stack/shop")["key"]
        return lambda command: shell(f"SEAWORTHY_API_KEY={key} {cluster['m1'].command} {command}")

    shop = Shop(cluster, "shop")
    first_team = with_new_key("first")
    shop.apply(1)
    point = shop.back_up()
    cluster.cli("stack rm shop")

    second_team = with_new_key("second")
    code, output = second_team(f"stack restore shop --point {point} --yes")
    assert code != 0 and "has no restore point" in output, output
    code, output = first_team(f"stack restore shop --point {point} --yes")
    assert code == 0, output

    # This point has the data of the removed stack, but no service to check permissions for.
    undo = output.split("--point")[-1].strip()
    key = cluster.json("api-key create ci --grant operate:service/shop- --grant operate:stack/mine")["key"]
    for flags in "--yes", "--as mine":
        code, output = shell(f"SEAWORTHY_API_KEY={key} {cluster['m1'].command} stack restore shop --point {undo} {flags}")
        assert code != 0 and "permission denied" in output, output


@pytest.mark.parametrize("kind", ["local", "replicated"])
def test_a_restore_needs_no_space_for_what_has_not_changed(new_cluster, kind):
    cluster = new_cluster(disk_bytes=1500 << 20)
    registry.push("library/idle:latest", registry.Layer(), Cmd=["sleep", "9999"], StopSignal="SIGKILL")
    cluster.apply(json.dumps({"name": "shop", "services": {"app": {"image": "idle", "volumes": ["data:/data"]}},
                              "volumes": {"data": {"x-replicated": kind == "replicated"}}}))

    def run(script):
        return cluster.cli(f"--timeout 5m service exec shop-app -- sh -ec {shlex.quote(script)}")

    # The stack's part of the disk is too small for a second copy.
    run("cd /data; head -c 20000001 /dev/urandom > 0; for n in $(seq 20); do cp 0 $n; sync; done")
    before = run("cd /data; md5sum *")
    Path("backups").mkdir()
    cluster.cli("backup key > key.txt")
    cluster.cli(f"backup schedule set --storage {Path('backups').resolve()}")
    point = cluster.json("stack backup shop")["id"]

    run("cd /data; echo changed | dd of=7 bs=1 seek=9000000 conv=notrunc; rm 8; echo new > new")
    after = run("cd /data; md5sum *")
    undo = cluster.cli(f"stack restore shop --point {point} --yes --wait-timeout 3m").split("--point")[-1].strip()
    assert run("cd /data; md5sum *") == before

    cluster.cli(f"stack restore shop --point {undo} --yes --wait-timeout 3m")
    assert run("cd /data; md5sum *") == after
