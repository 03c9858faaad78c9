"""Services stay up through a bad update, a registry outage and a reboot."""

from pathlib import Path

from harness import expect, registry, shell, until

DATABASE = """
name: s
services:
  app: {image: 'page:1', environment: {EDIT: '%s'}}
  db: {image: 'page:%s', ports: ['8080:80'], volumes: ['rows:/rows', %s]}
volumes: {rows: }
"""
APP = """
name: s
services:
  app: {image: 'page:%d', ports: ['8080:80'], deploy: {update_config: {order: start-first, monitor: 1s}}}
"""


def push(version):
    layer = registry.Layer().add("www/index.html", f"version {version}")
    registry.push(f"library/page:{version}", layer, Cmd=["httpd", "-f", "-h", "/www"], StopSignal="SIGKILL")


def curl(machine):
    return f"curl -s -m 3 {machine.address}:8080/"


def running(cluster, service):
    (task,) = [task for task in cluster.json(f"service ps {service}")["tasks"] if task["state"] == "running"]
    return task


def test_an_update_that_cannot_start_leaves_the_database_running(new_cluster):
    push(1)
    cluster = new_cluster(1)
    (machine,) = cluster
    cluster.apply(DATABASE % ("a", 1, ""))
    before = running(cluster, "s-db")["id"]

    def fails(compose, flags, reason):
        Path("compose.yaml").write_text(compose)
        code, output = machine.try_cli(f"apply --wait {flags}")
        assert code != 0 and reason in output, output
        assert running(cluster, "s-db")["id"] == before
        expect("version 1", curl(machine))

    fails(DATABASE % ("b", 99, ""), "", "does not exist")
    assert cluster.json("service inspect s-app")["version"] == 1
    bind = "{type: bind, source: /missing, target: /missing, read_only: true}"
    fails(DATABASE % ("a", 1, bind), "--wait-timeout 10s", "cannot mount /missing")
    fails(DATABASE % ("a", 99, ""), "--resolve-image never", "does not exist")


def test_reboot_rollback_and_failover_need_no_registry(cluster, monkeypatch):
    for version in 1, 2:
        push(version)
        cluster.apply(APP % version)
    for machine in cluster:
        cluster.cli(f"image ls | grep {machine.name}", "page:2", 30)
    monkeypatch.setattr(registry.Registry, "do_GET", lambda request: request.send_error(503))

    host = cluster[running(cluster, "s-app")["node"]]
    other = next(machine for machine in cluster if machine is not host)
    host.quit()

    def is_off():
        assert "version 2" in shell(curl(other))[1]
        return not host.is_running()

    until("the machine is off", is_off, 40)
    host.power_off()
    expect("version 2", curl(other))
    host.boot()

    cluster.cli("service rollback s-app --wait")
    expect("version 1", curl(other))
    cluster[running(cluster, "s-app")["node"]].power_off()
    expect("version 1", curl(cluster.running()[0]), 90)
