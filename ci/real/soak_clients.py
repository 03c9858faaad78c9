"""The traffic of `soak`. Its data set is bounded, and each client checks its acknowledged writes."""

import contextlib
import itertools
import os
import random
import ssl
import struct

from harness import clients
from harness.clients import CONNECTION_ERRORS, to_base64

API_PORT, ETCD_PORT, KAFKA_PORT, WEB_PORT = 8001, 2379, 9092, 8080
TIMEOUT_SECONDS = 3
TOPIC, PARTITIONS, KEYS = "soak", 3, 40
# A manager's memtable (32 MiB), its log (64 MiB between snapshots) and the log segments of topics
# (16 MiB) fill up before they are reused. Large values make that happen every few minutes. With
# small ones they would grow for the whole hour, and could not be told from a leak.
VALUE_BYTES = 128 << 10


class Refused(OSError):
    """A response with an error."""


def random_value():
    return os.urandom(VALUE_BYTES // 2).hex().encode()


class Traffic:
    """Each client is a generator that uses one connection, and yields after each success."""

    def __init__(self, cluster, history, floating_ip):
        self.history, self.floating_ip = history, floating_ip
        self.hosts = [machine.address for machine in cluster]
        self.key = cluster.json("api-key create soak --all")["key"]
        self.tls = ssl.create_default_context(cadata=cluster.cli("cluster ca"))
        cluster.cli(f"topic create {TOPIC} --partitions {PARTITIONS} retention.ms=300000")
        self.visits = 0  # the highest acknowledged value of the application's counter
        self.revisions = {}  # of the acknowledged puts that have not been checked yet, by key
        self.records = [{} for _ in range(PARTITIONS)]  # acknowledged and not yet consumed, by offset
        self.partitions = itertools.cycle(range(PARTITIONS))
        # Each client with its pause, and its requests per connection.
        self.clients = [(self.new_connections, 0.7, 1), (self.kept_connections, 1, 100), (self.routes, 1, 20),
                        (self.puts, 0.5, KEYS), (self.leases, 2, 5), (self.topics, 1.5, 10)]
        self.kinds = [client.__name__ for client, _, _ in self.clients]

    def start(self):
        for arguments in self.clients:
            self.history.start(self.repeat, *arguments)

    def repeat(self, client, pause, count):
        kind = client.__name__
        while not self.history.stopping.is_set():
            try:
                with contextlib.ExitStack() as cleanup:
                    for _ in zip(itertools.islice(self.history.every(pause), count), client(cleanup)):
                        self.history.succeeded(kind)
                        self.history.count((kind, True))
            except CONNECTION_ERRORS:
                self.history.count((kind, False))

    def connect(self, cleanup, host, port, tls=None):
        connection = clients.http_connection((host, port), TIMEOUT_SECONDS, tls)
        cleanup.callback(connection.close)
        return connection

    def call(self, connection, method, path, body=None):
        clients.send_request(connection, method, path, body, self.key)
        answer = clients.read_answer(connection)
        if not answer.ok:
            raise Refused(answer)
        return answer.body

    def new_connections(self, cleanup):
        return self.visit(self.connect(cleanup, random.choice(self.hosts), WEB_PORT))

    def kept_connections(self, cleanup):
        return self.visit(self.connect(cleanup, self.floating_ip, WEB_PORT))

    def routes(self, cleanup):
        return self.visit(self.connect(cleanup, self.floating_ip, 80), Host="soak.test")

    def visit(self, connection, **headers):
        while True:
            floor = self.visits
            connection.request("GET", "/", headers=headers)
            answer = clients.read_answer(connection)
            if not answer.ok:
                raise Refused(answer)
            self.history.check(answer.body > floor, f"Redis counts {answer.body} after {floor}")
            with self.history.lock:
                self.visits = max(self.visits, answer.body)
            yield

    def puts(self, cleanup):
        """Checks the previous puts before it overwrites them. It compacts history, as Kubernetes does:
        managers do that only after a day or 512 MiB."""
        api = self.connect(cleanup, random.choice(self.hosts), API_PORT, self.tls)
        stored = self.call(api, "GET", "/v1/kv?prefix=put/&keys_only=true")["kvs"]
        found = {record["key"]: record["mod_revision"] for record in stored}
        for key, revision in self.revisions.items():
            self.history.check(found.get(key, 0) >= revision, f"the put of {key} at revision {revision} is lost")
        acknowledged, self.revisions = self.revisions, {}
        if acknowledged:
            self.call(api, "POST", "/v1/compact", {"revision": min(acknowledged.values())})
        for key in (f"put/{number}" for number in range(KEYS)):
            self.revisions[key] = self.call(api, "PUT", f"/v1/kv/{key}", random_value())["revision"]
            yield

    def leases(self, cleanup):
        """Watches a new key with a lease. The key is deleted, or its lease is revoked or expires."""
        host = random.choice(self.hosts)
        etcd = self.connect(cleanup, host, ETCD_PORT, self.tls)
        while True:
            key, watch = to_base64(f"leased/{random.random()}"), self.connect(cleanup, host, ETCD_PORT, self.tls)
            lease = self.call(etcd, "POST", "/v3/lease/grant", {"TTL": 10})["ID"]
            put = self.call(etcd, "POST", "/v3/kv/put", {"key": key, "value": key, "lease": lease})
            request = {"create_request": {"key": key, "start_revision": put["header"]["revision"]}}
            clients.send_request(watch, "POST", "/v3/watch", request, self.key)
            with watch.getresponse() as response:
                if not any(key.encode() in line for line in response):
                    raise Refused("the watch ended without the event")
            path, body = random.choice([("kv/deleterange", {"key": key}), ("lease/revoke", {"ID": lease}),
                                        ("lease/keepalive", {"ID": lease})])
            self.call(etcd, "POST", f"/v3/{path}", body)
            yield

    def topics(self, cleanup):
        """Consumes a partition's previous records over HTTP, then produces with Kafka's protocol."""
        def broker(host):
            socket = clients.connect((host, KAFKA_PORT), TIMEOUT_SECONDS)
            connection = cleanup.enter_context(self.tls.wrap_socket(socket, server_hostname=host))
            clients.kafka_login(connection, self.key)
            return connection

        partition = next(self.partitions)
        if not (leader := clients.partition_leaders(broker(random.choice(self.hosts)), TOPIC).get(partition)):
            raise Refused("the partition has no leader")
        api, pending = self.connect(cleanup, leader, API_PORT, self.tls), self.records[partition]
        for offset in list(pending):
            path = f"/v1/topics/{TOPIC}/partitions/{partition}/records?offset={offset}&limit=1&wait_ms=1000"
            clients.send_request(api, "GET", path, key=self.key)
            answer = clients.read_answer(api)
            if answer.status >= 500:
                raise Refused(answer)
            values = [record["value"].encode() for record in answer.body.get("records", [])]
            lost = f"the record {offset} of partition {partition} is lost: status {answer.status}"
            self.history.check(values == [pending.pop(offset)], lost)
        value, producer = random_value(), broker(leader)
        request = clients.produce_request(TOPIC, clients.batch_of_one(clients.record(b"", value, b"\0"), 0), partition)
        while True:
            producer.sendall(request)
            answer = clients.read_kafka_answer(producer)
            if code := clients.produce_error(TOPIC, answer):
                raise Refused(code)
            pending[struct.unpack_from(">q", answer, 16 + len(TOPIC))[0]] = value
            yield
