"""Apache's Java client and etcdctl with default settings, in containers, through `x-builtin`."""

import re
import shutil
import tarfile
import time
from pathlib import Path

import pytest

from harness import ROOT, log, registry, run, until

JARS = ROOT / "target/kafka-clients/java"
JAVA = "java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp /jars:/jars/*"
PUT = """n=0
until [ -e /out/stop ]; do n=$((n + 1)); etcdctl put key/$n "stored $n" && echo acked $n; sleep 0.3; done
echo ended $n
"""


def push_clients():
    """The image takes the JVM and etcdctl from this machine's /usr. Returns its volumes."""
    if not (JARS / "ready").exists():
        pytest.skip("needs the Java client: source ci/compat/kafka/install.sh; install_java")
    Path("out").mkdir()
    shutil.copytree(JARS, "jars")
    run("javac", "-J-XX:TieredStopAtLevel=1", "-proc:none", "-cp", "jars/*", "-d", "jars",
        ROOT / "ci/e2e/Orders.java")
    layer = registry.Layer().copy("/etc/java-*/**").add("put", PUT)
    for name in "lib", "lib64":
        layer.add(name, type=tarfile.SYMTYPE, linkname=f"usr/{name}")
    variables = [f"PATH={Path(shutil.which('java')).resolve().parent}:/bin:/usr/bin",
                 "ETCDCTL_ENDPOINTS=etcd:2379", "KAFKA_BROKERS=kafka:9092"]
    registry.push("library/java-clients:1", layer, Env=variables, StopSignal="SIGKILL")
    return ["/usr:/usr:ro", f"{Path.cwd()}/jars:/jars:ro", f"{Path.cwd()}/out:/out"]


def deploy(cluster, machine, command):
    cluster.apply(f"""
name: shop
services:
  app:
    image: java-clients:1
    command: [sh, -c, '{command}']
    volumes: {push_clients()}
    depends_on: [kafka, etcd]
    deploy: {{placement: {{constraints: [node.hostname == {machine.name}]}}}}
  kafka: {{image: apache/kafka, x-builtin: kafka}}
  etcd: {{image: quay.io/coreos/etcd, x-builtin: etcd}}
""")


def numbers(word, text):
    return sorted(map(int, re.findall(rf"^{word} (\d+)\n", text, re.M)))


def printed(client, word):
    text = Path("out", client).read_text()
    assert client != "java" or "Exception" not in text, text
    return numbers(word, text)


def wait_for_progress(when):
    """Until new writes have been acknowledged and read, and all earlier ones too."""
    began = time.monotonic()
    sent, put = len(printed("java", "sent")), len(printed("put", "acked"))
    until(f"etcdctl writes {when}", lambda: len(printed("put", "acked")) > put + 3, 120)
    log(f"etcdctl writes {when}: {time.monotonic() - began:.1f} s")
    for client, word, expected in [("java", "acked", range(sent + 10)), ("java", "read", range(sent + 10)),
                                   ("watch", "stored", printed("put", "acked"))]:
        until(f"{client} has {word} {when}", lambda: set(printed(client, word)) >= set(expected), 120)
        log(f"{client} has {word} {when}: {time.monotonic() - began:.1f} s")


def test_no_acknowledged_write_is_lost_when_a_machine_loses_power(new_cluster):
    cluster = new_cluster(disk_bytes=4 << 30)
    leader = cluster.leader()
    home, other = (machine for machine in cluster if machine is not leader)
    deploy(cluster, home, "etcdctl watch --prefix key/ --rev 1 >>/out/watch 2>&1 &"
                          f" sh /put >>/out/put 2>&1 & {JAVA} Orders >>/out/java 2>&1")
    until("the clients start", lambda: printed("java", "sent"), 180, ignore=[FileNotFoundError])
    wait_for_progress("at the start")
    leader.power_off()
    wait_for_progress("without the leader")
    leader.boot()
    home.cli("cluster rotate-keys", seconds=60)
    until("new certificates", lambda: not home.json("cluster auth").get("rotation_waits_for"), 300)
    home.cli("cluster rotate-keys --finish", seconds=60)
    wait_for_progress("after a CA rotation")
    other.power_off()
    wait_for_progress("without another machine")

    Path("out/stop").touch()
    until("the last put", lambda: printed("put", "ended"))
    until("the last record", lambda: printed("java", "sent") == printed("java", "acked")
          == sorted(set(printed("java", "read"))))
    # New clients read what the two remaining machines have stored.
    records = home.cli(r"service exec shop-app -- kcat -b kafka -C -t orders -e -q -f 'stored %s\n'")
    assert numbers("stored", records + "\n") == printed("java", "acked")
    keys = numbers("stored", home.cli("service exec shop-app -- etcdctl get --prefix key/") + "\n")
    assert set(keys) >= set(printed("put", "acked"))
    until("the watch has each key once", lambda: printed("watch", "stored") == keys)
    log(f"{len(printed('java', 'acked'))} records and {len(keys)} keys")


def test_groups_transactions_and_admin_requests_work_in_a_namespace(cluster):
    deploy(cluster, cluster["m1"], "sleep 1d")
    cluster.cli(f"service exec shop-app -- sh -c '{JAVA} WithJava'", "ok\tACLs")
