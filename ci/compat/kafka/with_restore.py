"""Checks of a restore from a backup, with the client that KAFKA_CLIENT names."""

import contextlib
import os
import shutil
import subprocess
import sys
import threading

import common
from common import ADDRESS, DIR, NODES, name, report, seaworthy, wait_for

CLIENT = os.environ["KAFKA_CLIENT"]


def back_up():
    storage = os.path.join(DIR, name("backups"))
    seaworthy("backup", "create", "--storage", storage)
    return storage


def restore(storage):
    """Replaces the cluster by one from a backup, at the same addresses."""
    common.kill_all()
    for node in NODES:
        shutil.rmtree(f"{DIR}/n{node}")
    seaworthy("backup", "restore", "--storage", storage, "--config", f"{DIR}/n0.toml")
    common.start_all()


def copy_lines(role, topic):
    """Produces the lines of the input, or prints the values that a consumer group gets."""
    if CLIENT == "confluent":
        from with_confluent import consumer, producer, send

        if role == "produce":
            client = producer(**{"enable.idempotence": True})
            for line in sys.stdin:
                send(client, topic, [line.strip()])
            return
        client = consumer(topic)
        client.subscribe([topic])
        while True:
            message = client.poll(1)
            if message is not None and message.error() is None:
                print(message.value().decode(), flush=True)
    from kafka.errors import KafkaConnectionError
    from with_kafka_python import consumer, producer

    if role == "produce":
        client = producer(retries=1000)
        for line in sys.stdin:
            client.send(topic, line.strip().encode()).get(60)
        return
    client = consumer(topic, topic)
    while True:
        # Version 3 raises this whenever no broker runs.
        with contextlib.suppress(KafkaConnectionError):
            for message in client:
                print(message.value.decode(), flush=True)


def command(role, topic):
    if CLIENT == "kafkajs":
        return ["node", __file__.replace(".py", ".js"), role, topic]
    return [sys.executable, __file__, role, topic]


def running_clients():
    """A running producer and consumer continue after each of two restores of one backup"""
    topic, read = name("restored"), []
    seaworthy("topic", "create", topic)
    producer = subprocess.Popen(command("produce", topic), stdin=subprocess.PIPE, text=True)
    consumer = subprocess.Popen(command("consume", topic), stdout=subprocess.PIPE, text=True)
    threading.Thread(target=lambda: [read.append(one.strip()) for one in consumer.stdout]).start()

    def write(prefix, count):
        values = [f"{prefix}-{at}" for at in range(count)]
        print(*values, sep="\n", file=producer.stdin, flush=True)
        return values

    try:
        kept = write("kept", 3)
        wait_for(lambda: kept[-1] in read, 60, "the first records")
        storage = back_up()
        lost = write("lost", 3)
        wait_for(lambda: lost[-1] in read, 60, "records after the backup")
        for restores in [1, 2]:
            restore(storage)
            # More than it has read: a consumer without leader epochs keeps its offset.
            new = write(f"new{restores}", 10 * restores)
            wait_for(lambda: new[-1] in read, 120, f"records after restore {restores}")
            assert seaworthy("topic", "consume", topic).split() == kept + new
    finally:
        producer.kill()
        consumer.kill()


def transactions():
    """A restore keeps aborted records hidden and aborts open ones; their producer continues"""
    from confluent_kafka import KafkaException
    from with_confluent import create
    from with_transactions import transactional, values, write

    topic, client = name("restored"), transactional(name("t"))
    create(topic)
    write(client, topic, "aborted")
    client.abort_transaction(30)
    write(client, topic, "committed")
    client.commit_transaction(30)
    write(client, topic, "open")
    restore(back_up())
    assert values(topic, isolation="read_uncommitted") == ["aborted", "committed", "open"]
    try:
        client.commit_transaction(60)
    except KafkaException as error:
        assert error.args[0].txn_requires_abort(), error
        client.abort_transaction(60)
    else:
        raise AssertionError("the commit has succeeded")
    write(client, topic, "next")
    client.commit_transaction(60)
    wait_for(lambda: values(topic) == ["committed", "next"])


def compacted():
    """A restore keeps the gaps of a compacted topic"""
    topic = name("restored")
    seaworthy("topic", "create", topic, "cleanup.policy=compact")
    for value in range(6):
        seaworthy("topic", "produce", topic, str(value), "--key", "ab"[value == 2])
    kcat = ["kcat", "-b", ADDRESS, "-C", "-t", topic, "-e", "-q", "-f", "%o:%k=%s "]
    read = lambda: subprocess.run(kcat, capture_output=True, text=True, timeout=60).stdout
    wait_for(lambda: read() == "2:b=2 5:a=5 ", 120, "compaction")
    restore(back_up())
    wait_for(lambda: read() == "2:b=2 5:a=5 ", 60, "the restored records")
    seaworthy("topic", "produce", topic, "6", "--key", "b")
    assert read().endswith("5:a=5 6:b=6 ")


if __name__ == "__main__":
    if sys.argv[1:2] in (["produce"], ["consume"]):
        sys.exit(copy_lines(*sys.argv[1:]))
    checks = {"kcat": [compacted], "confluent": [running_clients, transactions]}
    report(checks.get(CLIENT, [running_clients]))
