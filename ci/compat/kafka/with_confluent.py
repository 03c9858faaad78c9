"""Checks with confluent-kafka, which uses librdkafka."""

import time

from common import ADDRESS, KILLS, name, report, restart, wait_for
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewPartitions, NewTopic

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]


def admin():
    return AdminClient({"bootstrap.servers": ADDRESS})


def create(topic, partitions=1, **config):
    # The client must live until the answer has come.
    client = admin()
    client.create_topics([NewTopic(topic, partitions, 3, config=config)])[topic].result(20)


def producer(**more):
    return Producer({"bootstrap.servers": ADDRESS, "linger.ms": 5, **more})


def consumer(group, **more):
    config = {
        "bootstrap.servers": ADDRESS,
        "group.id": group,
        "auto.offset.reset": "earliest",
        "session.timeout.ms": 6000,
        "heartbeat.interval.ms": 500,
        **more,
    }
    return Consumer(config)


def read(client, count, seconds=40):
    """Polls until `count` messages have come."""
    messages = []
    until = time.time() + seconds
    while len(messages) < count:
        assert time.time() < until, f"{len(messages)} of {count} messages"
        for message in client.consume(1000, 0.2):
            if message.error() is None:
                messages.append(message)
            else:
                assert message.error().retriable() or message.error().code() in (
                    KafkaError._PARTITION_EOF,
                    KafkaError.UNKNOWN_TOPIC_OR_PART,
                ), message.error()
    return messages


def send(client, topic, values, **more):
    failures = []
    delivered = lambda error, _: error and failures.append(error)
    for value in values:
        while True:
            try:
                client.produce(topic, str(value), on_delivery=delivered, **more)
                break
            except BufferError:
                client.poll(0.1)
        client.poll(0)
    assert client.flush(60) == 0 and not failures, failures[:3]


def codecs():
    """Produce and consume with each compression"""
    for codec in CODECS:
        topic = name(codec)
        headers = [("h", b"1"), ("empty", None)]
        values = ["x" * 50 + str(at) for at in range(3000)]
        send(producer(**{"compression.type": codec}), topic, values, key="k", headers=headers)
        client = consumer(name("g"))
        client.subscribe([topic])
        messages = read(client, 3000)
        assert [one.value().decode() for one in messages] == values
        assert [one.offset() for one in messages] == list(range(3000))
        assert messages[7].headers() == headers and messages[7].key() == b"k"
        client.close()


def times():
    """Offsets by time, start and end"""
    topic = name("times")
    create(topic, **{"retention.ms": "-1"})  # The records are from 1970.
    client = producer()
    for at in range(100):
        client.produce(topic, str(at), partition=0, timestamp=1_000_000 + at * 1000)
    assert client.flush(20) == 0
    reader = consumer(name("g"))
    find = lambda time: reader.offsets_for_times([TopicPartition(topic, 0, time)], 10)[0].offset
    assert find(1_050_000) == 50 and find(1_050_001) == 51 and find(0) == 0
    assert reader.get_watermark_offsets(TopicPartition(topic, 0), 10) == (0, 100)
    reader.close()


def groups():
    """Consumer group: shares partitions, and continues at the committed offsets"""
    topic, group = name("shared"), name("g")
    create(topic, 4)
    send(producer(), topic, range(400))
    first, second = consumer(group), consumer(group)
    first.subscribe([topic])
    second.subscribe([topic])
    seen = set()

    def shared():
        for client in (first, second):
            seen.update(one.value() for one in client.consume(500, 0.1) if not one.error())
        is_shared = len(first.assignment()) == 2 and len(second.assignment()) == 2
        return is_shared and len(seen) == 400

    wait_for(shared, 40, "two partitions for each, and all messages")
    second.close()
    wait_for(lambda: (first.poll(0.1), len(first.assignment()) == 4)[1], 40, "all partitions")
    first.close()
    third = consumer(group)
    third.subscribe([topic])
    send(producer(), topic, ["new"] * 40)
    assert {one.value() for one in read(third, 40)} == {b"new"}
    third.close()


def static_members():
    """Static member: keeps its partitions when it restarts"""
    topic, group = name("static"), name("g")
    create(topic, 2)
    make = lambda instance: consumer(group, **{"group.instance.id": instance})
    clients = {instance: make(instance) for instance in ("a", "b")}
    rebalances = []
    for instance, client in clients.items():
        client.subscribe([topic], on_assign=lambda _, parts, who=instance: rebalances.append(who))
    assigned = lambda: [(one.poll(0.1), len(one.assignment()))[1] for one in clients.values()]
    wait_for(lambda: assigned() == [1, 1], 40, "one partition for each")
    before = clients["b"].assignment()[0].partition
    rebalances.clear()
    clients.pop("b").close()
    clients["b"] = make("b")
    clients["b"].subscribe([topic])
    wait_for(lambda: assigned() == [1, 1], 40, "one partition for each again")
    assert clients["b"].assignment()[0].partition == before and rebalances == []
    for client in clients.values():
        client.close()


