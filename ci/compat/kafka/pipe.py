"""The producer and the consumer of with_failures.py, with the Python client that is installed."""

import importlib.util
import sys


def confluent(action, topic, group=None):
    from with_confluent import consumer, producer, send

    refresh = {"topic.metadata.refresh.interval.ms": 1000}
    if action == "produce":
        client = producer(**{"enable.idempotence": True}, **refresh)
        return send(client, topic, (line.strip() for line in sys.stdin))
    client = consumer(group, **refresh)
    client.subscribe([topic])
    while True:
        for message in client.consume(1000, 0.1):
            if message.error():
                print(message.error(), file=sys.stderr)
            else:
                print(message.value().decode(), flush=True)


def kafka_python(action, topic, group=None):
    from with_kafka_python import consumer, reliable_producer, send

    if action == "produce":
        return send(reliable_producer(), topic, (line.strip() for line in sys.stdin))
    for message in consumer(group, topic, metadata_max_age_ms=1000):
        print(message.value.decode(), flush=True)


if __name__ == "__main__":
    (confluent if importlib.util.find_spec("confluent_kafka") else kafka_python)(*sys.argv[1:])
