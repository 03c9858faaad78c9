"""The attacks of `attacks`: small requests that could cost a manager much memory or time."""

import collections
import contextlib
import gzip
import itertools
import json
import os
import pathlib
import re
import selectors
import signal
import socket
import ssl
import struct
import threading
import time

from harness import clients, run, until
from harness.clients import CONNECTION_ERRORS, call, raw_get, to_base64, unsigned_varint
from harness.managers import spawn

TIMEOUT_SECONDS = 30
SMALL_BUFFER_BYTES = 4096
LARGE_VALUE = b"x" * 1_000_000


class Attack:
    """The constructor prepares an attack. Then one thread for each target repeats `round`."""

    grants = ()  # of the weakest key with which the attack works; a stranger has none
    is_for_leader = False  # otherwise all managers are targets

    def __init__(self, cluster, cleanup):
        self.key = cluster.create_key(type(self).__name__, *self.grants) if self.grants else None
        self.requests, self.outcomes = 0, collections.Counter()
        self.lock = threading.Lock()
        self.prepare(cluster, cleanup)

    def prepare(self, cluster, cleanup):
        pass

    def round(self, manager, held):
        """Attacks once. `held` is an `ExitStack` for the connections of this round."""
        raise NotImplementedError

    def repeat(self, manager):
        while True:
            with self.tolerating(), contextlib.ExitStack() as held:
                self.round(manager, held)
            time.sleep(0.1)

    @contextlib.contextmanager
    def tolerating(self):
        """Counts the failure of a connection as an outcome."""
        try:
            yield
        except TimeoutError:
            self.outcome("no answer")
        except PermissionError:
            self.outcome("login refused")
        except CONNECTION_ERRORS:
            self.outcome("closed")

    def sent(self, count=1):
        with self.lock:
            self.requests += count

    def outcome(self, what):
        with self.lock:
            self.outcomes[str(what)] += 1

    def request(self, address, method, path, body=None, tls=None):
        connection = clients.http_connection(address, TIMEOUT_SECONDS, tls)
        with contextlib.closing(connection):
            connection.connect()
            self.sent()
            # A manager may refuse a large body before it has all of it.
            with contextlib.suppress(ConnectionError):
                clients.send_request(connection, method, path, body, self.key)
            self.outcome(clients.read_answer(connection).status)

    def connect(self, held, address, receive_bytes=None):
        return held.enter_context(clients.connect(address, TIMEOUT_SECONDS, receive_bytes))

    def send(self, connection, data, requests=1):
        self.sent(requests)
        connection.sendall(data)

    def count_unread(self, connections):
        """Counts how the answer on each connection begins, without waiting for it."""
        for connection in connections:
            with self.tolerating():
                connection.settimeout(0.001)
                if not (start := connection.recv(12, socket.MSG_PEEK)):
                    raise EOFError
                self.outcome(http_status(start) or "answered")


def http_status(data):
    return data[9:12].decode() if data.startswith(b"HTTP/1.1 ") else None


class HttpUnreadAnswers(Attack):
    """Asks for 60 values of 1 MB on each of 300 connections, and reads nothing."""

    grants = ["read:key/large/"]

    def prepare(self, cluster, cleanup):
        for number in range(60):
            cluster.api("PUT", f"/v1/kv/large/{number}", LARGE_VALUE)

    def round(self, manager, held):
        connections = []
        for _ in range(300):
            with self.tolerating():
                connection = self.connect(held, manager.http, SMALL_BUFFER_BYTES)
                self.send(connection, raw_get("/v1/kv?prefix=large/", self.key))
                connections.append(connection)
            time.sleep(0.005)
        time.sleep(8)
        self.count_unread(connections)


class KafkaLargeRequests(Attack):
    """Sends huge requests whose parts are all refused, and does not read the larger answers."""

    grants = ["read:key/nothing"]

    def prepare(self, cluster, cleanup):
        def array(count, element):
            return unsigned_varint(count + 1) + element * count

        empty_topics = b"\0" + struct.pack(">hi", -1, 1000) + array(5_500_000, b"\1\1\0") + b"\0"
        empty_resources = array(520_000, b"\2\1\1\0") + b"\0\0"
        self.messages = [
            clients.kafka_request(clients.ALTER_CONFIGS, 2, empty_resources, is_flexible=True),
            clients.kafka_request(clients.PRODUCE, 9, empty_topics, is_flexible=True),
        ]

    def round(self, manager, held):
        for message in self.messages * 10:
            with self.tolerating():
                connection = self.connect(held, manager.kafka, SMALL_BUFFER_BYTES)
                clients.kafka_login(connection, self.key)
                self.send(connection, message)
                clients.read_exactly(connection, 4)
                self.outcome("answered")


