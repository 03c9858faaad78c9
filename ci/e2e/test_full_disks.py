"""One stack grows until it is refused. Its neighbour goes on, and its owner can undo the harm."""

import json
import os
import re
import shlex
import subprocess
import time
from pathlib import Path

import pytest

from harness import expect, registry, run, until
from harness.registry import Layer

MIB = 1 << 20
DATABASE = """
name: shop
services:
  db:
    image: postgres:17
    command: postgres -c shared_buffers=16MB -c min_wal_size=2MB -c max_wal_size=8MB
    environment: {POSTGRES_PASSWORD: secret, POSTGRES_INITDB_ARGS: --wal-segsize=1}
    volumes: ["data:/var/lib/postgresql/data"]
volumes: {data: {x-replicated: true}}
"""
ROWS = "select repeat(md5(n::text), 56) from generate_series(1, 4000) n"


@pytest.fixture
def cluster(new_cluster):
    """The reference deployment with disks of 4 GiB, and the neighbour `blog`."""
    cluster = new_cluster(disk_bytes=4 << 30)
    registry.push("library/clients:1", Layer().copy("/usr/bin/etcdctl", "/usr/bin/kcat"), StopSignal="SIGKILL",
                  Env=["PATH=/usr/bin:/bin", "ETCDCTL_ENDPOINTS=etcd:2379"], Cmd=["sleep", "1d"])
    cluster.apply(stack("blog", {"volumes": ["data:/data"]}, volumes={"data": {"x-replicated": True}}))
    cluster.cli("backup key")
    return cluster


def stack(name, app={}, kafka={}, etcd={}, **rest):
    services = {"app": {"image": "clients:1", **app},
                "kafka": {"image": "apache/kafka", "x-builtin": "kafka", "environment": kafka},
                "etcd": {"image": "quay.io/coreos/etcd", "x-builtin": "etcd", "environment": etcd}}
    return json.dumps({"name": name, "services": services, **rest})


def inside(cluster, service, script, prints="", seconds=0):
    return cluster.cli(f"service exec {service} -- sh -c {shlex.quote(script)}", prints, seconds)


def leave_free(cluster, mib):
    """Stands for weeks of growth."""
    for machine in cluster:
        disk = os.statvfs(machine.data)
        run("fallocate", "-l", str(disk.f_bavail * disk.f_frsize - mib * MIB), machine.data / "ballast")


def owner(cluster, name):
    """The command line, with an API key for one stack."""
    machine = cluster["m1"]
    key = machine.json(f"api-key create {name} --grant operate:stack/{name} --grant exec:stack/{name}")["key"]
    return f"SEAWORTHY_ENDPOINTS=http://{machine.address}:8001 SEAWORTHY_API_KEY={key} {machine.command}"


def health(cluster):
    return cluster["m1"].try_cli("cluster health")[1]


def check_the_neighbour(cluster, culprit):
    """It writes each kind of data, gets a new image, and is backed up. Health names only the culprit."""
    until("health names the stack", lambda: f"stack {culprit} " in health(cluster))
    assert "stack blog has" not in health(cluster)
    inside(cluster, "blog-app", "dd if=/dev/urandom of=/data/rows bs=1M count=8 conv=fsync && etcdctl put a b"
                                " && echo post | kcat -b kafka -P -t posts -X message.timeout.ms=20000")
    registry.push("library/site:1", Layer().add("files", os.urandom(8 * MIB)), Cmd=["sleep", "1d"], StopSignal="SIGKILL")
    cluster.apply("name: site\nservices: {web: {image: 'site:1', scale: 3}}")
    cluster.cli("backup create --storage backups --volume blog-data --without-topics")


def test_postgres_fills_its_replicated_volume(cluster):
    def sql(statement):
        return cluster["m1"].try_cli(f"service exec shop-db -- psql -qAtX -h 127.0.0.1 -U postgres -c {shlex.quote(statement)}")

    def fill(kind, first):
        for number in range(first, first + 200):
            code, output = sql(f"create {kind} t{number} as {ROWS}")
            if code:
                assert "No space left on device" in output, output
                return number
        pytest.fail("the volume is never full")

    registry.push_postgres()
    cluster.apply(DATABASE)
    until("PostgreSQL starts", lambda: sql("select 1")[0] == 0, 120, 1)
    leave_free(cluster, 1200)

    # As under Docker, PostgreSQL crashes if its WAL cannot grow, and can then delete nothing.
    tables = fill("unlogged table", 0)
    assert tables > 5
    available_mib = int(inside(cluster, "shop-db", "df -m /var/lib/postgresql/data").split()[-3])
    assert available_mib < 20
    check_the_neighbour(cluster, "shop")
    assert re.search(r"volume shop-data of stack shop \(\d+", health(cluster))
    assert sql("select count(*) from t0") == (0, "4000")

    assert sql("drop table t1, t2, t3, t4")[0] == 0
    until("a deletion makes room", lambda: sql(f"create table t1 as {ROWS}")[0] == 0, 60, 2)

    fill("table", tables)
    for machine in cluster:
        os.remove(machine.data / "ballast")
    until("more space makes room", lambda: sql(f"create table large as {ROWS} union all {ROWS}")[0] == 0, 120, 2)
    assert sql("select count(*) from t1") == (0, "4000")
    until("health is quiet", lambda: "stack shop" not in health(cluster))


