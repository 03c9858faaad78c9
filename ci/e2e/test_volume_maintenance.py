"""Restarts, reboots and removals of machines keep the quorum of replicated volumes."""

from harness import Failure, until
from test_replicated_volumes import deploy, expect_starts, inside, writer


def wait_for_status(machine, status):
    def statuses():
        return {volume["replication"]["status"] for volume in machine.json("volume ls")["volumes"]}

    until(f"the volumes are {status}", lambda: statuses() == {status}, ignore=[Failure])


def test_a_restart_keeps_the_task_and_a_reboot_hands_it_over(cluster):
    old = deploy(cluster)
    cluster.cli("cluster restart --workers in-place")
    expect_starts(old, 1)
    wait_for_status(old, "healthy")
    old.quit()
    new = writer(cluster, other_than=old)
    inside(new, "cat /a/stopped", seconds=10)
    assert "task.lost" not in new.cli("events", "volume.failover", 10)
    until("the machine stops", lambda: not old.is_running())
    old.power_off()
    wait_for_status(new, "degraded")
    new.cli(f"node inspect {new.name} --output json", "needed_by_volume")
    old.boot()
    wait_for_status(new, "healthy")
    cluster.cli(f"node rm {new.name}")
    expect_starts(writer(cluster, other_than=new), 3)
    wait_for_status(old, "degraded")
