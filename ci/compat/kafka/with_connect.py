"""Kafka Connect in distributed mode. KAFKA_JAVA is the command for Java, separated by tabs."""

import json
import os
import pathlib
import subprocess
import sys
import urllib.request

from common import ADDRESS, DIR, NODES, PORT, name, report, start, stop, wait_for

URL = f"http://127.0.0.1:{PORT + 300}"
PACKAGE = "org.apache.kafka.connect"


def start_worker(group):
    settings = {
        "bootstrap.servers": ADDRESS,
        "group.id": group,
        "listeners": URL,
        "plugin.discovery": "service_load",  # Starts faster.
        **{f"{part}.converter": f"{PACKAGE}.storage.StringConverter" for part in ("key", "value")},
        **{f"{kind}.storage.topic": f"{group}-{kind}" for kind in ("config", "offset", "status")},
    }
    file = pathlib.Path(DIR, "connect.properties")
    file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    command = [*os.environ["KAFKA_JAVA"].split("\t"), f"{PACKAGE}.cli.ConnectDistributed", file]
    return subprocess.Popen(command, stdout=sys.stderr)


def add_connector(worker, kind, **settings):
    settings["connector.class"] = f"{PACKAGE}.file.FileStream{kind}Connector"
    body, headers = json.dumps(settings).encode(), {"Content-Type": "application/json"}
    request = urllib.request.Request(f"{URL}/connectors/{kind}/config", body, headers, method="PUT")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def is_added():
        assert worker.poll() is None, "the worker has ended"
        try:
            return opener.open(request, timeout=60).read()
        except OSError:  # The worker starts, or rebalances.
            return False

    wait_for(is_added, 120, "the worker accepts a connector")


def copy():
    """A source and a sink copy each line of a file once, through a rolling restart"""
    topic, source, sink = name("connect"), pathlib.Path(DIR, "source"), pathlib.Path(DIR, "sink")
    source.touch()
    sink.touch()

    def copy_lines():
        with source.open("a") as file:
            file.writelines(f"{name('line')}\n" for _ in range(100))
        wait_for(lambda: sink.stat().st_size >= source.stat().st_size, 90, "the lines are copied")
        assert sink.read_text() == source.read_text(), "the copy differs"

    worker = start_worker(name("workers"))
    try:
        add_connector(worker, "Source", file=str(source), topic=topic)
        add_connector(worker, "Sink", file=str(sink), topics=topic)
        copy_lines()
        for node in NODES:
            stop(node)
            start(node)
            copy_lines()
    finally:
        worker.kill()
        worker.wait()


if __name__ == "__main__":
    report([copy])
