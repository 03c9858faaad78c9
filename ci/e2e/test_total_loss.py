"""`init --from-backup` after the loss of all machines, and consumers after `restore-volumes`."""

import json
import re
import shlex
from pathlib import Path

import pytest

from harness import Failure, registry, until
from harness.machines import Cluster

CONSUME = ("kcat -b kafka -L -t orders; exec kcat -b kafka -u -q -G billing"
           " -X auto.offset.reset=earliest -X auto.commit.interval.ms=200"
           " -X session.timeout.ms=6000 orders >> /data/rows")
RESTORE = "init --from-backup --storage backups --recovery-key-file key.txt --old-cluster-is-off"


class Shop:
    """A consumer that appends each record to its volume, with another volume, a secret and keys."""

    def __init__(self, cluster, name="shop", replicated=False):
        self.cluster = cluster
        self.name = name
        self.replicated = replicated

    def apply(self, version=1):
        Path("token").write_text("hunter2")
        app = {"image": "clients", "command": ["sh", "-c", CONSUME], "restart": "always",
               "volumes": ["data:/data", "files:/files"], "secrets": ["token"],
               "environment": {"VERSION": str(version), "ETCDCTL_ENDPOINTS": "etcd:2379"},
               "stop_grace_period": "2s", "deploy": {"update_config": {"monitor": "1s"}}}
        self.cluster.apply(json.dumps({
            "name": self.name,
            "services": {"app": app,
                         "kafka": {"image": "apache/kafka", "x-builtin": "kafka"},
                         "etcd": {"image": "quay.io/coreos/etcd", "x-builtin": "etcd"}},
            "secrets": {"token": {"file": "token"}},
            "volumes": {"data": {"x-replicated": self.replicated}, "files": {}}}))

    def run(self, script):
        command = f"service exec {self.name}-app -- sh -c {shlex.quote(script)}"
        return self.cluster.cli(command, seconds=90)

    def rows(self):
        return sorted({int(row) for row in self.run("cat /data/rows").split()})

    def produce(self, first, last):
        self.run(f"seq {first} {last} | kcat -b kafka -P -t orders")
        until("the consumer has committed", lambda: last in self.rows() and self.is_idle(), 60)

    def is_idle(self):
        return self.cluster.json(f"group inspect _stack.{self.name}.kafka.billing").get("lag") == 0


@pytest.fixture
def spare(workdir):
    """Empty machines that are off: m4, m5 and m6."""
    layer = registry.Layer().copy("/usr/bin/etcdctl", "/usr/bin/kcat")
    registry.push("library/clients:latest", layer, Env=["PATH=/usr/bin:/bin"])

    machines = Cluster(first=4)
    yield machines
    for machine in machines.running():
        print(machine.log())
    machines.remove()


def schedule(cluster, flags=""):
    Path("backups").mkdir()
    cluster.cli("backup key > key.txt")
    cluster.cli(f"backup schedule set --storage {Path('backups').resolve()} {flags}")
    cluster.cli("backup schedule run")


def refused(machine, arguments):
    with pytest.raises(Failure):
        machine.boot(arguments)
    machine.power_off()
    return machine.log()


def test_one_command_brings_everything_back_and_volumes_regain_replicas(cluster, spare):
    shop = Shop(cluster, replicated=True)
    shop.apply()
    shop.produce(1, 10)
    floating_ip = re.sub(r"\d+$", "100", cluster["m1"].address)
    cluster.cli(f"floating-ip add {floating_ip}")
    schedule(cluster)

    # Only the restore point has these, and any volume at all.
    shop.produce(11, 20)
    shop.run("etcdctl put mode new && echo invoice > /files/invoice")
    cluster.cli("stack backup shop")
    for machine in cluster:
        machine.wipe()

    m4, m5, m6 = spare
    output = m4.boot(RESTORE)
    assert "FAILED" not in output and "Lost: " in output, output

    shop.cluster = spare
    restored = shop.run("cat /files/invoice /run/secrets/token; echo; etcdctl get mode")
    assert restored.split() == ["invoice", "hunter2", "mode", "new"]
    shop.produce(21, 21)
    assert shop.rows() == [*range(1, 22)]
    assert len(shop.run("kcat -b kafka -C -t orders -e -q").split()) == 21
    spare.cli("floating-ip ls", " up ", seconds=30)

    join = re.search(r"seaworthy (join .*)", output)[1]
    m5.boot(join)
    m6.boot(join)
    spare.cli("volume ls | grep shop-data", "healthy", seconds=120)
    assert {node["name"] for node in spare.json("node ls")["nodes"]} == {"m4", "m5", "m6"}
    spare.cli("backup schedule run", "backups/restored/")
    spare.cli("stack backup shop")

    # The first storage is out of date now.
    assert "--storage" in refused(cluster["m1"], RESTORE)


