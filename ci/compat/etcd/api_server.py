"""A Kubernetes API server with mutual TLS to its store, and a client that costs little CPU time."""

import base64
import concurrent.futures
import http.client
import json
import random
import secrets
import ssl
import threading
import time
import urllib.parse
import uuid
import zlib

from servers import PORT, b64, post, wait_for

CLIENT = "kube-apiserver-etcd-client"
OBJECT_BYTES = 20_000
TXN_OBJECTS = 50
CREATORS = 16
PAGE_OBJECTS = 500  # as kubectl
PROTOBUF, MAGIC = "application/vnd.kubernetes.protobuf", b"k8s\0"


class Refused(OSError):
    """The status of an answer is an error."""


class ApiServer:
    """Secrets have no cache here, so that each watch of them reaches the store."""

    def __init__(self, servers):
        self.servers, self.token, self.local = servers, secrets.token_hex(), threading.local()
        self.ready, self.starts = threading.Event(), 0
        self.trust = ssl.create_default_context(cafile=servers.files("server")[0])

    def start(self, endpoints):
        """Returns the seconds until it is ready, and its cache has the config maps."""
        flags = self.servers.flags(CLIENT, "--etcd-cafile --etcd-certfile --etcd-keyfile")
        flags += self.servers.flags("server", "--client-ca-file --tls-cert-file --tls-private-key-file")
        self.servers.kubernetes(endpoints, self.token, *flags, "--watch-cache-sizes=secrets#0", "--etcd-compaction-interval=5m")
        began = time.monotonic()
        self.starts += 1
        for path in ("/readyz", "/api/v1/namespaces/default", "/api/v1/namespaces/none/configmaps?resourceVersion=0"):
            wait_for(path, lambda: self.call("GET", path), 400)
        self.ready.set()
        return time.monotonic() - began

    def kill(self):
        self.ready.clear()
        self.servers.kill("kubernetes")

    def connect(self):
        return http.client.HTTPSConnection("127.0.0.1", PORT, timeout=120, context=self.trust)

    def send(self, connection, method, path, body=None, media="application/json"):
        connection.request(method, path, body, {"authorization": f"Bearer {self.token}", "content-type": media, "accept": media})
        response = connection.getresponse()
        if response.status >= 300:
            raise Refused(f"{method} {path}: {response.status} {response.read()[:500]}")
        return response

    def call(self, *request):
        """Returns the body of the answer. Each thread keeps a connection."""
        connection = vars(self.local).pop("connection", None) or self.connect()
        try:
            body = self.send(connection, *request).read()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise OSError(error) from error
        self.local.connection = connection
        return body

    def json(self, method, path, body=None):
        return json.loads(self.call(method, path, body and json.dumps(body).encode()))

    def fill(self, namespace, count):
        """Creates a namespace with config maps. Returns the creates a second."""

        def create(number):
            self.call("POST", f"/api/v1/namespaces/{namespace}/configmaps", config_map(namespace, number), PROTOBUF)

        self.json("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
        began = time.monotonic()
        with concurrent.futures.ThreadPoolExecutor(CREATORS) as pool:
            list(pool.map(create, range(count)))
        return count / (time.monotonic() - began)

    def checksums(self, namespace, **query):
        """Lists the config maps in pages. Each checksum also covers the uid and the resource version."""
        found = []
        while query.get("continue") != b"":
            path = f"/api/v1/namespaces/{namespace}/configmaps?limit={PAGE_OBJECTS}&{urllib.parse.urlencode(query)}"
            page = fields(fields(memoryview(self.call("GET", path, None, PROTOBUF))[len(MAGIC) :])[2][0])
            found += map(zlib.crc32, page.get(2, []))
            query = {"continue": bytes(fields(page[1][0])[3][0])}
        return found


def config_map(namespace, number):
    """A config map of random bytes, as the API server receives and stores it."""
    metadata = field(1, b"m%d" % number) + field(3, namespace.encode()) + field(5, str(uuid.uuid4()).encode())
    item = field(1, metadata) + field(3, field(1, b"data") + field(2, random.randbytes(OBJECT_BYTES)))
    return MAGIC + field(1, field(1, b"v1") + field(2, b"ConfigMap")) + field(2, item)


def fill_store(endpoint, namespace, count):
    """Writes config maps without an API server, which would take several times as long."""

    def put(number):
        value = base64.b64encode(config_map(namespace, number)).decode()
        return {"request_put": {"key": b64(f"/registry/configmaps/{namespace}/m{number}"), "value": value}}

    def write(first):
        answer = post(endpoint, "kv/txn", success=list(map(put, range(first, min(first + TXN_OBJECTS, count)))))
        assert answer.get("succeeded"), answer

    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        list(pool.map(write, range(0, count, TXN_OBJECTS)))


def field(number, content):
    """Encodes a field of protobuf that has a length."""
    head, length = [number << 3 | 2], len(content)
    while length > 127:
        head.append(length & 127 | 128)
        length >>= 7
    return bytes([*head, length]) + content


def fields(message):
    """The contents of the fields that have a length, by their numbers. All others must be varints."""
    found, at = {}, 0

    def varint():
        nonlocal at
        byte, at = message[at], at + 1
        return byte if byte < 128 else byte & 127 | varint() << 7

    while at < len(message):
        tag, length = varint(), varint()
        if tag & 7 == 2:
            found.setdefault(tag >> 3, []).append(message[at : at + length])
            at += length
    return found
