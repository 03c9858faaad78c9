"""Least privilege: invitations, machine keys, containers, CA rotation, and changing members."""

import re
import shlex
import socket
import ssl
import time

from harness import binary, clients, expect, registry, shell, until
from harness.machines import Machine


def invitation(machine, flags=""):
    return re.search(r"seaworthy (join \S+ \S+)", machine.cli(f"cluster invite {flags}"))[1]


def add_machine(cluster, join):
    machine = Machine(cluster.machines[-1].number + 1)
    cluster.machines.append(machine)
    machine.boot(join)
    return machine


def saved(machine, field):
    contexts = (machine.home / ".config/seaworthy/contexts.toml").read_text()
    return re.search(f'{field} = "(.*)"', contexts)[1]


def variables(machine, key):
    return (f"SEAWORTHY_ENDPOINTS={machine.address}:8001 SEAWORTHY_API_KEY={key} "
            f"SEAWORTHY_AUTHORITY={saved(machine, 'authority')}")


def test_an_invitation_only_joins_in_its_role(new_cluster):
    cluster = new_cluster(size=1)
    m1 = cluster["m1"]
    join = invitation(m1, "--role worker")
    m2, token = add_machine(cluster, join), join.split()[2]
    assert len(m1.json("cluster members")["members"]) == 1
    assert token not in m2.inside("ps -eww -o args= | grep -v 'bash -c'")
    assert shell(f"grep -r {token} {m2.home}")[0] == 1
    for command in "api-key create x --all", "cluster token", "kv get a", "node ls":
        expect("can only add a worker", f"! {variables(m1, token)} {binary()} {command}")

    printed = m1.cli("cluster invite")
    m1.cli(re.search(r"seaworthy (cluster token rm .*)", printed)[1])
    revoked = re.search(r"seaworthy (join \S+ \S+)", printed)[1]
    for flags in "", "--worker-only":
        expect("the invitation was rejected", f"! {binary()} {revoked} {flags} --data-dir other")


def test_clients_outlive_the_first_machine_and_its_key_does_not(cluster):
    m1, m2, m3 = cluster
    laptop = variables(m1, m2.json("api-key create ann --all")["key"])
    expect("saved", f"{laptop} {binary()} context set prod && {binary()} node ls")
    backup = f"{laptop} XDG_STATE_HOME=$PWD/job {binary()} backup create --without-secrets --storage ./b"
    expect("", backup)
    m1.cli("context ls", prints=m3.address, seconds=30)
    m1.power_off()
    m1.cli("kv put a 1", seconds=30)
    m2.cli("cluster members remove m1", seconds=60)
    expect("was revoked", f"! {m1.command} kv put a 2", seconds=10)
    expect("", f"{binary()} kv put a 3")
    expect("", backup)


def test_a_removed_manager_loses_its_role_until_it_joins_again(cluster):
    m1, m3 = cluster["m1"], cluster["m3"]
    m1.cli("cluster members remove m3")
    assert "seaworthy.role" not in m1.cli("node inspect m3")
    m3.power_off()
    m3.boot(invitation(m1))
    m3.cli("node inspect m3", "seaworthy.role", seconds=30)


def test_a_lost_disk_loses_its_key(cluster):
    m1, m2, m3 = cluster
    old = variables(m1, saved(m3, "api_key"))
    m3.wipe()
    m1.cli("node rm m3 --force", seconds=30)
    m3.boot(invitation(m1))
    expect("was revoked", f"! {old} {binary()} node ls", seconds=60)
    m2.power_off()
    m2.boot()
    m1.power_off()
    m3.cli("node inspect m3", prints="seaworthy.role=manager", seconds=60)


