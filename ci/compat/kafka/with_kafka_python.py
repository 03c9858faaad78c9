"""Checks with kafka-python."""

import threading
import time

import kafka
from common import ADDRESS, KILLS, PORT, name, report, restart, wait_for
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import ConfigResource, ConfigResourceType, NewPartitions, NewTopic

IS_NEW = int(kafka.__version__.split(".")[0]) >= 3
CODECS = [None, "gzip", "snappy", "lz4", "zstd"]


def admin():
    return KafkaAdminClient(bootstrap_servers=ADDRESS.split(","))


def create(topic, partitions=1, **config):
    client = admin()
    client.create_topics([NewTopic(topic, partitions, 3, topic_configs=config)])
    client.close()


def producer(**more):
    return KafkaProducer(bootstrap_servers=ADDRESS.split(","), linger_ms=5, **more)


def reliable_producer():
    in_order = {"retries": 1000, "max_in_flight_requests_per_connection": 1}
    more = {"enable_idempotence": True} if IS_NEW else in_order
    return producer(acks="all", retry_backoff_ms=50, **more)


def consumer(group, *topics, **more):
    config = {
        "bootstrap_servers": ADDRESS.split(","),
        "group_id": group,
        "auto_offset_reset": "earliest",
        "session_timeout_ms": 6000,
        "heartbeat_interval_ms": 500,
        **more,
    }
    return KafkaConsumer(*topics, **config)


def read(client, count, seconds=40):
    messages = []
    until = time.time() + seconds
    while len(messages) < count:
        assert time.time() < until, f"{len(messages)} of {count} messages"
        for batch in client.poll(200).values():
            messages.extend(batch)
    return messages


def send(client, topic, values, **more):
    futures = [client.send(topic, str(value).encode(), **more) for value in values]
    client.flush(60)
    return [future.get(20) for future in futures]


def codecs():
    """Produce and consume with each compression"""
    for codec in CODECS:
        topic = name(codec or "none")
        headers = [("h", b"1")]
        values = ["x" * 50 + str(at) for at in range(2000)]
        client = producer(compression_type=codec)
        sent = send(client, topic, values, key=b"k", headers=headers)
        client.close()
        assert [one.offset for one in sent] == list(range(2000))
        reader = consumer(name("g"), topic)
        messages = read(reader, 2000)
        assert [one.value.decode() for one in messages] == values
        assert list(messages[7].headers) == headers and messages[7].key == b"k"
        reader.close()


def times():
    """Offsets by time, start and end"""
    topic, client = name("times"), producer()
    create(topic, **{"retention.ms": "-1"})  # The records are from 1970.
    for at in range(100):
        client.send(topic, b"x", partition=0, timestamp_ms=1_000_000 + at * 1000)
    client.flush(20)
    reader, place = consumer(None), TopicPartition(topic, 0)
    find = lambda time: reader.offsets_for_times({place: time})[place].offset
    assert find(1_050_000) == 50 and find(1_050_001) == 51 and find(0) == 0
    assert reader.beginning_offsets([place])[place] == 0
    assert reader.end_offsets([place])[place] == 100
    reader.close()
    client.close()


def groups():
    """Consumer group: shares partitions, and continues at the committed offsets"""
    topic, group = name("shared"), name("g")
    create(topic, 4)
    client = producer()
    send(client, topic, range(400))
    counts, stop = {}, {}

    def consume(who):
        reader = consumer(group, topic)
        while not stop.get(who):
            reader.poll(100)
            counts[who] = len(reader.assignment())
        reader.close()

    threads = {who: threading.Thread(target=consume, args=(who,)) for who in ("a", "b")}
    for thread in threads.values():
        thread.start()
    try:
        wait_for(lambda: counts == {"a": 2, "b": 2}, 40, "two partitions for each")
        stop["b"] = True
        threads["b"].join()
        wait_for(lambda: counts["a"] == 4, 40, "all partitions")
        time.sleep(1)
    finally:
        stop.update(a=True, b=True)
        threads["a"].join()
    reader = consumer(group, topic)
    send(client, topic, ["new"] * 40)
    assert {one.value for one in read(reader, 40)} == {b"new"}
    reader.close()
    client.close()