def test_records_fill_the_disks(cluster):
    cluster.apply(stack("hog"))
    leave_free(cluster, 1200)
    produce = "kcat -b kafka -P -t logs -X message.timeout.ms=10000"
    inside(cluster, "hog-app", "head -c 600000 /dev/urandom | base64 -w0 > /tmp/line; echo >> /tmp/line;"
                               f"while for n in $(seq 10); do cat /tmp/line; done | {produce}; do :; done")
    check_the_neighbour(cluster, "hog")

    hog = owner(cluster, "hog")
    assert "blog" not in expect("_stack.hog.kafka.logs", f"{hog} topic ls _stack.hog.")
    expect("permission denied", f"! {hog} topic rm _stack.blog.kafka.posts")
    expect("", f"{hog} topic rm _stack.hog.kafka.logs")
    inside(cluster, "hog-app", f"echo again | {produce}", seconds=60)


def test_a_local_volume_is_stopped_and_its_owner_can_delete(cluster):
    write = "while dd if=/dev/zero of=/data/$RANDOM$RANDOM bs=1M count=16 conv=fsync; do sleep 0.1; done"
    cluster.apply(stack("hog", {"volumes": ["data:/data"]}, volumes={"data": {}}))
    leave_free(cluster, 1200)
    cluster["m1"].try_cli(f"service exec hog-app -- sh -c {shlex.quote(write)}")
    for machine in cluster:
        disk = os.statvfs(machine.data)
        assert disk.f_bavail * disk.f_frsize > 600 * MIB
    check_the_neighbour(cluster, "hog")

    expect("", f"{owner(cluster, 'hog')} run hog-app -- sh -c 'rm /data/*'")
    inside(cluster, "hog-app", "touch /data/again", seconds=90)


def free_mib(machine):
    disk = os.statvfs(machine.data)
    return disk.f_bavail * disk.f_frsize // MIB


def local_hog(cluster, script="sleep 1d"):
    app = {"volumes": ["data:/data"], "command": ["sh", "-c", script.replace("$", "$$")],
           "deploy": {"placement": {"constraints": ["node.hostname == m2"]}}}
    Path("hog.yaml").write_text(stack("hog", app, volumes={"data": {}}))
    cluster.cli("apply -f hog.yaml --detach")


@pytest.mark.parametrize("script", [
    pytest.param("cd /data; while mkdir d$((n += 1)); do (cd d$n; seq 5000 | xargs touch); done", id="inodes"),
    pytest.param("while dd if=/dev/zero of=/data/$RANDOM bs=1M count=16 conv=fsync; do sleep 0.2; done", id="bytes"),
])
def test_a_stopped_local_volume_gets_no_more_from_a_reboot(cluster, script):
    machine = cluster["m2"]
    leave_free([machine], 1200)
    local_hog(cluster, f"{script}; sleep 1d")
    until("the volume is stopped", lambda: "volume hog-data is full" in health(cluster), 120, 1)
    before = free_mib(machine), os.statvfs(machine.data).f_favail

    machine.power_off()
    machine.boot()
    until("it stays stopped", lambda: "volume hog-data is full" in health(cluster), 60, 1)
    time.sleep(15)
    assert free_mib(machine) > max(before[0] - 32, 600)
    assert os.statvfs(machine.data).f_favail > max(before[1] - 2000, 20_000)
    expect("", f"{owner(cluster, 'hog')} run hog-app -- sh -c 'rm -r /data/*'")


def test_preallocated_and_deleted_files_do_not_keep_the_reserves(cluster):
    machine = cluster["m2"]
    leave_free([machine], 1000)
    local_hog(cluster)
    inside(cluster, "hog-app", "echo kept > /data/big", seconds=60)

    cluster["m1"].try_cli("service exec hog-app -- fallocate -l 10G /data/big")
    until("the blocks are released", lambda: free_mib(machine) > 900)
    inside(cluster, "hog-app", "head -c 4 /data/big", "kept", 60)

    write = "exec 3>/data/log; rm /data/log; while dd if=/dev/zero bs=1M count=16 >&3; do sleep 0.5; done"
    _, output = cluster["m1"].try_cli(f"service exec hog-app -- sh -c {shlex.quote(write)}")
    assert "No space left" not in output
    until("the file is gone", lambda: free_mib(machine) > 900)


def test_the_volumes_of_a_stack_cannot_preallocate_the_same_space(cluster):
    cluster.apply(stack("hog", {"volumes": [f"{name}:/{name}" for name in "abc"]},
                        volumes={name: {"x-replicated": True} for name in "abc"}))
    leave_free(cluster, 1300)
    until("the limit follows", lambda: int(inside(cluster, "hog-app", "df -m /a").split()[-3]) < 300, 20, 1)
    time.sleep(6)
    inside(cluster, "hog-app", "for n in a b c; do fallocate -l 220M /$n/big; done; for n in a b c; do"
                               " ! dd if=/dev/urandom of=/$n/big bs=1M count=220 conv=notrunc,fsync; done", "No space left")
    check_the_neighbour(cluster, "hog")
    inside(cluster, "hog-app", "rm /?/big && sync /a /b /c")


