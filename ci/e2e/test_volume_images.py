"""Replicated volumes as block images: exports from a snapshot, and imports of an image."""

import hashlib
import json
import os
import ssl
import struct
import subprocess
from pathlib import Path

from harness import Failure, clients, run, until
from test_access import add_machine, invitation
from test_replicated_volumes import deploy, inside, writer
from test_volume_commands import expect_status, write_file

MIB = 1 << 20
IMAGE_BYTES = 64 * MIB


def fill(machine, mib):
    """Writes equal files of 10 MiB to the volume `b`."""
    inside(machine, "head -c 10m /dev/urandom > /b/1")
    inside(machine, f"for i in $(seq 2 {mib // 10}); do cp /b/1 /b/$i; sync /b/$i; done")


def start_export(machine):
    """An export whose reader stops after the first byte."""
    export = subprocess.Popen(f"{machine.command} volume export s-b", shell=True, text=False,
                              stdout=subprocess.PIPE, stderr=subprocess.PIPE, bufsize=0)
    assert export.stdout.read(1), export.stderr.read()
    return export


def expect_no_export(machine):
    def is_clean():
        return not machine.pids("run-export") and "/exports/" not in machine.inside("cat /proc/mounts")

    until("the export has left nothing behind", is_clean, 30)


def test_an_export_needs_no_second_copy_and_fails_alone_on_a_full_disk(new_cluster):
    cluster = new_cluster(disk_bytes=1500 * MIB)
    machine = deploy(cluster)
    fill(machine, 100)
    digest = inside(machine, "md5sum < /b/9").split()[0]

    # Backups leave 512 MiB free, and the data of stacks stops well before that.
    disk = os.statvfs(machine.data)
    run("fallocate", "-l", str(disk.f_bavail * disk.f_frsize - 540 * MIB), machine.data / "filler")
    cluster.cli("volume export s-b | tar -xO ./9 | md5sum", digest)
    assert "copying their files" not in machine.log()
    expect_no_export(machine)

    export = start_export(machine)
    inside(machine, "for i in $(seq 2 9); do dd if=/b/1 of=/b/$i bs=1M conv=notrunc,fsync; done")
    _, errors = export.communicate(timeout=120)
    assert export.returncode != 0 and b"free space" in errors, errors
    inside(machine, "md5sum < /b/9", digest)


def test_a_killed_process_leaves_no_export_behind(cluster):
    machine = deploy(cluster)
    fill(machine, 40)
    for process in "run-storage", "run-export", "worker":
        export = start_export(machine)
        machine.kill(process)
        _, errors = export.communicate(timeout=120)
        assert export.returncode != 0, process
        if process == "run-storage":
            assert b"storage process" in errors, errors
        expect_no_export(machine)
        inside(machine, "echo alive", "alive", 60)

    # The harness fails if a machine's processes wait for their own mounts.
    export = start_export(machine)
    machine.power_off()
    export.kill()


def make_image():
    """Returns the records of an ext4 image, and the digest of its file."""
    Path("tree/_data").mkdir(parents=True)
    contents = os.urandom(5 * MIB)
    Path("tree/_data/file").write_bytes(contents)
    run("mkfs.ext4", "-q", "-b", "4096", "-d", "tree", "image", f"{IMAGE_BYTES >> 10}k")
    return records_of(Path("image").read_bytes()), hashlib.md5(contents).hexdigest()


def records_of(image):
    extents = [(offset, image[offset:offset + 2 * MIB]) for offset in range(0, len(image), 2 * MIB)]
    records = [struct.pack("<QI", offset, len(data)) + data for offset, data in extents if data.strip(b"\0")]
    return b"".join(records) + bytes(12)


class Import:
    """An import through the HTTP API."""

    def __init__(self, machine, name, key=None):
        self.machine, self.name, self.offset = machine, name, 0
        self.key = key or machine.json("api-key create restorer --all")["key"]
        self.started = self.call("POST", "imports", {"replace": True, "image_bytes": IMAGE_BYTES})

    def call(self, method, path, body):
        def attempt():
            connection = clients.http_connection((self.machine.address, 8001), 30, ssl._create_unverified_context())
            clients.send_request(connection, method, f"/v1/volumes/{self.name}/{path}", body, self.key)
            answer = clients.read_answer(connection)
            return answer.status not in (429, 503) and [answer]

        return until("the worker is not busy", attempt, 90)[0]

    def send(self, records, is_last=True):
        """Returns the first refusal."""
        assert self.started.ok, self.started
        while records:
            part, records = records[:999_999], records[999_999:]
            query = f"offset={self.offset}&last={json.dumps(is_last and not records)}"
            answer = self.call("PUT", f"imports/{self.started.body['id']}?{query}", part)
            if not answer.ok:
                return answer
            self.offset += len(part)
        return None

    def wait(self):
        """Returns why it has failed."""
        def ended():
            volume = self.machine.json(f"volume inspect {self.name}")
            return not volume.get("transfer") and volume

        return until("the import ends", ended, 90, ignore=[Failure]).get("failure")


def restore(machine, name, records):
    upload = Import(machine, name)
    assert upload.send(records) is None
    assert upload.wait() is None


def test_an_image_replaces_a_replicated_volume_only_when_it_is_complete(cluster):
    machine = deploy(cluster)
    inside(machine, "echo old > /b/file; sync /b/file /b")
    records, digest = make_image()

    key = machine.json("api-key create s --grant operate:stack/s")["key"]
    assert Import(machine, "s-b", key).started.status == 403

    interrupted = Import(machine, "s-b")
    assert interrupted.send(records[:3 * MIB], is_last=False) is None
    machine.kill("worker")
    assert interrupted.wait()

    garbage = Import(machine, "s-b")
    garbage.send(records_of(b"x" * MIB))
    assert "cannot mount" in garbage.wait()
    inside(machine, "cat /b/file", "old", 60)

    restore(machine, "s-b", records)
    inside(writer(cluster), "md5sum < /b/file", digest, 60)
    expect_status(cluster, a="healthy", b="healthy")


def test_an_image_is_restored_into_a_local_volume_on_one_machine(new_cluster):
    cluster = new_cluster(1)
    (machine,) = cluster
    records, digest = make_image()
    for _ in "new", "replaced":
        restore(machine, "s-a", records)
        machine.cli("volume export s-a | tar -xO ./file | md5sum", digest)
    expect_status(cluster, a="local")
    expect_no_export(machine)
    assert not list(machine.data.glob("worker/volumes/*.staged"))


def test_a_volume_that_is_restored_on_the_last_machine_regains_its_replicas(cluster):
    write_file(a={})
    cluster.cli("apply --replicate-volumes --wait")
    expect_status(cluster, a="healthy")
    for machine in cluster:
        machine.power_off()
    survivor = cluster["m2"]
    (survivor.data / "manager").rename("old")
    survivor.cli(f"cluster recover old --config {survivor.data}/node.toml --yes --accept-loss")
    survivor.boot()
    survivor.cli("backup adopt --yes", seconds=60)
    for name in "m1", "m3":
        survivor.cli(f"node rm --force {name}")

    records, digest = make_image()
    restore(survivor, "s-a", records)
    survivor.cli("service exec s-app -- md5sum /a/file", digest, 90)
    for _ in range(2):
        add_machine(cluster, invitation(survivor))
    expect_status(cluster, a="healthy")
