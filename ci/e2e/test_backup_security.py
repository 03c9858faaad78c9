"""What a thief learns from the storage of backups, and what a compromised cluster can erase."""

import json
import os

from harness import bucket, registry
from test_backup_schedule import fails, new_storage


def contents(storage):
    return b"".join(path.read_bytes() for path in storage.rglob("*") if path.is_file())


def test_the_storage_reveals_nothing_without_the_current_recovery_key(new_cluster):
    cluster, storage = new_cluster(size=1), new_storage()
    machine, place = cluster["m1"], f"--storage {storage}"
    words = {kind: os.urandom(12).hex() for kind in ["variable", "file", "key", "record", "archived"]}
    registry.push("library/box:latest", registry.Layer(), StopSignal="SIGKILL")
    service = {"image": "box", "command": ["sleep", "9999"], "volumes": ["data:/data"],
               "environment": {"POSTGRES_PASSWORD": words["variable"]}}
    cluster.apply(json.dumps({"name": "s", "services": {"db": service}, "volumes": {"data": {}}}))
    cluster.cli(f"service exec s-db -- sh -c 'echo {words['file']} > /data/file'")
    cluster.cli(f"kv put key {words['key']}")
    cluster.cli("topic create orders --partitions 1")
    cluster.cli(f"topic produce orders {words['record']}", seconds=30)

    # An encrypted backup must not need the records of a plaintext one.
    cluster.cli(f"backup create {place}", "is not encrypted")
    plaintext = list(storage.iterdir())
    assert words["record"].encode() in contents(storage)
    cluster.cli("backup key > old.txt")
    cluster.cli(f"backup create --all-volumes {place}")
    for path in plaintext:
        path.unlink()

    cluster.cli(f"kv put key {words['archived']}")
    cluster.cli(f"topic produce orders {words['archived']}")
    cluster.cli(f"backup archive --once {place}")
    assert [kind for kind, word in words.items() if word.encode() in contents(storage)] == []
    cluster.cli(f"backup drill {place} --recovery-key-file old.txt")
    cluster.cli(f"backup ls {place}", "s-data")
    cluster.cli("events --audit", "backup.keys_read", seconds=10)

    first = cluster.json(f"backup ls {place}")["backups"][0]["name"]
    cluster.cli("backup key --replace > new.txt")
    cluster.cli(f"backup archive --once {place}", "new storage key")
    fails(machine, f"backup verify {place} --recovery-key-file old.txt", "the newest recovery key")
    cluster.cli(f"backup verify {first} {place} --recovery-key-file new.txt", "is intact")
    cluster.cli(f"backup drill {place} --recovery-key-file new.txt")

    for path in storage.glob("keys/*/*"):
        path.unlink()
    fails(machine, f"backup verify {place}", "sealed key is missing")


def test_a_cluster_that_may_not_delete_is_pruned_from_elsewhere(new_cluster, monkeypatch):
    def use(access_key):
        for name, value in bucket.variables(access_key).items():
            monkeypatch.setenv(name, value)

    cluster, place = new_cluster(size=1), "--storage s3://bucket/prod"
    machine, policy = cluster["m1"], "--keep-last 1 --keep-daily 0s"
    with bucket.serve() as objects:
        use("cluster")
        cluster.cli("topic create orders --partitions 1")
        cluster.cli("backup key > key.txt")
        cluster.cli(f"backup schedule set {place} {policy}")
        for _ in range(2):
            cluster.cli("backup schedule run", "does not prune")
        assert "backup" not in cluster.cli("cluster health")
        assert not [name for name in objects if name.endswith(".removal")]
        fails(machine, f"backup prune {place} {policy}", "credentials that may delete")

        cluster.cli("backup schedule rm")
        machine.kill("server")
        use(bucket.PRUNER)
        place += " --recovery-key-file key.txt"
        before = set(objects)
        machine.cli(f"backup prune {place} --keep-daily 30d", "removed 0 of")
        machine.cli(f"backup prune {place} {policy} --dry-run", "would remove")
        assert set(objects) == before

        machine.cli(f"backup prune {place} {policy}")
        assert len([name for name in objects if name.endswith(".backup.enc")]) == 1
        machine.cli(f"backup verify {place}", "is intact")