def test_one_full_disk_stops_no_partition(cluster):
    cluster.cli("topic create _stack.blog.kafka.posts --partitions 3")
    leave_free([cluster["m2"]], 600)
    until("m2 refuses records", lambda: "this broker rejects writes" in cluster["m2"].log())
    for partition in range(3):
        inside(cluster, "blog-app", f"echo post | kcat -b kafka -P -t posts -p {partition} -X message.timeout.ms=20000")


def test_images_fill_the_disks(cluster):
    def deploy(number):
        layer = Layer().add("weights", bytes([number]) * (100 * MIB))
        registry.push(f"library/model:{number}", layer, Cmd=["sleep", "1d"], StopSignal="SIGKILL")
        services[f"m{number}"] = {"image": f"model:{number}", "deploy": {"mode": "global"}}
        Path("hog.yaml").write_text(json.dumps({"name": "hog", "services": services}))
        cluster.cli("apply -f hog.yaml --detach")
        tasks = lambda: cluster["m1"].try_cli(f"service ps hog-m{number} --output json")[1]
        until("the pulls end", lambda: tasks().count('"running"') >= 3 or "their share" in tasks(), 90, 1)
        return "their share" not in tasks()

    services = {}
    leave_free(cluster, 1400)
    assert deploy(0) and not all(deploy(number) for number in range(1, 9))
    check_the_neighbour(cluster, "hog")


def test_keys_have_the_quota_the_alarm_and_the_snapshot_of_etcd(cluster):
    cluster.apply(stack("hog", etcd={"ETCD_QUOTA_BACKEND_BYTES": str(8 * MIB)}))
    revision = json.loads(inside(cluster, "blog-app", "etcdctl put old 1 -w json"))["header"]["revision"]
    inside(cluster, "blog-app", "etcdctl put old 2")
    inside(cluster, "hog-app", "head -c 1000000 /dev/urandom > /tmp/value; n=0;"
                               "while etcdctl put blob/$n < /tmp/value; do n=$((n + 1)); done", "database space exceeded")
    inside(cluster, "hog-app", "etcdctl alarm list", "NOSPACE", 10)
    assert "NOSPACE" not in inside(cluster, "blog-app", "etcdctl alarm list")
    check_the_neighbour(cluster, "hog")

    inside(cluster, "hog-app", "etcdctl snapshot save /tmp/keys.db")
    cluster.cli("cp hog-app:/tmp/keys.db keys.db")
    run("etcdctl", "snapshot", "restore", "keys.db", "--data-dir", "restored")
    with subprocess.Popen(["etcd", "--data-dir", "restored"], stderr=subprocess.DEVNULL) as etcd:
        try:
            keys = expect("blob/0", "etcdctl get --keys-only --from-key ''", 30)
            value = expect("", "etcdctl get blob/3 --print-value-only | sha256sum")
        finally:
            etcd.kill()
    assert keys.split() == inside(cluster, "hog-app", "etcdctl get --keys-only --from-key ''").split()
    assert value == inside(cluster, "hog-app", "etcdctl get blob/3 --print-value-only | sha256sum")

    expect("", f"{owner(cluster, 'hog')} kv delete --prefix _stack/hog/etcd/blob/")
    latest = json.loads(inside(cluster, "hog-app", "etcdctl get none -w json"))["header"]["revision"]
    inside(cluster, "hog-app", f"etcdctl compact {latest} || true; etcdctl defrag && etcdctl alarm disarm")
    inside(cluster, "hog-app", "etcdctl put blob/0 < /tmp/value", seconds=20)
    inside(cluster, "hog-app", f"! etcdctl get blob/0 --rev {revision}", "compacted")
    assert inside(cluster, "blog-app", f"etcdctl get old --rev {revision}").split() == ["old", "1"]


def test_an_admin_sets_quotas(cluster):
    blog = owner(cluster, "blog")
    expect("permission denied", f"! {blog} stack quota blog services=100")
    cluster.cli("stack quota blog volume_bytes=40MiB partitions=1 services=3")
    assert re.search(r"volume_bytes .* 40.0 MiB", expect("", f"{blog} stack quota blog"))

    expect("", f"{blog} topic create _stack.blog.kafka.one")
    expect("its quota", f"! {blog} topic create _stack.blog.kafka.two")
    Path("more.yaml").write_text("name: blog\nservices: {more: {image: 'clients:1'}}")
    expect("its quota", f"! {blog} apply -f more.yaml")

    write = "dd if=/dev/urandom of=/data/rows bs=1M count=60 conv=fsync"
    inside(cluster, "blog-app", f"! {write}", "No space left", 20)
    cluster.cli("stack quota blog volume_bytes=none")
    inside(cluster, "blog-app", write, seconds=20)
