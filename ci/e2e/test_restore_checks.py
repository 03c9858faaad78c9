"""Restores and trials that must be refused, or that meet trouble. None of them may harm the stack."""

import json
import os
import signal
import subprocess
from pathlib import Path

from harness import registry, run, shell, until
from test_full_disks import health, leave_free
from test_restore_points import Shop, storage  # noqa: F401 (a fixture)
from test_trial import names_in

IDLE = {"image": "clients", "command": ["sleep", "1d"], "stop_signal": "KILL"}


def write_file(name="shop", volume_names=("data",), deploy={}, **keys):
    """Returns the command that applies a stack with one service, which has these keys."""
    app = {**IDLE, "volumes": [f"{volume}:/{volume}" for volume in volume_names],
           "deploy": {"update_config": {"monitor": "1s"}, **deploy}, **keys}
    volumes = {volume: {} for volume in volume_names}
    Path(f"{name}.yaml").write_text(json.dumps({"name": name, "services": {"app": app}, "volumes": volumes}))
    return f"apply -f {name}.yaml --wait"


def refusal(cluster, command):
    code, output = cluster["m1"].try_cli(command)
    assert code != 0, output
    return output


def start(cluster, command):
    return subprocess.Popen(["bash", "-c", f"exec env {cluster['m1'].command} {command}"], text=True,
                            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)


def test_a_restore_takes_no_name_of_others(cluster, storage):
    key = cluster.json("api-key create team --grant operate:stack/shop")["key"]
    cluster.cli(write_file(volume_names=["eu-data"]))
    point = Shop(cluster, "shop").back_up()

    cluster.cli("volume import copy-eu-data --empty")
    assert "would need the volume copy-eu-data" in refusal(cluster, "stack restore shop --as copy")

    # The name of the removed volume now belongs to another stack.
    cluster.cli("stack rm shop")
    cluster.cli("volume rm shop-eu-data", seconds=30)
    cluster.cli(write_file("shop-eu", ["files"]))
    restore = f"stack restore shop --point {point} --yes"
    code, output = shell(f"SEAWORTHY_API_KEY={key} {cluster['m1'].command} {restore}")
    assert code != 0 and "stack shop-eu" in output, output
    assert "shop-eu-data" not in cluster.cli("volume ls")


def test_a_restore_is_refused_if_its_service_cannot_follow_a_moved_volume(cluster, storage):
    def on(machine):
        return write_file(deploy={"placement": {"constraints": [f"node.hostname == {machine}"]}})

    shop = Shop(cluster, "shop")
    cluster.cli(on("m2"))
    shop.run("touch /data/old")
    point = shop.back_up()

    cluster.cli(write_file())
    cluster.cli("volume move shop-data m3")
    cluster.cli(on("m3"))
    shop.run("rm /data/old")

    assert "cannot run with volume shop-data on m3" in refusal(cluster, f"stack restore shop --point {point} --yes")
    shop.restore(f"--point {point} --volume shop-data")
    assert shop.run("ls /data") == "old"


def test_a_restore_stops_no_task_while_the_disks_are_full(new_cluster):
    cluster = new_cluster(disk_bytes=2 << 30)
    registry.push("library/clients:latest", registry.Layer())
    os.mkdir("backups")
    cluster.cli("backup key")
    cluster.cli(f"backup schedule set --storage {os.path.abspath('backups')}")
    shop = Shop(cluster, "shop")
    cluster.cli(write_file())
    shop.back_up()
    tasks = shop.tasks()

    leave_free(cluster, 100)
    until("writes are refused", lambda: cluster["m1"].try_cli("kv put key value")[0] != 0)
    assert "disk" in refusal(cluster, "stack restore shop --yes --wait-timeout 30s")
    assert shop.tasks() == tasks

    for machine in cluster:
        os.remove(machine.data / "ballast")
    cluster.cli("stack restore shop --yes", "restored to point", seconds=60)


def test_a_restore_stops_no_task_if_the_storage_is_read_only(cluster, storage):
    shop = Shop(cluster, "shop")
    cluster.cli(write_file())
    shop.back_up()
    tasks = shop.tasks()

    run("chattr", "-R", "+i", storage)
    try:
        assert "--no-restore-point" in refusal(cluster, "stack restore shop --yes")
        assert shop.tasks() == tasks
        shop.restore("--no-restore-point")
    finally:
        run("chattr", "-R", "-i", storage)


