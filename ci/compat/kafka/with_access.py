"""Checks of TLS, SASL, permissions and quotas, with the client that KAFKA_CLIENT names.

They leave the cluster with auth `required`.
"""

import json
import os
import subprocess
import time

from common import ADDRESS, DIR, DOWN, NODES, kill, name, pid_file, report, seaworthy, start, wait_for

CA = os.path.join(DIR, "ca.pem")
SHOP = ["operate:topic/shop-", "operate:group/shop-", "operate:transaction/shop-"]


def require_auth():
    saved = os.path.join(DIR, "admin.key")
    needs_all_managers = DOWN in NODES and not os.path.exists(saved)
    if needs_all_managers:
        start(DOWN)
    if not os.path.exists(saved):
        seaworthy("cluster", "auth", "warn")
        with open(saved, "w") as file:
            file.write(create_key("--all")["key"])
    with open(saved) as file:
        os.environ["SEAWORTHY_API_KEY"] = file.read()
    # Refused until all managers have certificates.
    wait_for(lambda: seaworthy("cluster", "auth", "required", check=False), 60)
    if needs_all_managers:
        kill(DOWN)
        os.remove(pid_file(DOWN))
    with open(CA, "w") as file:
        file.write(seaworthy("cluster", "ca"))


def create_key(*flags):
    return json.loads(seaworthy("api-key", "create", name("user"), *flags, "--output", "json"))


def key_with(*grants):
    return create_key(*(f"--grant={grant}" for grant in grants))


class Librdkafka:
    def __init__(self, key, protocol="SASL_SSL", mechanism="SCRAM-SHA-256", seconds=40):
        self.seconds = seconds
        self.config = {"bootstrap.servers": ADDRESS, "security.protocol": protocol}
        self.config |= {"ssl.ca.location": CA, "ssl.endpoint.identification.algorithm": "https"}
        if key:
            self.config |= {"sasl.username": key["id"], "sasl.password": key["key"]}
            self.config["sasl.mechanism"] = mechanism


class Kcat(Librdkafka):
    def run(self, *arguments, text=""):
        command = ["kcat", *(f"-X{key}={value}" for key, value in self.config.items()), *arguments]
        done = subprocess.run(
            command, input=text, capture_output=True, text=True, timeout=self.seconds
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def send(self, topic, values):
        self.run("-P", "-t", topic, "-Xbatch.size=16384", text="\n".join(values))

    def read(self, topic, group, count):
        earliest = "-Xauto.offset.reset=earliest"
        return self.run("-G", group, earliest, "-c", str(count), "-q", topic).split()


class Confluent(Librdkafka):
    producer = None

    def send(self, topic, values):
        from confluent_kafka import Producer

        if self.producer is None:
            self.errors, self.throttles = [], []
            more = {"error_cb": self.errors.append, "throttle_cb": self.throttles.append}
            self.producer = Producer(self.config | more | {"batch.size": 16384})
        results = []
        for value in values:
            self.producer.produce(topic, value, on_delivery=lambda error, _: results.append(error))
        assert self.producer.flush(self.seconds) == 0 and not any(results), (results, self.errors)

    def read(self, topic, group, count):
        from confluent_kafka import Consumer
        from with_confluent import read

        client = Consumer(self.config | {"group.id": group, "auto.offset.reset": "earliest"})
        client.subscribe([topic])
        try:
            return [one.value().decode() for one in read(client, count, self.seconds)]
        finally:
            client.close()


class KafkaPython:
    producer = None

    def __init__(self, key, protocol="SASL_SSL", mechanism="SCRAM-SHA-256", seconds=40):
        self.seconds = seconds
        self.config = {"bootstrap_servers": ADDRESS.split(","), "security_protocol": protocol}
        self.config["ssl_cafile"] = CA
        if key:
            self.config |= {"sasl_plain_username": key["id"], "sasl_plain_password": key["key"]}
            self.config["sasl_mechanism"] = mechanism

    def send(self, topic, values):
        from kafka import KafkaProducer

        if self.producer is None:
            limits = {"max_block_ms", "bootstrap_timeout_ms"} & set(KafkaProducer.DEFAULT_CONFIG)
            limits = dict.fromkeys(limits, self.seconds * 1000)
            self.producer = KafkaProducer(**self.config, **limits)
        try:
            for sent in [self.producer.send(topic, value.encode()) for value in values]:
                sent.get(self.seconds)
        except Exception:
            self.producer.close(0)
            raise

    def read(self, topic, group, count):
        from kafka import KafkaConsumer

        more = {"auto_offset_reset": "earliest", "consumer_timeout_ms": self.seconds * 1000}
        client = KafkaConsumer(topic, **self.config, group_id=group, **more)
        try:
            return [next(client).value.decode() for _ in range(count)]
        finally:
            client.close(autocommit=False)


Client = {"kcat": Kcat, "confluent": Confluent, "python": KafkaPython}[os.environ["KAFKA_CLIENT"]]


def new_topic(prefix="shop"):
    topic = name(prefix)
    seaworthy("topic", "create", topic)
    return topic


def assert_fails(reason, action, *arguments):
    try:
        action(*arguments)
    except Exception as error:
        assert reason in repr(error).lower().replace(" ", ""), repr(error)
    else:
        raise AssertionError(f"not refused: {arguments}")


def logins():
    """PLAIN and SCRAM, with and without TLS; no access without a valid key"""
    key, topic, sent = key_with(*SHOP), new_topic(), []
    assert_fails("", Client(None, "SSL", seconds=3).send, topic, ["no-login"])
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]:
        wrong = Client(key | {"key": "wrong"}, mechanism=mechanism, seconds=3)
        assert_fails("", wrong.send, topic, ["wrong-key"])
        for protocol in ["SASL_SSL", "SASL_PLAINTEXT"]:
            sent.append(f"{protocol}/{mechanism}")
            Client(key, protocol, mechanism).send(topic, sent[-1:])
    admin = seaworthy("api-key", "admin", "--data-dir", os.path.join(DIR, "n0"), "--output", "json")
    Client(json.loads(admin) | {"id": "root"}, mechanism="PLAIN").send(topic, ["admin"])
    assert Client(key).read(topic, name("shop"), 7) == sent + ["admin"]