def test_containers_need_credentials_in_every_mode(cluster):
    m1, m2, _ = cluster
    registry.push("library/box:1", registry.Layer(), Cmd=["sleep", "9999"], StopSignal="SIGKILL")
    cluster.apply("""
name: t
services: {box: {image: 'box:1', deploy: {placement: {constraints: [node.hostname == m1]}}}}
""")
    key = m1.json("api-key create app --grant read")["key"]
    metadata = "".join(f"\\{byte:03o}" for byte in clients.kafka_request(clients.METADATA, 1, bytes(4)))
    get = "busybox wget -qO-"

    def works_in_container(script):
        return "yes" in m1.cli(f"service exec t-box -- sh -c {shlex.quote(script + ' && echo yes; true')}")

    for mode in "warn", "off":
        m1.cli(f"cluster auth {mode}")
        for host in m1.address, m2.address:
            http = f"{get} http://{host}:8001/v1/nodes"
            etcd = f"""{get} http://{host}:2379/v3/kv/range --post-data '{{"key":"YQ=="}}'"""
            kafka = f"(printf '{metadata}'; sleep 2) | busybox timeout 4 busybox nc {host} 9092 | grep -q {host}"
            for script in http, etcd, kafka, f"{get} http://{host}:8201/v1/tasks":
                until(f"the machine itself may: {script}", lambda: m1.inside(f"{script} && echo yes"),
                      ignore=[AssertionError])
                assert not works_in_container(script), script
            for script in http, etcd:
                assert works_in_container(f"{script} --header 'Authorization: Bearer {key}'"), script
            assert works_in_container(f"{get} http://{host}:8201/health")
            assert not works_in_container(f"{get} http://{host}:8201/metrics")


def test_rotations_disconnect_no_client(cluster):
    m1, managers = cluster["m1"], list(cluster)
    absent = add_machine(cluster, invitation(m1))
    trusted = [m1.cli("cluster ca")]
    m1.cli("api-key certificate ann.pem")
    by_certificate = f"SEAWORTHY_CERTIFICATE=ann.pem {binary()} --endpoints {m1.address}:8001 node ls"

    def connect():
        for machine in managers:
            for ca in trusted:
                for port in 8001, 2379, 9092:
                    with socket.create_connection((machine.address, port), 20) as plain:
                        tls = ssl.create_default_context(cadata=ca)
                        tls.wrap_socket(plain, server_hostname=machine.address).close()

    for rotation in range(2):
        m1.cli("cluster rotate-keys", seconds=20)
        connect()
        if rotation == 0:
            until("only clients are left", lambda: len(m1.json("cluster auth")["rotation_waits_for"]) == 1, 120)
            time.sleep(6)  # The leader would finish the rotation now.
            expect("m1", by_certificate)
            absent.power_off()
        m1.cli("cluster rotate-keys --finish", seconds=60)
        trusted.append(m1.cli("cluster ca"))
        connect()
        expect("", f"! {by_certificate}", seconds=10)
    for machine in managers:
        authority = machine.json("cluster auth")["authority"]
        machine.cli("context ls --output json", prints=authority, seconds=20)

    absent.boot(invitation(m1, "--role worker"))
    credentials = absent.data / "worker/credentials.pem"
    until("the absent worker has the new CA", lambda: trusted[-1] in credentials.read_text())


def test_sites_learn_managers_that_join_later_and_a_new_ca(new_cluster):
    primary, standby = new_cluster(size=1), new_cluster(size=1, first=4)
    m1, m4 = primary["m1"], standby["m4"]
    expect("", f"{variables(m4, saved(m4, 'api_key'))} {m1.command} context set m4")
    m1.cli("context use m1")
    m1.cli("site pair --primary m1 --standby m4 --mode manual")
    m2, m3 = (add_machine(primary, invitation(m1)) for _ in range(2))
    m4.cli("site status", prints=m3.address, seconds=30)
    m2.cli("cluster rotate-keys")
    m4.cli("site status --output json", prints=m2.json("cluster auth")["authority"], seconds=120)
    m1.power_off()
    m2.cli("kv put a copied", seconds=30)
    m4.cli("kv get a --consistency local", prints="copied", seconds=30)
    m2.cli("cluster members remove m1", seconds=60)
    expect("", f"{m4.command} site status | grep {m2.address} | grep -v {m1.address}:", seconds=30)