def idempotent():
    """Idempotent producer: managers are killed in turn, nothing lost, doubled or reordered"""
    topic = name("once")
    create(topic)
    client = reliable_producer()
    futures = []
    for round in range(KILLS):
        until = time.time() + 1
        while time.time() < until:
            futures += [client.send(topic, str(len(futures) + at).encode()) for at in range(50)]
            time.sleep(0.01)
        restart(PORT + round % 3)
    client.flush(60)
    for future in futures:
        future.get(20)
    reader = consumer(name("g"), topic)
    end = reader.end_offsets([TopicPartition(topic, 0)])[TopicPartition(topic, 0)]
    values = [int(one.value) for one in read(reader, end)]
    if IS_NEW:
        assert values == list(range(len(futures)))
    else:
        # This version is not idempotent: messages may come twice, but none is lost.
        assert sorted(set(values)) == list(range(len(futures)))
    reader.close()
    client.close()


def topics():
    """Topics: create, describe, add partitions, change settings, delete"""
    topic, client = name("admin"), admin()
    create(topic, 2, **{"retention.ms": "5000000"})
    client.create_partitions({topic: NewPartitions(5)})
    assert len(client.describe_topics([topic])[0]["partitions"]) == 5
    resource = ConfigResource(ConfigResourceType.TOPIC, topic)
    assert "5000000" in str(client.describe_configs([resource]))
    changed = ConfigResource(ConfigResourceType.TOPIC, topic, configs={"retention.bytes": "9000"})
    client.alter_configs([changed])
    assert "9000" in str(client.describe_configs([resource]))
    client.delete_topics([topic])
    assert topic not in client.list_topics()
    client.close()


def group_administration():
    """Groups: list, describe, delete"""
    topic, group, client = name("t"), name("g"), admin()
    sender = producer()
    send(sender, topic, range(10))
    reader = consumer(group, topic)
    read(reader, 10)
    reader.commit()
    list_groups = getattr(client, "list_groups", None) or client.list_consumer_groups
    assert group in str(list_groups())
    describe = getattr(client, "describe_groups", None) or client.describe_consumer_groups
    assert "Stable" in str(describe([group]))
    reader.close()
    delete = getattr(client, "delete_groups", None) or client.delete_consumer_groups
    delete([group])
    assert group not in str(list_groups())
    sender.close()
    client.close()


def topic_returns():
    """Running clients continue when their topic is deleted and created again"""
    topic, sender, client = name("again"), producer(), admin()
    create(topic)
    reader = consumer(name("g"), topic, metadata_max_age_ms=500)
    send(sender, topic, range(10))
    read(reader, 10)
    client.delete_topics([topic])
    try:
        create(topic)
    except kafka.errors.TopicAlreadyExistsError:
        # One of the running clients was faster: it creates the topics that it asks for.
        pass

    def delivered():
        try:
            return send(sender, topic, ["new"])
        except kafka.errors.KafkaError:
            return None

    wait_for(delivered, 40, "the producer continues")
    assert read(reader, 1)[0].value == b"new"
    reader.close()
    sender.close()
    client.close()


def transactions():
    """Transactions: only committed records are read"""
    topic = name("isolated")
    create(topic)
    client = producer(transactional_id=name("t"))
    client.init_transactions()
    for value, end in [(b"no", client.abort_transaction), (b"yes", client.commit_transaction)]:
        client.begin_transaction()
        client.send(topic, value).get(30)
        end()
    reader = consumer(None, topic, isolation_level="read_committed")
    assert [message.value for message in read(reader, 1)] == [b"yes"]


if __name__ == "__main__":
    report(
        [codecs, times, groups, idempotent, topics, group_administration, topic_returns]
        + ([transactions] if IS_NEW else [])
    )