def permissions():
    """Permissions by prefix of topic and group"""
    key, topic = key_with(*SHOP, "read:topic/news-"), new_topic("news")
    seaworthy("topic", "produce", topic, "hello")
    assert Client(key).read(topic, name("shop"), 1) == ["hello"]
    assert_fails("topicauthorizationfailed", Client(key).send, topic, ["no"])
    assert_fails("groupauthorizationfailed", Client(key).read, topic, name("other"), 1)
    secret = new_topic("bank")
    seaworthy("topic", "produce", secret, "hello")
    # The consumer of kafka-python only logs the refusal, and gets nothing.
    reason = "stopiteration" if Client is KafkaPython else "topicauthorizationfailed"
    assert_fails(reason, Client(key, seconds=15).read, secret, name("shop"), 1)


def revocation():
    """A revoked or rotated key ends a running client"""
    for ending in [["revoke"], ["rotate", "--overlap", "1ms"]]:
        key, topic = key_with(*SHOP), new_topic()
        client = Client(key)
        client.send(topic, ["before"])
        seaworthy("api-key", *ending, key["id"])
        # A manager may accept the key for another second.
        time.sleep(1)
        client.seconds = 3
        assert_fails("", client.send, topic, ["after"])
        assert seaworthy("topic", "consume", topic) == "before\n"


def quotas():
    """Quotas slow down producers and consumers, and nothing is lost"""
    key, topic = key_with(*SHOP), new_topic()
    seaworthy("quota", "set", "--user", key["user"], "--produce", "100000", "--fetch", "50000")
    client, values = Client(key), [f"{at:01000}" for at in range(600)]
    began = time.time()
    client.send(topic, values)
    sent = time.time()
    read = client.read(topic, name("shop"), len(values))
    assert read == values, [int(value) for value in read]
    # The first second and the last request are free.
    assert sent - began > 4.5 and time.time() - sent > 9.5, (sent - began, time.time() - sent)
    assert Client is not Confluent or any(one.throttle_time > 0 for one in client.throttles)


if __name__ == "__main__":
    require_auth()
    # Each call of kcat has its own connections.
    report([logins, permissions, quotas] + ([] if Client is Kcat else [revocation]))
