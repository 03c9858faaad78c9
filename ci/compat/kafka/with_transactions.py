"""Checks of transactions with confluent-kafka."""

import os
import signal
import subprocess
import sys
import time

from common import KILLS, NODES, PORT, name, report, restart, seaworthy, wait_for
from confluent_kafka import KafkaError, KafkaException, TopicPartition
from with_confluent import consumer, create, producer, send

QUICK = {"reconnect.backoff.max.ms": 500, "log_level": 0}


def transactional(identifier, **more):
    client = producer(**{"transactional.id": identifier}, **QUICK, **more)
    client.init_transactions(60)
    return client


def values(topic, partitions=1, isolation="read_committed"):
    """All values that a consumer gets now."""
    client = consumer(name("g"), **{"isolation.level": isolation, "enable.partition.eof": True})
    client.assign([TopicPartition(topic, at, 0) for at in range(partitions)])
    found, ended, until = [], set(), time.time() + 60
    while len(ended) < partitions:
        assert time.time() < until, f"only {ended} of {topic} have ended"
        for message in client.consume(1000, 0.1):
            if message.error() is None:
                found.append(message.value().decode())
            elif message.error().code() == KafkaError._PARTITION_EOF:
                ended.add(message.partition())
    client.close()
    return found


def write(client, topic, *texts):
    client.begin_transaction()
    send(client, topic, texts)


def assert_fenced(client):
    try:
        client.commit_transaction(30)
    except KafkaException as error:
        assert error.args[0].code() == KafkaError._FENCED, error
    else:
        raise AssertionError("the commit has succeeded")


def isolation():
    """Transactions: only committed records are read, also after kill -9 of all managers"""
    # Before the topic: a new cluster has no coordinator yet.
    topic, client = name("isolated"), transactional(name("t"))
    create(topic)
    write(client, topic, "aborted")
    client.abort_transaction(30)
    write(client, topic, "committed")
    client.commit_transaction(30)
    write(client, topic, "open")
    send(producer(), topic, ["plain"])
    restart()
    assert values(topic, isolation="read_uncommitted") == ["aborted", "committed", "open", "plain"]
    assert values(topic) == seaworthy("topic", "consume", topic).split() == ["committed"]
    client.commit_transaction(60)
    wait_for(lambda: values(topic) == ["committed", "open", "plain"])


def fencing():
    """Transactions: a successor or a time-out fences the producer"""
    topic, identifier = name("fenced"), name("t")
    create(topic)
    first = transactional(identifier)
    write(first, topic, "replaced")
    second = transactional(identifier, **{"transaction.timeout.ms": 5000})
    assert_fenced(first)
    write(second, topic, "late")
    send(producer(), topic, ["plain"])
    wait_for(lambda: values(topic) == ["plain"])
    assert_fenced(second)


def copy(source, target, identifier, is_doomed=False):
    """Copies records in transactions, with their offsets. Ends at an error."""
    writer = transactional(identifier)
    settings = {"enable.auto.commit": False, "group.instance.id": identifier}
    reader = consumer(source, **settings, **QUICK)
    reader.subscribe([source])
    while True:
        messages = [one for one in reader.consume(10, 0.2) if one.error() is None]
        if not messages:
            continue
        member = reader.consumer_group_metadata()
        writer.begin_transaction()
        for message in messages:
            writer.produce(target, message.value(), partition=int(message.value()) % 3)
        ends = {one.partition(): one.offset() + 1 for one in messages}
        offsets = [TopicPartition(source, at, end) for at, end in ends.items()]
        writer.send_offsets_to_transaction(offsets, member, 60)
        writer.flush(60)
        if is_doomed:
            os.kill(os.getpid(), signal.SIGKILL)
        # Most kills should hit an open transaction.
        time.sleep(0.2)
        writer.commit_transaction(60)


def exactly_once():
    """Transactions: a copy has each record once, through kill -9 of managers and of the copier"""
    source, target = name("source"), name("target")
    create(source, 2)
    create(target, 3)
    command = [sys.executable, __file__, "--copy", source, target, name("t")]
    # The first copier dies in its first transaction. On a busy machine, all other kills may miss.
    copier, sent = subprocess.Popen([*command, "doomed"]), 0

    def has_copied(count):
        nonlocal copier
        if copier.poll() is not None:
            copier = subprocess.Popen(command)
        return len(set(values(target, 3))) >= count

    try:
        for turn in range(KILLS):
            send(producer(**{"enable.idempotence": True}), source, range(sent, sent + 200))
            wait_for(lambda: has_copied(sent + 1), 120, "the copy goes on")
            sent += 200
            if turn % 2:
                os.kill(copier.pid, signal.SIGKILL)
            restart(PORT + turn % len(NODES))
        wait_for(lambda: has_copied(sent), 120, "the copy is complete")
    finally:
        copier.kill()
    assert sorted(map(int, values(target, 3))) == list(range(sent))
    assert len(values(target, 3, "read_uncommitted")) > sent, "no kill has hit a transaction"


if __name__ == "__main__":
    if sys.argv[1:2] == ["--copy"]:
        copy(*sys.argv[2:])
    report([isolation, fencing, exactly_once])
