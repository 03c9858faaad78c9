"""The Kafka clients in `faults`, and their checks: two producers and a consumer."""

import collections
import contextlib
import random
import time

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

from harness.clients import key_id

PLAIN, TRANSACTIONAL = "plain", "transactional"  # the topics
PARTITIONS = range(3)
ALL_PARTITIONS = [(topic, number) for topic in (PLAIN, TRANSACTIONAL) for number in PARTITIONS]
# How many records of a transaction a consumer may see, by what its producer knows.
VISIBLE = {"committed": [len(PARTITIONS)], "unknown": [0, len(PARTITIONS)], "not committed": [0]}


def records_for(partition):
    return f"records for partition {partition}"


def number_of(message):
    """Each value begins with the number of its record or transaction."""
    return int(message.value()[:8])


class KafkaClients:
    KINDS = ["transactions", *map(records_for, PARTITIONS)]  # of requests, in the history

    def __init__(self, cluster, history, brokers):
        self.cluster, self.history, self.check = cluster, history, history.check
        self.config = {
            "bootstrap.servers": ",".join("%s:%d" % broker.kafka for broker in brokers),
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": key_id(cluster.key),
            "sasl.password": cluster.key,
            "log_level": 0,
            "socket.timeout.ms": 6000,
            "socket.connection.setup.timeout.ms": 3000,
            "reconnect.backoff.max.ms": 500,
            "topic.metadata.refresh.interval.ms": 3000,
        }
        self.acknowledged = {}  # partition and offset by number
        self.transactions = {}  # a key of VISIBLE by number
        self.consumed = {}  # number by topic, partition and offset

    def start(self):
        for topic in (PLAIN, TRANSACTIONAL):
            self.cluster.create_topic(topic, len(PARTITIONS))
        for client in (self.produce, self.transact, self.follow):
            self.history.start(client)

    def produce(self):
        """The idempotent producer. It retries for longer than any fault lasts."""
        producer = Producer(self.config | {
            "enable.idempotence": True, "request.timeout.ms": 3000, "message.timeout.ms": 200_000,
        })
        for number in self.history.every(0.02):
            producer.produce(PLAIN, b"%08d" % number + b"x" * 2000,
                             partition=number % len(PARTITIONS), on_delivery=self.delivered)
            producer.poll(0)
        self.check(producer.flush(60) == 0, "records are not delivered after the last fault")

    def delivered(self, error, message):
        if error:
            self.history.count(f"records failed with {error.name()}")
            return
        self.acknowledged[number_of(message)] = (message.partition(), message.offset())
        self.history.succeeded(records_for(message.partition()))
        self.history.count("records acknowledged")

    def transactional_producer(self, timeout):
        """Fences its predecessor, and ends the transaction that the predecessor has left open."""
        producer = Producer(self.config | {
            "transactional.id": "t", "transaction.timeout.ms": 15_000, "request.timeout.ms": 3000,
        })
        producer.init_transactions(timeout)
        return producer

    def transact(self):
        producer = None
        for number in self.history.every(0.1):
            try:
                if producer is None:
                    producer = self.transactional_producer(timeout=10)
                self.run_transaction(producer, number)
            except (KafkaException, SystemError):  # The library wraps some fatal errors so.
                producer = None
                self.history.count("transactional restarts")

    def run_transaction(self, producer, number):
        """Writes one record to each partition. Aborts one in four transactions."""
        self.transactions[number] = "not committed"
        self.history.count("transactions")
        producer.begin_transaction()
        for partition in PARTITIONS:
            producer.produce(TRANSACTIONAL, b"%08d" % number, partition=partition)
        producer.flush(10)
        if random.random() < 0.25:
            producer.abort_transaction(10)
            return
        self.transactions[number] = "unknown"
        producer.commit_transaction(10)
        self.transactions[number] = "committed"
        self.history.succeeded("transactions")

    def follow(self):
        self.consumed = self.consume(lambda _: self.history.stopping.is_set())
        self.history.counts["records consumed"] = len(self.consumed)
        self.check(self.consumed, "the consumer has read nothing")

    def consume(self, is_done):
        """Reads from the start. `is_done` gets the partitions whose end was reached."""
        consumer = Consumer(self.config | {
            "group.id": "g", "enable.auto.commit": False, "enable.partition.eof": True,
            "isolation.level": "read_committed", "auto.offset.reset": "error",
            "fetch.wait.max.ms": 200,
        })
        records, at_end = {}, set()
        with contextlib.closing(consumer):
            consumer.assign([TopicPartition(*partition, 0) for partition in ALL_PARTITIONS])
            while not is_done(at_end):
                if (message := consumer.poll(0.3)) is None:
                    continue
                partition, error = (message.topic(), message.partition()), message.error()
                if not error:
                    records[*partition, message.offset()] = number_of(message)
                elif error.code() == KafkaError._PARTITION_EOF:
                    at_end.add(partition)
                elif error.name() in ("_AUTO_OFFSET_RESET", "_LOG_TRUNCATION"):
                    self.history.violation(f"the log was cut under the consumer: {error}")
        return records

    # --- Checks after the producers have stopped ----------

    def verify(self):
        stored = self.read_all()
        self.verify_acknowledged(stored)
        for partition in ALL_PARTITIONS:
            numbers = [stored[place] for place in sorted(stored) if place[:2] == partition]
            self.check(numbers == sorted(set(numbers)), f"{partition} is doubled or out of order")
        for place, number in self.consumed.items():
            self.check(stored.get(place) == number, f"the consumed record at {place} is lost")
        visible = collections.Counter(
            number for (topic, _, _), number in stored.items() if topic == TRANSACTIONAL)
        for number, state in self.transactions.items():
            self.check(visible[number] in VISIBLE[state],
                       f"transaction {number} is {state}, and has {visible[number]} records")

    def read_all(self):
        self.transactional_producer(timeout=40)
        time.sleep(2)  # for the markers of the last transaction
        end = time.monotonic() + 60

        def is_done(at_end):
            unread, is_late = set(ALL_PARTITIONS) - at_end, time.monotonic() > end
            self.check(not (unread and is_late), f"cannot read to the end of {unread}")
            return not unread or is_late

        return self.consume(is_done)

    def verify_acknowledged(self, stored):
        numbers = {number for (topic, _, _), number in stored.items() if topic == PLAIN}
        for number, (partition, offset) in self.acknowledged.items():
            # The answer to a repeated batch may lack the offset.
            is_in_place = offset < 0 or stored.get((PLAIN, partition, offset)) == number
            self.check(number in numbers and is_in_place,
                       f"the acknowledged record {number} at {partition}/{offset} is lost")