def test_a_restore_overwrites_no_keys_that_it_could_not_bring_back(cluster, storage):
    shop = Shop(cluster, "shop")
    shop.apply(1)
    shop.run("etcdctl put mode old")
    point = shop.back_up()
    of_point = set(storage.glob("stacks/shop/points/*.keys_*"))

    # The point of the present will reuse these keys.
    shop.run("etcdctl put mode new")
    shop.back_up()
    for path in set(storage.glob("stacks/shop/points/*.keys_*")) - of_point:
        path.write_bytes(path.read_bytes()[::-1])

    code, output = cluster["m1"].try_cli(f"stack restore shop --point {point} --yes")
    if code == 0:
        shop.restore(f"--point {output.split('--point')[-1].strip()}")
    assert shop.run("etcdctl get mode").split() == ["mode", "new"], output


def test_a_restore_overwrites_no_records_that_it_could_not_bring_back(cluster, storage):
    def records():
        return len(shop.run("kcat -b kafka -C -t orders -e -q").split())

    shop = Shop(cluster, "shop")
    shop.apply(1)
    shop.produce(1, 10)
    point = shop.back_up()
    of_point = set(storage.glob("stacks/shop/**/*.partition*"))

    shop.produce(11, 20)
    shop.back_up()
    for path in set(storage.glob("stacks/shop/**/*.partition*")) - of_point:
        path.write_bytes(path.read_bytes()[::-1])

    assert "cannot be read back" in refusal(cluster, f"stack restore shop --point {point} --yes")
    assert records() == 20

    cluster.cli("stack backup shop --full")
    undo = shop.restore(f"--point {point}").split("--point")[-1].strip()
    assert records() == 10
    shop.restore(f"--point {undo}")
    assert records() == 20


def test_the_point_before_a_restore_has_a_topic_that_the_schedule_excludes(cluster, storage):
    shop = Shop(cluster, "shop")
    shop.apply(1)
    shop.produce(1, 10)
    point = shop.back_up()
    cluster.cli(f"backup schedule set --storage {storage} --exclude-topic _stack.shop.kafka.orders")
    shop.produce(11, 20)

    undo = shop.restore(f"--point {point}").split("--point")[-1].strip()
    shop.restore(f"--point {undo}")
    assert len(shop.run("kcat -b kafka -C -t orders -e -q").split()) == 20


def test_health_reports_a_restore_that_keeps_its_stack_down(cluster, storage):
    shop = Shop(cluster, "shop")
    cluster.cli(write_file(stop_signal="WINCH", stop_grace_period="80s"))
    shop.back_up()

    shop.restore("--detach")
    assert "restore" not in health(cluster)
    until("health fails", lambda: "stack shop has been stopped for" in health(cluster), 75, 1)
    until("health passes", lambda: cluster["m1"].try_cli("cluster health")[0] == 0, 60, 1)


def test_a_trial_is_refused_if_a_dump_replaces_the_volume(cluster, storage):
    def file(version):
        keys = {"x-backup": {"command": "true", "paths": ["/dump"]}, "environment": {"VERSION": str(version)}}
        return write_file(volume_names=["data", "dump"], **keys)

    cluster.cli(file(1))
    assert "restore points lack volume shop-data" in refusal(cluster, f"{file(2)} --trial")
    assert "trial" not in names_in(cluster)


def test_a_trial_needs_no_second_reservation(cluster, storage):
    memory_mib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") >> 20
    deploy = {"resources": {"reservations": {"memory": f"{memory_mib * 6 // 10}M"}},
              "placement": {"constraints": ["node.hostname == m2"]}}

    cluster.cli(write_file(deploy=deploy))
    cluster.cli(f"{write_file(deploy=deploy, environment={'VERSION': '2'})} --trial", "trial: passed")


def test_an_unfinished_trial_leaves_no_copy_and_overwrites_no_release(cluster, storage):
    def start_trial(version):
        trial = start(cluster, f"apply -f {shop.file(version, waiting)} --wait --trial")
        next(line for line in trial.stdout if "applying the release" in line)
        cluster.cli("service exec shop-trial-migrate -- touch /data/started", seconds=60)
        return trial

    shop = Shop(cluster, "shop")
    shop.apply(1)
    waiting = "until [ -e /data/go ]; do sleep 0.2; done"

    trial = start_trial(2)
    trial.send_signal(signal.SIGTERM)
    assert "interrupted" in trial.communicate(timeout=30)[0]
    until("the copy is gone", lambda: "trial" not in names_in(cluster))

    trial = start_trial(3)
    trial.kill()
    trial.wait()

    trial = start_trial(4)
    shop.apply(5)
    cluster["m1"].try_cli("service exec shop-trial-migrate -- touch /data/go")
    assert "another release during the trial" in trial.communicate(timeout=120)[0]
    assert shop.run("echo $VERSION") == "5" and "trial" not in names_in(cluster)