def leader_port(topic):
    """The port of the manager that leads the first partition, as soon as there is one."""

    def find():
        known = admin().list_topics(topic, 10)
        leader = known.brokers.get(known.topics[topic].partitions[0].leader)
        return leader and leader.port

    return wait_for(find, 30, "a leader")


def idempotent():
    """Idempotent producer: its leader is killed again and again, nothing lost, doubled, reordered"""
    topic = name("once")
    create(topic)
    client = producer(**{"enable.idempotence": True, "retry.backoff.ms": 50})
    failures, count = [], 0
    delivered = lambda error, _: error and failures.append(error)
    for _ in range(KILLS):
        until = time.time() + 1
        while time.time() < until:
            for _ in range(200 if len(client) < 50_000 else 0):
                client.produce(topic, str(count), on_delivery=delivered)
                count += 1
            client.poll(0.01)
        restart(leader_port(topic))
    assert client.flush(60) == 0 and not failures, failures[:3]
    # Without a group: members that join again may read messages again.
    reader = consumer(name("g"))
    reader.assign([TopicPartition(topic, 0, 0)])
    values = [int(one.value()) for one in read(reader, count)]
    assert values == list(range(count))
    assert not reader.consume(10, 1), "a message was written twice"
    reader.close()


def topics():
    """Topics: create, describe, add partitions, change settings, delete"""
    topic, client = name("admin"), admin()
    create(topic, 2, **{"retention.ms": "5000000", "min.insync.replicas": "2"})
    client.create_partitions([NewPartitions(topic, 5)])[topic].result(20)
    partitions = lambda: client.list_topics(topic, 10).topics[topic].partitions
    assert len(partitions()) == 5
    resource = ConfigResource(ConfigResource.Type.TOPIC, topic)
    settings = lambda: list(client.describe_configs([resource]).values())[0].result(20)
    assert settings()["retention.ms"].value == "5000000"
    assert settings()["min.insync.replicas"].value == "2"
    wanted = {"retention.bytes": "9000", "compression.type": "producer"}
    changed = ConfigResource(ConfigResource.Type.TOPIC, topic, wanted)
    list(client.alter_configs([changed]).values())[0].result(20)
    assert settings()["retention.bytes"].value == "9000"
    assert settings()["retention.ms"].value == "604800000"
    try:
        create(topic)
        raise AssertionError("created twice")
    except Exception as error:
        assert error.args[0].code() == KafkaError.TOPIC_ALREADY_EXISTS, error
    client.delete_topics([topic])[topic].result(20)
    assert topic not in client.list_topics(timeout=10).topics


def group_administration():
    """Groups: list, describe, delete"""
    topic, group, client = name("t"), name("g"), admin()
    send(producer(), topic, range(10))
    reader = consumer(group)
    reader.subscribe([topic])
    read(reader, 10)
    reader.commit(asynchronous=False)
    if hasattr(client, "list_consumer_groups"):
        listed = client.list_consumer_groups().result(20).valid
        assert group in [one.group_id for one in listed]
        described = client.describe_consumer_groups([group])[group].result(20)
        assert len(described.members) == 1 and described.state.name == "STABLE"
    else:
        assert client.list_groups(group, 10)[0].state == "Stable"
    reader.close()
    if hasattr(client, "delete_consumer_groups"):
        client.delete_consumer_groups([group])[group].result(20)
        assert group not in [one.id for one in client.list_groups(timeout=10)]


def topic_returns():
    """Running clients continue when their topic is deleted and created again"""
    topic, sender = name("again"), producer()
    create(topic)
    reader = consumer(name("g"), **{"topic.metadata.refresh.interval.ms": 500})
    reader.subscribe([topic])
    send(sender, topic, range(10))
    read(reader, 10)
    client = admin()
    client.delete_topics([topic])[topic].result(20)
    create(topic)

    def delivered():
        result = []
        sender.produce(topic, "new", on_delivery=lambda error, _: result.append(error))
        sender.flush(20)
        return result == [None]

    wait_for(delivered, 40, "the producer continues")
    assert read(reader, 1)[0].value() == b"new"
    reader.close()


if __name__ == "__main__":
    report(
        [
            codecs,
            times,
            groups,
            static_members,
            idempotent,
            topics,
            group_administration,
            topic_returns,
        ]
    )
