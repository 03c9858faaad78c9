"""`init --from-backup` after the loss of all machines, and consumers after `restore-volumes`."""

import json
import re
import shlex
from pathlib import Path

import pytest

from harness import Failure, registry, run, until
from harness.machines import Cluster
from test_images import save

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

    def apply(self, version=1, token="hunter2"):
        Path("token").write_text(token)
        app = {"image": "clients", "command": ["sh", "-c", CONSUME], "restart": "always",
               "volumes": ["data:/data", "files:/files"], "secrets": ["token"],
               "depends_on": ["kafka"],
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


def is_replicated(cluster, name):
    topic = next(it for it in cluster.json("topic ls")["topics"] if it["name"] == name)
    return topic["replicas"] == 3 and topic["under_replicated"] == 0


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

    # The backup has nothing of this stack.
    blog = Shop(cluster, "blog", replicated=True)
    blog.apply()
    blog.produce(1, 5)
    cluster.cli("stack backup blog")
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

    blog.cluster = spare
    blog.produce(6, 6)
    assert blog.rows() == [*range(1, 7)]
    topic = "_stack.blog.kafka.orders"
    until("health warns", lambda: f"topic {topic}: " in m4.try_cli("cluster health")[1], 30)

    join = re.search(r"seaworthy (join .*)", output)[1]
    m5.boot(join)
    m6.boot(join)
    for volume in "shop-data", "blog-data":
        spare.cli(f"volume ls | grep {volume}", "healthy", seconds=120)
    until("the topic has its replicas", lambda: is_replicated(spare, topic), 120)
    assert {node["name"] for node in spare.json("node ls")["nodes"]} == {"m4", "m5", "m6"}
    spare.cli("backup schedule run", "backups/restored/")
    spare.cli("stack backup shop")

    # The first storage is out of date now.
    assert "--storage" in refused(cluster["m1"], RESTORE)


def test_each_stack_comes_back_as_of_its_newest_point(new_cluster, spare):
    cluster = new_cluster(size=1)
    names = "shop", "blog", "wiki", "gone", "demo"
    shop, blog, wiki, gone, demo = (Shop(cluster, name) for name in names)
    for stack in shop, wiki, gone:
        stack.apply()
    shop.produce(1, 10)
    schedule(cluster)

    shop.apply(version=2)
    shop.apply(version=3, token="changed")
    wiki.apply(version=2)
    cluster.cli("stack stop wiki")
    blog.apply()
    demo.apply()
    for stack in shop, blog:
        stack.produce(11, 20)
    for stack in shop, blog, wiki, demo:
        cluster.cli(f"stack backup {stack.name}")
    for name in "gone", "demo":
        cluster.cli(f"stack rm {name}")
        until("the storage knows", lambda: any(Path("backups").glob(f"*/{name}/*/*.removed")), 30)

    # The new machine has the name and the address of the lost one.
    m1 = cluster["m1"]
    m1.wipe()
    output = m1.boot(RESTORE)
    assert "FAILED" not in output and "Stack gone was removed" in output, output
    assert [it["name"] for it in cluster.json("stack ls")["stacks"]] == ["blog", "shop", "wiki"]

    assert shop.run("echo $VERSION; cat /run/secrets/token").split() == ["3", "changed"]
    for stack, first in (shop, 1), (blog, 11):
        stack.produce(21, 21)
        assert stack.rows() == [*range(first, 22)]

    assert m1.try_cli("service exec wiki-app -- true")[0] != 0
    cluster.cli("stack start wiki")
    assert wiki.run("echo $VERSION").split() == ["2"]

    # The points of the lost cluster still undo its mistakes.
    cluster.cli("stack points shop", "before release 2")
    output = cluster.cli("stack restore shop --before-release 2 --yes")
    assert shop.run("echo $VERSION; cat /run/secrets/token").split() == ["1", "hunter2"]
    assert shop.rows() == [*range(1, 11)]

    cluster.cli(re.search(r"seaworthy (stack restore .*)", output)[1] + " --yes")
    assert shop.rows() == [*range(1, 22)]
    cluster.cli("stack restore demo --yes")
    demo.run("true")


def test_the_advised_commands_restore_a_lost_volume_and_topic(cluster, spare):
    shop = Shop(cluster)
    shop.apply()
    shop.produce(1, 10)
    cluster.cli("topic create _stack.shop.kafka.single --replicas 1 --partitions 3")
    shop.run("seq 1 30 | kcat -b kafka -P -t single -X sticky.partitioning.linger.ms=0")
    schedule(cluster)
    cluster.cli("stack backup shop")

    lost = cluster[cluster.json("volume inspect shop-data")["node"]]
    lost.wipe()
    cluster.cli(f"node rm --force --lose-records {lost.name}", seconds=90)

    def follow_advice(command, flag):
        def advice():
            output = cluster.running()[0].try_cli(command)[1]
            return re.search(rf"stack restore shop {flag} [^`]*", output)

        cluster.cli(until(f"{command} advises {flag}", advice, 90)[0] + " --yes")

    follow_advice("cluster health", "--topic")
    for _ in "data", "files":
        follow_advice("service explain shop-app", "--volume")
    assert shop.rows() == [*range(1, 11)]
    assert len(shop.run("kcat -b kafka -C -t single -e -q").split()) == 30


def test_the_points_of_a_removed_stack_expire_with_their_data(new_cluster, spare):
    cluster = new_cluster(size=1)
    for name in "shop", "blog":
        stack = Shop(cluster, name)
        stack.apply()
        stack.produce(1, 3)
    schedule(cluster)
    for name in "shop", "blog":
        cluster.cli(f"stack backup {name}")
    cluster.cli("stack rm blog")
    cluster.cli("backup schedule run")
    cluster.cli("stack points blog", "manual")
    cluster["m1"].power_off()

    def stored(name):
        files = [it for it in Path("backups/stacks", name).rglob("*") if it.is_file()]
        return [it for it in files if it.name != "config" and it.parent.name != "keys"]

    cluster["m1"].cli("backup prune --storage backups --recovery-key-file key.txt"
                      " --keep-daily 0s --keep-last 1")
    assert stored("shop") and not stored("blog")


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


def test_an_image_that_was_uploaded_after_the_backup_comes_back(new_cluster):
    cluster = new_cluster(size=1)
    schedule(cluster)
    save(registry.Layer().copy("/usr/bin/sleep"), registry.Layer().add("version", "1"))
    image = cluster.json("image push app.tar s/app")["image"]
    cluster.apply(json.dumps({"name": "s", "services": {"app": {"image": image}}}))
    cluster.cli("stack backup s")

    cluster["m1"].wipe()
    assert "FAILED" not in cluster["m1"].boot(RESTORE)
    cluster.cli("service exec s-app -- sleep 0", seconds=60)


def test_two_losses_bring_back_no_undone_mistake_and_no_copy_but_a_removed_stacks_volume(new_cluster, spare):
    cluster = new_cluster(size=1)
    shop, gone = Shop(cluster), Shop(cluster, "gone")
    for stack in shop, gone:
        stack.apply()
        stack.run("echo good > /files/state")
    schedule(cluster)
    point = cluster.json("stack backup shop")["id"]
    cluster.cli("stack backup gone")
    cluster.cli("stack rm gone")
    cluster.cli("stack restore shop --as copy")

    shop.run("echo bad > /files/state")
    cluster.cli(f"stack restore shop --point {point} --yes")
    until("a point follows", lambda: cluster.json("stack points shop")["points"][-1]["reason"] == "periodic", 30)
    cluster.cli("backup schedule run")

    m1 = cluster["m1"]
    m1.wipe()
    output = m1.boot(RESTORE)
    assert "FAILED" not in output and "Stack copy was a copy" in output, output
    assert shop.run("cat /files/state") == "good"
    cluster.cli("backup schedule run")

    m1.wipe()
    (successor,) = Path("backups/restored").iterdir()
    output = m1.boot(RESTORE.replace("backups", str(successor)))
    assert "FAILED" not in output, output
    gone.apply()
    assert [stack.run("cat /files/state") for stack in (shop, gone)] == ["good", "good"]


def test_a_stack_with_a_corrupt_point_takes_an_older_one(new_cluster, spare):
    cluster = new_cluster(size=1)
    shop = Shop(cluster)
    shop.apply()
    schedule(cluster)
    for mode in "old", "new":
        shop.run(f"etcdctl put mode {mode}")
        cluster.cli("stack backup shop")

    keys = max(Path("backups").glob("stacks/shop/points/*.keys_*"))
    keys.write_bytes(keys.read_bytes()[::-1])
    cluster["m1"].wipe()
    assert "stack shop has older data than its point" in cluster["m1"].boot(RESTORE)
    assert shop.run("etcdctl get mode").split() == ["mode", "old"]


def test_a_point_after_a_key_rotation_comes_back(new_cluster, spare):
    cluster = new_cluster(size=1)
    shop = Shop(cluster)
    shop.apply()
    schedule(cluster)
    backups = set(Path("backups").glob("*.backup.enc"))

    cluster.cli("cluster rotate-keys", seconds=60)
    shop.apply(version=2, token="changed")
    until("a backup has the new key", lambda: set(Path("backups").glob("*.backup.enc")) - backups, 60)
    shop.apply(version=3, token="changed again")
    cluster.cli("stack backup shop")

    cluster["m1"].wipe()
    assert "FAILED" not in cluster["m1"].boot(RESTORE)
    assert shop.run("echo $VERSION; cat /run/secrets/token").split() == ["3", "changed", "again"]


def test_a_corrupt_volume_and_a_read_only_storage_get_advice_that_works(new_cluster, spare):
    cluster = new_cluster(size=1)
    shop = Shop(cluster)
    shop.apply()
    schedule(cluster)
    shop.run("echo old > /files/state")
    older = cluster.json("stack backup shop")["id"]
    of_older = set(Path("backups").rglob("*"))

    shop.apply(version=2)
    shop.run("head -c 1000000 /dev/urandom > /files/state")
    cluster.cli("stack backup shop")
    m1 = cluster["m1"]
    m1.wipe()
    packs = set(Path("backups").glob("stacks/shop/volumes/**/data/*/*")) - of_older
    max(packs, key=lambda pack: pack.stat().st_size).unlink()

    run("mount", "--bind", "-o", "ro", "backups", "backups")
    try:
        output = m1.boot(RESTORE)
        m1.power_off()
    finally:
        run("umount", "backups")
    assert "stack shop needs that schedule" in output, output

    output = m1.boot(RESTORE)
    assert "restore an older one of `seaworthy stack points shop`" in output, output
    cluster.cli(f"stack restore shop --point {older} --yes")
    assert shop.run("cat /files/state") == "old"
