"""Small clients for HTTP, gRPC and Kafka. They can send what no library would, and read nothing."""

import base64
import contextlib
import http.client
import io
import json
import socket
import struct
import time
from typing import NamedTuple

# What a refused, closed or silent connection raises.
CONNECTION_ERRORS = (OSError, EOFError, http.client.HTTPException)
ANSWER_BYTES_MAX = 64 << 20


class Answer(NamedTuple):
    """The status is 0 if there was no answer. The body is empty if it was not JSON."""

    status: int
    body: dict

    @property
    def ok(self):
        return 200 <= self.status < 300


def http_connection(address, timeout, tls=None):
    if tls:
        return http.client.HTTPSConnection(*address, timeout=timeout, context=tls)
    return http.client.HTTPConnection(*address, timeout=timeout)


def send_request(connection, method, path, body=None, key=None):
    """Sends bytes as they are, and any other body as JSON."""
    headers = {"Content-Type": "application/json"}
    if key:
        headers["Authorization"] = f"Bearer {key}"
    if body is not None and not isinstance(body, bytes):
        body = json.dumps(body)
    connection.request(method, path, body, headers)


def read_answer(connection):
    response = connection.getresponse()
    data = response.read(ANSWER_BYTES_MAX)
    if response.length and len(data) < ANSWER_BYTES_MAX:
        raise http.client.IncompleteRead(data)
    try:
        return Answer(response.status, json.loads(data))
    except ValueError:
        return Answer(response.status, {})


def call(address, method, path, body=None, key=None, timeout=3):
    """Makes one HTTP request on a new connection."""
    with contextlib.closing(http_connection(address, timeout)) as connection:
        try:
            send_request(connection, method, path, body, key)
            return read_answer(connection)
        except CONNECTION_ERRORS as error:
            return Answer(0, {"message": repr(error)})


def connect(address, timeout, receive_bytes=None):
    """Opens a socket. With a small receive buffer, an unread answer stays in the manager."""
    connection = socket.socket()
    connection.settimeout(timeout)
    if receive_bytes:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_bytes)
    try:
        connection.connect(address)
    except OSError:
        connection.close()
        raise
    return connection


def raw_get(path, key=None):
    authorization = f"Authorization: Bearer {key}\r\n" if key else ""
    return f"GET {path} HTTP/1.1\r\nHost: localhost\r\n{authorization}\r\n".encode()


# --- etcd ----------

DATA, HEADERS, SETTINGS, WINDOW_UPDATE = 0, 1, 4, 8
END_STREAM, END_HEADERS = 1, 4


def to_base64(text):
    return base64.b64encode(text.encode()).decode()


def from_base64(text):
    return base64.b64decode(text).decode()


def http2_frame(kind, flags, stream, body):
    return len(body).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + body


def grpc_ranges(name, count, key):
    """All bytes of a connection that reads `name` `count` times at once, with open windows."""
    fields = {":path": "/etcdserverpb.KV/Range", ":authority": "localhost",
              "content-type": "application/grpc", "token": key}
    headers = b"\x83\x86"  # POST and http, from the static table of HPACK
    for field, value in fields.items():
        headers += b"\0" + short_string(field) + short_string(value)
    message = b"\x0a" + short_string(name)
    body = struct.pack(">BI", 0, len(message)) + message
    initial_window_size = struct.pack(">HI", 4, 2**31 - 1)
    parts = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", http2_frame(SETTINGS, 0, 0, initial_window_size),
             http2_frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 2**31 - 70_000))]
    for stream in range(1, 2 * count, 2):
        parts.append(http2_frame(HEADERS, END_HEADERS, stream, headers))
        parts.append(http2_frame(DATA, END_STREAM, stream, body))
    return b"".join(parts)


def short_string(text):
    """HPACK and protobuf encode a string of fewer than 127 bytes alike."""
    assert len(text) < 127
    return bytes([len(text)]) + text.encode()


# --- Kafka ----------

PRODUCE, METADATA, SASL_HANDSHAKE, ALTER_CONFIGS, SASL_AUTHENTICATE = 0, 3, 17, 33, 36
GZIP = 1


def key_id(key):
    """The id of an API key, which is its user name for SASL."""
    return key.split("-")[1]


def unsigned_varint(number):
    if number < 128:
        return bytes([number])
    return bytes([number & 127 | 128]) + unsigned_varint(number >> 7)


def varint(number):
    return unsigned_varint(number << 1 ^ number >> 63)


def kafka_string(text):
    return struct.pack(">h", len(text)) + text.encode()


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def record(key, value, headers):
    """The first record of a batch. `headers` are encoded, and begin with their number."""
    body = b"\0\0\0" + varint(len(key)) + key + varint(len(value)) + value + headers
    return varint(len(body)) + body


def batch_of_one(encoded_record, compression):
    now_ms, no_producer = int(time.time() * 1000), (-1, -1, -1)
    tail = struct.pack(">hiqqqhii", compression, 0, now_ms, now_ms, *no_producer, 1)
    tail += encoded_record
    return struct.pack(">qiibI", 0, len(tail) + 9, 0, 2, crc32c(tail)) + tail


def kafka_request(api, version, body, is_flexible=False):
    header = struct.pack(">hhi", api, version, 1) + kafka_string("c") + b"\0" * is_flexible
    return struct.pack(">i", len(header) + len(body)) + header + body


def produce_request(topic, batch, partition=0):
    """Writes with `acks=all`."""
    body = struct.pack(">hhii", -1, -1, 9000, 1) + kafka_string(topic)
    return kafka_request(PRODUCE, 3, body + struct.pack(">iii", 1, partition, len(batch)) + batch)


def produce_error(topic, answer):
    """The error code in the answer to `produce_request`."""
    return struct.unpack_from(">h", answer, 14 + len(topic))[0]


def partition_leaders(connection, topic):
    """The host of the leader of each partition, or None."""
    connection.sendall(kafka_request(METADATA, 1, struct.pack(">i", 1) + kafka_string(topic)))
    answer, hosts, leaders = io.BytesIO(read_kafka_answer(connection)), {}, {}

    def number(size=4):
        return int.from_bytes(answer.read(size), "big", signed=True)

    def text():
        return answer.read(max(0, number(2))).decode()

    for _ in range(number()):
        broker, host, _port, _rack = number(), text(), number(), text()
        hosts[broker] = host
    _controller, _topics, _error, _name, _internal = number(), number(), number(2), text(), number(1)
    for _ in range(number()):
        _error, partition, leader = number(2), number(), number()
        _replicas, _in_sync = answer.read(4 * number()), answer.read(4 * number())
        leaders[partition] = hosts.get(leader)
    return leaders


def kafka_login(connection, key):
    connection.sendall(kafka_request(SASL_HANDSHAKE, 1, kafka_string("PLAIN")))
    read_kafka_answer(connection)
    login = f"\0{key_id(key)}\0{key}".encode()
    connection.sendall(kafka_request(SASL_AUTHENTICATE, 0, struct.pack(">i", len(login)) + login))
    if read_kafka_answer(connection)[:2] != b"\0\0":
        raise PermissionError("the login was refused")


def read_kafka_answer(connection):
    """Returns what follows the correlation id."""
    return read_exactly(connection, int.from_bytes(read_exactly(connection, 4), "big"))[4:]


def read_exactly(connection, count):
    data = bytearray()
    while len(data) < count:
        if not (more := connection.recv(count - len(data))):
            raise EOFError
        data += more
    return bytes(data)
