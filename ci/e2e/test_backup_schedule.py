"""Scheduled backups on real machines, and what health says about failed ones."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import expect, registry, until
from test_access import saved, variables
from test_images import save


def deploy(cluster, command):
    registry.push("library/box:latest", registry.Layer(), StopSignal="SIGKILL")
    service = {"image": "box", "command": ["sleep", "9999"], "volumes": ["dump:/dump"],
               "x-backup": {"command": command, "paths": ["/dump"]}}
    cluster.apply(json.dumps({"name": "s", "services": {"db": service}, "volumes": {"dump": {}}}))


def fails(machine, arguments, message):
    code, output = machine.try_cli(arguments)
    assert code != 0 and message in output, output


def new_storage(name="backups"):
    storage = Path(name).resolve()
    storage.mkdir()
    return storage


def test_backups_need_a_shared_directory_and_outlive_the_leader(new_cluster):
    cluster, storage = new_cluster(), new_storage()
    schedule = "backup schedule set --every 2s --keep-last 2 --keep-daily 0s --storage"
    fails(cluster["m1"], f"{schedule} {storage}", "no recovery key")
    cluster.cli("backup key > key.txt")
    # Each machine has its own.
    fails(cluster["m1"], f"{schedule} /dev/shm", "all managers mount")
    cluster.cli(f"{schedule} {storage}")
    cluster.cli("backup schedule run", "last good")

    cluster.leader().power_off()
    before = set(storage.glob("*.backup.enc"))

    def are_replaced():
        now = set(storage.glob("*.backup.enc"))
        return len(now) == 2 and not now & before

    until("two new backups replace the old ones", are_replaced, 90)
    cluster.cli("backup schedule rm")
    cluster.cli(f"backup drill --storage {storage} --recovery-key-file key.txt")


def test_backups_continue_without_a_machine_and_bring_its_volume_back(cluster):
    storage = new_storage()
    schedule = f"backup schedule set --storage {storage} --keep-last 1 --keep-daily 0s"
    cluster.cli("backup key")
    deploy(cluster, "echo 1000 orders > /dump/rows")
    cluster.cli("topic create single --partitions 3 --replicas 1")
    cluster.cli("topic create triple --partitions 1")
    cluster.cli("topic produce triple before")
    cluster.cli(schedule)
    cluster.cli("backup schedule run")

    lost = cluster[cluster.json("volume ls")["volumes"][0]["node"]]
    lost.wipe()
    survivor = cluster.running()[0]
    survivor.cli("topic produce triple after", seconds=60)
    survivor.cli(schedule)
    for message in "topic single", "volume s-dump":
        fails(survivor, "backup schedule run", message)
    assert len(list(storage.glob("*.backup.enc"))) == 2, "the last complete one, and the newest one"

    survivor.cli("topic rm single")
    survivor.cli(f"node rm --force {lost.name}")
    survivor.cli(f"backup restore-volumes --storage {storage}", "restored on")
    survivor.cli("service exec s-db -- cat /dump/rows", "1000 orders", 90)
    survivor.cli(f"backup restore-topic triple --into copy --storage {storage}")
    survivor.cli("topic consume copy", "after", 30)


def test_health_reports_failed_backups_until_one_succeeds(new_cluster):
    cluster, storage = new_cluster(size=1), new_storage()
    machine = cluster["m1"]
    deploy(cluster, "test -e /dump/ready")
    fails(machine, f"backup create --storage {storage}", "exit code 1")
    machine.cli("cluster health", "manual backup failed")

    machine.cli("service exec s-db -- touch /dump/ready")
    machine.cli("backup key")
    machine.cli(f"backup schedule set --storage {storage}")
    assert re.search(r"s-dump +\d+s ago", machine.cli("backup schedule run"))
    assert "backup failed" not in machine.cli("cluster health")

    # As a mount point without its file system.
    storage.rename("unmounted")
    storage.mkdir()
    fails(machine, "backup schedule run", "mount it")
    machine.cli("cluster health", "scheduled backup failed")
    assert not list(storage.iterdir())


def test_two_backups_take_turns_with_the_dump_command(new_cluster):
    cluster, storage = new_cluster(size=1), new_storage()
    deploy(cluster, "mkdir /dump/busy && sleep 3 && rmdir /dump/busy")
    cluster.cli("backup key")
    cluster.cli(f"backup schedule set --storage {storage}")
    with ThreadPoolExecutor() as pool:
        list(pool.map(cluster.cli, ["backup schedule run", f"backup create --storage {storage}"]))
    assert "backup failed" not in cluster.cli("events")


def test_overlapping_backups_that_keep_one_leave_a_whole_backup(new_cluster):
    cluster, storage = new_cluster(size=1), new_storage()
    cluster.cli("topic create orders --partitions 4")
    for number in range(8):
        cluster.cli(f"topic produce orders record-{number}", seconds=30)
        with ThreadPoolExecutor() as pool:
            create = f"backup create --storage {storage} --keep-last 1 --keep-daily 0s"
            list(pool.map(cluster["m1"].cli, [create, create, f"{create} --full"]))
        cluster.cli(f"backup verify --storage {storage}")
    cluster.cli(f"{create} --full")
    assert len({path.name.split(".")[0] for path in storage.iterdir()}) == 1


def test_a_standby_reads_the_primarys_backups_but_needs_its_own_schedule(new_cluster):
    m1, m4 = new_cluster(size=1)["m1"], new_cluster(size=1, first=4)["m4"]
    expect("", f"{variables(m4, saved(m4, 'api_key'))} {m1.command} context set m4")
    m1.cli("context use m1")
    m1.cli("site pair --primary m1 --standby m4 --mode manual")
    schedule = "backup schedule set --storage"
    for machine in m1, m4:
        machine.cli("backup key")
    m1.cli(f"{schedule} {new_storage()}")
    m4.cli("cluster health", "no backup schedule", seconds=30)
    m4.cli(f"{schedule} {new_storage('standby')}")
    m4.cli("backup schedule run", "last good")
    assert "no backup schedule" not in m4.cli("cluster health")

    # It restores volumes from them after a failover.
    m1.cli("backup schedule run")
    m1.power_off()
    m4.cli("backup verify --storage backups", "is intact")


def test_uploaded_images_share_layers_and_return_on_new_machines(new_cluster):
    cluster, storage = new_cluster(size=1), new_storage()
    base = registry.Layer().copy("/usr/bin/sleep")
    for version in "123":
        save(base, registry.Layer().add("version", version))
        image = cluster.json("image push app.tar s/app")["image"]
        compose = json.dumps({"name": "s", "services": {"app": {"image": image}}})
        cluster.apply(compose)
        cluster.cli(f"backup create --storage {storage} --keep-last 1 --keep-daily 0s", f"in the backup: image {image}")
    # The base layer of the first backup, and those of the current and the previous version.
    layers = list(storage.glob("*.volume"))
    assert len(layers) == 3 and len({path.name.split(".")[0] for path in layers}) == 3

    other = new_cluster(size=1, first=5)
    other.cli(f"backup restore-images --storage {storage}")
    other.apply(compose)
    layers[0].write_bytes(b"corrupt")
    fails(cluster["m1"], f"backup verify --storage {storage}", "sha256-")