def test_a_stack_that_is_newer_than_the_backup_waits_for_its_compose_file(new_cluster, spare):
    cluster = new_cluster(size=1)
    shop = Shop(cluster)
    blog = Shop(cluster, "blog")
    shop.apply()
    shop.produce(1, 10)
    schedule(cluster)

    shop.apply(version=2)
    blog.apply()
    for stack in shop, blog:
        stack.produce(11, 20)
        cluster.cli(f"stack backup {stack.name}")

    # The new machine has the name and the address of the lost one.
    m1 = cluster["m1"]
    m1.wipe()
    output = m1.boot(RESTORE)
    assert "stack shop has changed after the backup, and stays stopped" in output, output
    assert "stack blog is newer than the backup" in output and "FAILED" not in output, output
    assert m1.try_cli("service exec shop-app -- true")[0] != 0

    shop.apply(version=2)
    blog.apply()
    for stack, first in (shop, 1), (blog, 11):
        stack.produce(21, 21)
        assert stack.rows() == [*range(first, 22)]


def test_a_restore_is_checked_first_and_resumes_and_skips_no_archived_record(new_cluster, spare):
    cluster = new_cluster(size=1)
    shop = Shop(cluster)
    shop.apply()
    shop.produce(1, 10)
    cluster.cli("volume import loose --empty")
    schedule(cluster)
    cluster.cli("stack backup shop")

    # The archive has later offsets than any copy of the volume.
    cluster.cli("backup archive --once --storage backups")
    shop.produce(11, 20)
    cluster.cli("backup archive --once --storage backups")
    cluster["m1"].power_off()
    assert "already has a cluster" in refused(cluster["m1"], RESTORE)

    m4 = spare["m4"]
    Path("empty").mkdir()
    assert "no terminal" in refused(m4, RESTORE.replace("--old-cluster-is-off", ""))
    assert "need the recovery" in refused(m4, RESTORE.replace("--recovery-key-file key.txt", ""))
    assert "does not contain a backup" in refused(m4, RESTORE.replace("backups", "empty"))
    assert not m4.data.exists()

    for step in "Restoring backup", "Creating a cluster", "restoring volume":
        m4.power_on(RESTORE)
        until(step, lambda: step in m4.log(), 60, 0.01)
        m4.power_off()
        if step == "Restoring backup":
            assert "unfinished restore" in refused(m4, "init")

    output = m4.boot(RESTORE)
    assert "FAILED: volume loose: no backup" in output and "INCOMPLETE" in output, output
    shop.cluster = spare
    shop.produce(21, 21)
    assert shop.rows() == [*range(1, 22)]

    # A retry leaves alone what has been written since.
    shop.run("etcdctl put mode later && echo later > /files/later && sync")
    m4.power_off()
    output = m4.boot(f"{RESTORE} --empty-missing-volumes")
    assert "volume loose starts EMPTY" in output and "FAILED" not in output, output
    assert shop.run("cat /files/later; etcdctl get mode").split() == ["later", "mode", "later"]

    m4.power_off()
    assert "already has a cluster" in refused(m4, RESTORE)


def test_restore_volumes_rewinds_the_consumers_of_a_stopped_stack(new_cluster, spare):
    cluster = new_cluster(size=1)
    shop = Shop(cluster)
    shop.apply()
    shop.produce(1, 10)
    cluster.cli("topic create clicks")
    cluster.cli("group reset-offsets reports --topic clicks --to start")
    cluster.cli("backup key > key.txt")
    cluster.cli("backup create --storage backups --all-volumes")
    shop.produce(11, 20)

    restore = "backup restore-volumes --storage backups --volume shop-data --replace"
    code, output = cluster["m1"].try_cli(restore)
    assert code == 7 and "seaworthy stack stop shop" in output, output
    assert shop.rows() == [*range(1, 21)]

    cluster.cli("stack stop shop")
    output = cluster.cli(restore, "shop-data: restored", seconds=30)
    assert "keep their offsets: reports." in output, output
    cluster.cli("stack start shop")
    shop.produce(21, 21)
    assert shop.rows() == [*range(1, 22)]