class EtcdUnreadAnswers(Attack):
    """Starts 1,000 reads of 200 kB on each of six gRPC connections, and reads nothing."""

    grants = ["read:key/medium"]

    def prepare(self, cluster, cleanup):
        cluster.api("PUT", "/v1/kv/medium", b"x" * 200_000)
        self.ranges = clients.grpc_ranges("medium", 1000, self.key)

    def round(self, manager, held):
        connections = []
        for _ in range(6):
            with self.tolerating():
                connection = self.connect(held, manager.etcd)
                self.send(connection, self.ranges, requests=1000)
                connections.append(connection)
            time.sleep(1.5)
        self.count_unread(connections)


class OldValuesInWatches(Attack):
    """One small transaction overwrites 120 values of 1 MB. Watches with `prev_kv` load them."""

    grants = ["operate:key/old/"]

    def prepare(self, cluster, cleanup):
        names = [f"old/{number}" for number in range(120)]
        for name in names:
            revision = cluster.api("PUT", f"/v1/kv/{name}", LARGE_VALUE)["revision"]
        overwrite = {"success": [{"request_put": {"key": to_base64(name)}} for name in names]}
        answer = call(cluster.leader().etcd, "POST", "/v3/kv/txn", overwrite, self.key, timeout=60)
        self.outcome(f"transaction {answer.status}")
        self.watch = {"create_request": {"key": to_base64("old/"), "range_end": to_base64("old0"),
                                         "start_revision": int(revision) + 1, "prev_kv": True}}

    def round(self, manager, held):
        connections = []
        for _ in range(8):
            with self.tolerating():
                connection = clients.http_connection(manager.etcd, TIMEOUT_SECONDS)
                held.callback(connection.close)
                clients.send_request(connection, "POST", "/v3/watch", self.watch, self.key)
                self.sent()
                connections.append(connection.sock)
        time.sleep(15)
        self.count_unread(connections)


class RecordHeaders(Attack):
    """Writes small, valid, compressed records with millions of headers, and reads them as JSON."""

    grants = ["operate:topic/app-"]
    TOPIC = "app-headers"

    def prepare(self, cluster, cleanup):
        cluster.create_topic(self.TOPIC, partitions=1)
        count, empty_header = 8_000_000, b"\0\1"
        record = clients.record(b"k", b"v", clients.varint(count) + empty_header * count)
        batch = clients.batch_of_one(gzip.compress(record), clients.GZIP)
        self.produce = clients.produce_request(self.TOPIC, batch)

    def round(self, manager, held):
        with self.tolerating():
            connection = self.connect(held, manager.kafka)
            clients.kafka_login(connection, self.key)
            for _ in range(8):
                self.send(connection, self.produce)
                error = clients.produce_error(self.TOPIC, clients.read_kafka_answer(connection))
                self.outcome(f"Kafka error {error}" if error else "produced")
        path = f"/v1/topics/{self.TOPIC}/partitions/0/records?offset=start"
        self.request(manager.http, "GET", path)


class StrangerLargeBodies(Attack):
    """Without a key or token: registers a worker with 1.3 million labels."""

    is_for_leader = True

    def prepare(self, cluster, cleanup):
        labels = b",".join(b'"%x":""' % number for number in range(1_300_000))
        self.body = b'{"machine":{"labels":{%s}}}' % labels

    def round(self, manager, held):
        self.request(manager.http, "POST", "/v1/workers/register", self.body)


class StrangerManyRequests(Attack):
    """Without a key: asks for the description of the API again and again, on ten connections."""

    def round(self, manager, held):
        request = raw_get("/openapi.json")
        selector = held.enter_context(selectors.DefaultSelector())
        for _ in range(10):
            connection = self.connect(held, manager.http)
            self.send(connection, request)
            selector.register(connection, selectors.EVENT_READ)
        # The first closed connection ends the round, so that the next one has ten again.
        while ready := selector.select(TIMEOUT_SECONDS):
            for selected, _ in ready:
                if not (data := selected.fileobj.recv(1 << 20)):
                    raise EOFError
                if status := http_status(data):
                    self.outcome(status)
                    self.send(selected.fileobj, request)
        raise TimeoutError


