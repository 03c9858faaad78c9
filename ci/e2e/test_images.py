"""Images share their layers, and never fill the disk of a machine."""
import hashlib
import json
import os
import shlex
import tarfile
from pathlib import Path

import pytest

from harness import registry, run, until
from harness.registry import Layer

MIB = 1 << 20


@pytest.fixture
def cluster(new_cluster):
    return new_cluster(size=1, disk_bytes=800 * MIB)


def push(*layers):
    registry.push("library/app:1", *layers, Cmd=["sleep", "9999"], StopSignal="SIGKILL")


def deploy(cluster, image="app:1"):
    update = "{update_config: {monitor: 100ms}}"
    cluster.apply(f"name: t\nservices:\n  app: {{image: '{image}', pull_policy: always, deploy: {update}}}\n")


def inside(cluster, script):
    return cluster.cli(f"service exec t-app -- sh -c {shlex.quote(script)}")


def free_bytes(machine):
    disk = os.statvfs(machine.data)
    return disk.f_bavail * disk.f_frsize


def data(name, mib, byte=1):
    return Layer().add(name, bytes([byte]) * (mib * MIB))


def test_the_kernel_merges_many_layers_as_the_archives_say(cluster):
    first = Layer().add("d/gone").add("d/kept", "kept").add("opaque/old").add("again/sub/old")
    first.add("link", type=tarfile.SYMTYPE, linkname="/d")
    second = Layer().add("d/.wh.gone").add("opaque/new").add("opaque/.wh..wh..opq")
    second.add(".wh.again").add("again/sub/new").add("link/added").add("tmp/file")
    second.add("hard", type=tarfile.LNKTYPE, linkname="d/kept")
    push(first, second, *(Layer().add(f"many/{n}") for n in range(130)))
    deploy(cluster)
    assert "overlay" in inside(cluster, "grep ' / ' /proc/mounts")
    files = inside(cluster, "find again d opaque ! -type d | sort").split()
    assert files == ["again/sub/new", "d/added", "d/kept", "opaque/new"]
    output = inside(cluster, "stat -c %a tmp; ls many | wc -l; cat hard")
    assert output.split() == ["1777", "130", "kept"]


def test_versions_share_layers_and_a_prune_spares_the_kept_releases(cluster, monkeypatch):
    for version in range(5):
        push(data("lib", 38), Layer().add("version", str(version)))
        deploy(cluster)
    assert int(run("du", "-sm", str(cluster["m1"].data / "worker/images")).split()[0]) < 44
    cluster.cli("image prune")
    (node,) = cluster.json("image ls")["nodes"]
    assert sorted(image["status"] for image in node["images"]) == ["in_use", *4 * ["rollback"]]
    monkeypatch.setattr(registry, "blobs", {})
    cluster.cli("service rollback t-app --wait")
    assert inside(cluster, "cat version") == "3"


def test_pulls_make_room_and_a_full_disk_still_rolls_back_and_deletes(cluster):
    machine = cluster["m1"]
    for version in range(1, 11):
        push(data("lib", 30, version), Layer().add("version", str(version)))
        deploy(cluster)
        cluster.cli("kv put a b")
        assert free_bytes(machine) > 490 * MIB
    cluster.cli("image prune")
    until("the files are deleted", lambda: not list(machine.data.glob("worker/images/*/tmp-*")))
    machine.inside(f"fallocate -l {free_bytes(machine) - 150 * MIB} {machine.data}/ballast")
    until("writes are refused", lambda: machine.try_cli("kv put a b")[0] != 0)
    cause = "used by other files"
    until("health names the cause", lambda: cause in machine.try_cli("cluster health")[1])
    cluster.cli("service rollback t-app --wait")
    assert inside(cluster, "cat version") == "9"
    cluster.cli("service rollback t-app --to-version 10 --wait")
    assert inside(cluster, "cat version") == "10"
    cluster.cli("stack rm t")


def test_a_mirror_stands_in_for_its_registry(cluster):
    file = cluster["m1"].home / ".config/seaworthy/registries.toml"
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text("mirrors.'registry.invalid' = ['localhost:1', 'docker.io/library']\n")
    push(Layer().add("version", "mirrored"))
    deploy(cluster, "registry.invalid/app:1")
    assert inside(cluster, "cat version") == "mirrored"


def test_a_worker_gets_an_image_from_another_one_without_the_registry(new_cluster, monkeypatch):
    cluster = new_cluster()
    cluster.cli("node label m1 app=yes")
    push(data("lib", 9), Layer().add("version", "1"))
    placement = "{placement: {constraints: [node.labels.app == yes]}, mode: global}"
    cluster.apply(f"name: t\nservices:\n  app: {{image: 'app:1', deploy: {placement}}}\n")
    monkeypatch.setattr(registry, "blobs", {})
    assert "app" not in cluster.cli("image ls --node m2")
    cluster.cli("node label m2 app=yes")
    cluster.cli("service ls", prints="2/2", seconds=60)


