"""Backups of volumes store only what has changed, heal themselves, and can be read with restic."""

import json
import os
import shlex
from pathlib import Path

import pytest

from harness import expect, registry, restic

BACKUP = "backup create --storage backups --all-volumes"
FILL = """head -c 3000000 /dev/urandom > table; echo rows > small; ln small linked; ln -s small symbolic
mkdir -m 700 private; chown 70:71 private; echo end | dd of=sparse bs=1M seek=9 2> /dev/null"""
CHANGE = "head -c 100 /dev/urandom | dd of=table bs=8k seek=9 conv=notrunc 2> /dev/null"
LISTING = "stat -c '%n %a %u %g %h' * && cat table small sparse | sha256sum && readlink symbolic"
KINDS = "local", "replicated"


def deploy(cluster):
    registry.push("library/box:latest", registry.Layer(), Cmd=["sleep", "1d"], StopSignal="SIGKILL")
    services = {kind: {"image": "box", "volumes": [f"{kind}:/{kind}"]} for kind in KINDS}
    volumes = {kind: {"x-replicated": kind == "replicated"} for kind in KINDS}
    cluster.apply(json.dumps({"name": "s", "services": services, "volumes": volumes}))
    cluster.cli("backup key > key.txt")
    for kind in KINDS:
        inside(cluster, kind, FILL)


def inside(cluster, kind, script, seconds=0):
    return cluster.cli(f"service exec s-{kind} -- sh -ec {shlex.quote(f'cd /{kind}; {script}')}", seconds=seconds)


def listings(cluster):
    return {kind: inside(cluster, kind, LISTING, 60) for kind in KINDS}


def unpacked_listings():
    return {kind: expect("", f"cd {restic.unpack(f's-{kind}')} && LC_ALL=C && {LISTING}") for kind in KINDS}


def back_up(cluster, flags=""):
    """Returns the bytes by which the repositories have grown."""
    def size():
        return sum(path.stat().st_size for path in Path("backups").glob("volumes/**/*") if path.is_file())

    before = size()
    cluster.cli(f"{BACKUP} {flags}")
    return size() - before


@pytest.mark.smoke
def test_backups_are_incremental_and_restic_reads_them_without_a_cluster(cluster):
    deploy(cluster)
    assert back_up(cluster) > 6_000_000
    assert back_up(cluster) < 100_000

    # The first change of an extent stores all of it.
    for _ in range(2):
        for kind in KINDS:
            inside(cluster, kind, CHANGE)
        added = back_up(cluster, "--keep-last 1 --keep-daily 0s")
    assert added < 300_000

    expected = listings(cluster)
    for machine in cluster:
        machine.wipe()
    assert unpacked_listings() == expected


def test_a_removed_volume_is_restored_from_the_last_backup_that_has_it(cluster):
    deploy(cluster)
    expected, compose = listings(cluster), Path("compose.yaml").read_text()
    back_up(cluster)
    cluster.cli("stack rm s")
    for kind in KINDS:
        cluster.cli(f"volume rm s-{kind}", seconds=30)
    back_up(cluster)

    for kind in KINDS:
        cluster.cli(f"backup restore-volumes --storage backups --volume s-{kind}", "restored")
    cluster.apply(compose)
    assert listings(cluster) == expected


@pytest.mark.parametrize("fault", ["deleted", "corrupt"])
def test_what_the_storage_has_lost_is_uploaded_again(cluster, fault):
    deploy(cluster)
    back_up(cluster)
    for kind in KINDS:
        pack = max(Path("backups").glob(f"volumes/*/s-{kind}/data/*/*"), key=os.path.getsize)
        if fault == "deleted":
            pack.unlink()
        else:
            expect("", f"dd if=/dev/zero of={pack} bs=1k seek=500 count=1 conv=notrunc")

    code, output = cluster["m1"].try_cli("backup verify --storage backups")
    assert code == 7 and all(f"s-{kind} is corrupt" in output for kind in KINDS), output

    cluster.cli(f"{BACKUP} --full --keep-last 1 --keep-daily 0s", "the storage had lost")
    cluster.cli("backup verify --storage backups")
    assert unpacked_listings() == listings(cluster)


def test_a_local_and_a_replicated_volume_of_one_service_are_of_one_instant(cluster):
    registry.push("library/box:latest", registry.Layer(), StopSignal="SIGKILL")
    service = {"image": "box", "volumes": [f"{kind}:/{kind}" for kind in KINDS],
               "command": ["sh", "-c", "while sleep 0.01; do echo >> /local/count; echo >> /replicated/count; done"]}
    volumes = {kind: {"x-replicated": kind == "replicated"} for kind in KINDS}
    cluster.apply(json.dumps({"name": "s", "services": {"app": service}, "volumes": volumes}))
    cluster.cli("backup key > key.txt")

    for _ in range(3):
        cluster.cli(BACKUP, "writers paused for")
        local, replicated = ((restic.unpack(f"s-{kind}") / "count").stat().st_size for kind in KINDS)
        assert local - replicated in (0, 1)