class ManyTasks(Attack):
    """Creates services of 10,000 replicas each."""

    grants = ["operate:service/app-"]

    def prepare(self, cluster, cleanup):
        self.numbers = itertools.count()

    def round(self, manager, held):
        service = {"name": f"app-{next(self.numbers)}", "image": "x", "replicas": 10_000}
        self.request(manager.http, "POST", "/v1/services", service)


class WorkerLargeReports(Attack):
    """With the certificate of a worker: reports millions of ports for that worker's own tasks."""

    is_for_leader = True
    WORKER, WORKER_DIR, TASKS = ("127.0.0.9", 8200), "data/worker", 4

    def prepare(self, cluster, cleanup):
        self.steal_identity(cluster, cleanup)
        service = {"name": "victim", "command": ["true"], "replicas": self.TASKS}
        cluster.api("POST", "/v1/services", service)
        self.tasks = itertools.cycle(until("tasks for the worker", lambda: [
            task["id"] for task in cluster.api("GET", "/v1/tasks")["tasks"]
            if task["state"] == "assigned"]))
        self.numbers = itertools.count(1000)

    def steal_identity(self, cluster, cleanup):
        """Lets a real worker register, and freezes it. One that has quit would get no tasks."""
        os.mkdir("data/secrets")
        run("mount", "-t", "tmpfs", "-o", "size=16m,mode=700", "tmpfs", "data/secrets")
        cleanup.callback(run, "umount", "data/secrets")
        token = cluster.api("POST", "/v1/tokens", {})["token"]
        worker = spawn("worker", [
            "worker", "start", "--name=w1", f"--data-dir={self.WORKER_DIR}",
            "--join=http://%s:%d" % cluster.leader().http, "--listen=%s:%d" % self.WORKER,
            "--token", token, "--secrets-dir=data/secrets"])
        cleanup.callback(self.end, worker)
        until("the worker registers", self.is_registered)
        worker.send_signal(signal.SIGSTOP)
        self.sender = {name: self.read_state(name) for name in ("worker", "epoch", "incarnation")}
        self.query = f"?cluster={self.read_state('cluster')}"
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.tls.check_hostname, self.tls.verify_mode = False, ssl.CERT_NONE
        self.tls.load_cert_chain(f"{self.WORKER_DIR}/credentials.pem")

    @staticmethod
    def end(worker):
        worker.send_signal(signal.SIGQUIT)  # It removes its cgroups.
        worker.send_signal(signal.SIGCONT)
        until("the worker ends", lambda: worker.poll() is not None)

    def is_registered(self):
        health = call(self.WORKER, "GET", "/health").body
        has_certificate = os.path.exists(f"{self.WORKER_DIR}/credentials.pem")
        return has_certificate and health.get("status") == "healthy" and self.read_state("epoch")

    def read_state(self, name):
        files = [path for path in pathlib.Path(self.WORKER_DIR).iterdir() if path.is_file()]
        state = b"".join(path.read_bytes() for path in files)
        return json.loads(re.findall(rb'"%s":\s*("?\w+"?)' % name.encode(), state)[-1])

    def round(self, manager, held):
        number = next(self.numbers)
        self.post(manager, "heartbeat", self.sender | {"number": number})
        report = {"number": number, "task": next(self.tasks), "state": "running", "attempts": 1,
                  "message": "", "ports": "PORTS"}
        # `json` would need much longer for the ports than the manager does.
        body = json.dumps(self.sender | {"reports": [report]}).encode()
        body = body.replace(b'"PORTS"', b"[%s1]" % (b"1," * 7_000_000))
        self.post(manager, "report", body)

    def post(self, manager, what, body):
        self.request(manager.http, "POST", f"/v1/workers/{what}{self.query}", body, self.tls)


# In the order of preparation. The worker is last, because it would be marked down meanwhile.
ATTACKS = {
    "etcd-unread-answers": EtcdUnreadAnswers,
    "http-unread-answers": HttpUnreadAnswers,
    "kafka-large-requests": KafkaLargeRequests,
    "many-tasks": ManyTasks,
    "old-values-in-watches": OldValuesInWatches,
    "record-headers": RecordHeaders,
    "stranger-large-bodies": StrangerLargeBodies,
    "stranger-many-requests": StrangerManyRequests,
    "worker-large-reports": WorkerLargeReports,
}
