"""`init` and `join` choose the roles of machines, and say what stands in their way."""

import re

import pytest

from harness import expect, until
from harness.machines import Machine

pytestmark = pytest.mark.smoke
WAIT_S = 90
BACKUP = "backup create --without-secrets --storage ./backups"


def test_one_command_on_each_machine_makes_a_cluster(new_cluster):
    cluster = new_cluster(size=1)
    m1 = cluster["m1"]
    join = re.search(r"seaworthy (join .*)", m1.log())[1].replace(" --systemd", "")

    def add_machine(flags=""):
        machine = Machine(len(cluster.machines) + 1)
        cluster.machines.append(machine)
        machine.boot(f"{join} {flags}")
        return machine

    def expect_managers(voters, learners):
        def counts():
            roles = [member["role"] for member in m1.json("cluster members")["members"]]
            return len(roles) - roles.count("learner"), roles.count("learner")

        until("the managers have their roles", lambda: counts() == (voters, learners), WAIT_S)

    taken_ports_are_named(m1)
    m2 = add_machine()
    expect_managers(voters=1, learners=1)
    add_machine("--port-base 18000 --skip-container-checks -- --container-network host")
    expect_managers(voters=3, learners=0)
    fourth = add_machine("--name fourth")
    expect_managers(voters=3, learners=0)

    m1.cli("node inspect m2", "seaworthy.role=manager", WAIT_S)
    assert "=manager" not in m1.cli("node inspect fourth", "labels", WAIT_S)
    expect('"forbidden"', f"! {fourth.command} node ls --output json")
    volumes_move_and_are_restored(m1)

    init = f"{m1.command} init --data-dir {m1.data}"
    expect("is already running", f"! {init}")
    m1.power_off()
    m2.cli("kv put without first", seconds=WAIT_S)
    expect("was set up with", f"! {init} --name other")
    m1.boot()
    m1.cli("kv get without", "first", WAIT_S)


def taken_ports_are_named(m1):
    expect("change that manager's listen.http", f"! {m1.command} service create web -p 8001 -- sleep 1000")

    m1.inside("busybox httpd -p 5432")
    m1.cli("service create db -p 5432 --replicas 0 --update-monitor 100ms -- sleep 1000")
    reason = "its port 5432 is unavailable on m1: another process uses"
    m1.cli("service explain db", reason, WAIT_S)
    expect(f"error: db runs, but {reason}", f"! {m1.command} service scale db 0 --wait")


def volumes_move_and_are_restored(m1):
    m1.cli("volume create rows")
    m1.cli(BACKUP, "not in the backup: the files of these volumes: rows")

    m1.cli("volume import files --empty --node m2", "imported on m2")
    m1.cli("volume move files m3", "volume files is on m3")
    m1.cli(f"{BACKUP} --volume files", "in the backup: volume files")
    m1.cli("volume rm files", "volume files removed")
    m1.cli("backup restore-volumes --storage ./backups", "files: restored")