def save(*layers):
    """Writes app.tar as `docker save` does."""
    saved, ids = Layer(), []
    for layer in layers:
        layer.tar.close()
        ids.append("sha256:" + hashlib.sha256(layer.bytes.getvalue()).hexdigest())
        saved.add(f"{ids[-1]}.tar", layer.bytes.getvalue())
    config = {"os": "linux", "architecture": "amd64", "rootfs": {"diff_ids": ids}}
    config["config"] = {"Cmd": ["/usr/bin/sleep", "9999"], "StopSignal": "SIGKILL"}
    manifest = [{"Config": "config.json", "Layers": [f"{name}.tar" for name in ids]}]
    saved.add("config.json", json.dumps(config)).add("manifest.json", json.dumps(manifest))
    saved.tar.close()
    Path("app.tar").write_bytes(saved.bytes.getvalue())


def test_an_upload_sends_only_new_layers_and_survives_its_receiver(new_cluster):
    cluster, base = new_cluster(), Layer().copy("/usr/bin/sleep").add("lib.bin", os.urandom(5 * MIB))
    pushes = []
    for version in "12":
        save(base, Layer().add("version", version))
        pushes.append(json.loads(cluster.cli("image push app.tar t/app --output json 2>/dev/null")))
    assert pushes[0]["sent_bytes"] > 5 * MIB and pushes[1]["sent_bytes"] < 1000
    assert sorted(pushes[1]["nodes"]) == ["m1", "m2", "m3"]
    cluster.cli("image prune")
    cluster[pushes[1]["nodes"][0]].power_off()
    deploy(cluster, pushes[1]["image"])


def refused(machine, arguments, reason):
    code, output = machine.try_cli(arguments)
    assert code != 0 and reason in output, output


def test_a_denied_image_changes_nothing(cluster):
    refused(cluster["m1"], "service create typo --image localhost:5000/typo", "does not exist")
    assert cluster.json("service ls")["services"] == []


def test_a_failover_does_not_wait_for_a_blocked_rollout(new_cluster):
    cluster = new_cluster()
    push(Layer().add("version", "old"))
    cluster.apply("name: t\nservices:\n  app: {image: 'app:1', deploy: {update_config: {order: stop-first}}}\n")

    def holders(status):
        nodes = cluster.json("image ls")["nodes"]
        return [node["node"] for node in nodes for image in node["images"] if image["status"] == status]

    until("two workers have a standby image", lambda: len(holders("standby")) == 2)
    (host,) = holders("in_use")
    cluster.cli("service update t-app --image localhost:1/app:2")
    cluster[host].power_off()
    cluster.cli("service exec t-app -- cat version", prints="old", seconds=75)


def test_uploads_leave_room_for_tasks_and_for_a_custom_low_space_mark(cluster):
    machine = cluster["m1"]
    with open(machine.data / "node.toml", "a") as file:
        file.write(f"\n[storage]\ndisk_low_bytes = {290 * MIB}\n")
    machine.inside(f"sync -f {machine.data}")
    machine.power_off()
    machine.boot()
    save(data("lib", 1))
    cluster.cli("cluster read-only on", seconds=30)
    refused(machine, "image push app.tar t/app", "read-only")
    cluster.cli("cluster read-only off")
    cluster.cli("image push app.tar t/app", seconds=30)
    machine.inside(f"fallocate -l {free_bytes(machine) - 680 * MIB} {machine.data}/ballast")
    save(data("lib", 20))
    refused(machine, "image push app.tar t/large", "MiB must stay free")
    push(data("lib", 20))
    deploy(cluster)


def test_the_last_copy_of_an_upload_is_reported_and_kept(new_cluster):
    first, second = cluster = new_cluster(size=2, disk_bytes=800 * MIB)
    save(data("lib", 5))
    image = json.loads(cluster.cli("image push app.tar t/app --output json 2>/dev/null"))["image"]
    first.inside(f"rm -r {first.data}/worker/images/*/*; sync -f {first.data}")
    first.inside(f"fallocate -l {free_bytes(first) - 505 * MIB} {first.data}/ballast")
    cluster.cli(f"service create t-app --image {image} --replicas 0")
    until("health warns", lambda: "1 of 2 copies" in first.try_cli("cluster health")[1])
    second.power_off()
    until("m2 is down", lambda: "0 of 1 copies" in first.try_cli("cluster health")[1], 75)
    refused(first, "node rm m2", "last copy")
