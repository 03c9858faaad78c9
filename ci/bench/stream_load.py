"""Helper of ci/bench/streams: one load generator for Kafka's protocol and for JetStream's.

Requests are encoded once, and answers are counted and checked in bulk, so a record costs the generator almost nothing.
"""

import base64
import hashlib
import hmac
import json
import secrets
import socket
import ssl
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

VALUE = b"x" * 256
# Time between two portions of a paced load on one connection.
STEP_SECONDS = 0.005


class Refused(Exception):
    """A server has refused a record, or has closed the connection."""


class Login(NamedTuple):
    """For a connection with TLS and authentication. `ca` is in PEM format."""

    ca: str
    user: str
    password: str


class Connection:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), 30)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.rest = b""

    def start_tls(self, login):
        self.socket = ssl.create_default_context(cadata=login.ca).wrap_socket(self.socket, server_hostname="127.0.0.1")

    def receive(self):
        data = self.socket.recv(1 << 16)
        if not data:
            raise Refused("the server has closed the connection")
        return self.rest + data


class Kafka(Connection):
    """Writes to a partition of the topic t, with `Produce` version 3 and acks=all."""

    ANSWER_BYTES, ERROR_AT = 45, 23

    def __init__(self, port, partition, batch_len, login=None):
        super().__init__(port)
        if login:
            self.start_tls(login)
            self.authenticate(login)
        bodies = (b"\0\0" + varint(at) + b"\x01" + varint(len(VALUE)) + VALUE + b"\0" for at in range(batch_len))
        now = int(time.time() * 1000)
        checked = struct.pack(">hiqqqhii", 0, batch_len - 1, now, now, -1, -1, -1, batch_len)
        checked += b"".join(varint(len(body)) + body for body in bodies)
        batch = struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked
        head = struct.pack(">hhihhhiihciii", 0, 3, 0, -1, -1, -1, 30_000, 1, 1, b"t", 1, partition, len(batch))
        self.batch, self.batch_len = struct.pack(">i", len(head + batch)) + head + batch, batch_len

    def authenticate(self, login):
        """SCRAM-SHA-256. After version 0 of `SaslHandshake`, its messages have no Kafka header."""
        self.exchange(struct.pack(">hhihh13s", 17, 0, 0, -1, 13, b"SCRAM-SHA-256"))
        first = f"n={login.user},r={secrets.token_hex(16)}"
        challenge = self.exchange(f"n,,{first}".encode()).decode()
        fields = dict(field.split("=", 1) for field in challenge.split(","))
        salted = hashlib.pbkdf2_hmac("sha256", login.password.encode(), base64.b64decode(fields["s"]), int(fields["i"]))
        key, final = hmac.digest(salted, b"Client Key", "sha256"), f"c=biws,r={fields['r']}"
        signature = hmac.digest(hashlib.sha256(key).digest(), f"{first},{challenge},{final}".encode(), "sha256")
        self.exchange(f"{final},p=".encode() + base64.b64encode(bytes(a ^ b for a, b in zip(key, signature))))

    def exchange(self, message):
        self.socket.sendall(struct.pack(">i", len(message)) + message)
        while len(self.rest) < 4 + int.from_bytes(self.rest[:4], "big"):
            self.rest = self.receive()
        response, self.rest = self.rest[4:], b""
        return response

    def acknowledged(self):
        """Waits for answers. Returns the number of their records."""
        data = self.receive()
        count = len(data) // self.ANSWER_BYTES
        self.rest = data[count * self.ANSWER_BYTES:]
        if codes := data[self.ERROR_AT + 1::self.ANSWER_BYTES].strip(b"\0"):
            raise Refused(f"Kafka's error {codes[0]}")
        return count * self.batch_len


class Nats(Connection):
    """Publishes to a stream. A batch is one write with many messages, as in the asynchronous calls of its clients."""

    def __init__(self, port, stream, batch_len, login=None):
        super().__init__(port)
        options = {"verbose": False}
        if login:
            self.lines()  # The server sends INFO before the handshake.
            self.start_tls(login)
            options |= {"user": login.user, "pass": login.password}
        self.inbox = b"r%d" % self.socket.getsockname()[1]
        self.socket.sendall(b"CONNECT %s\r\nSUB %s 1\r\n" % (json.dumps(options).encode(), self.inbox))
        self.batch, self.batch_len = self.message(f"t{stream}", VALUE) * batch_len, batch_len

    def message(self, subject, body):
        return b"PUB %s %s %d\r\n%s\r\n" % (subject.encode(), self.inbox, len(body), body)

    def lines(self):
        # A server accepts unanswered pings for minutes, and no connection lasts that long.
        lines, _, self.rest = self.receive().rpartition(b"\n")
        return lines

    def call(self, subject, body):
        self.socket.sendall(self.message(subject, json.dumps(body).encode()))
        while True:
            for line in self.lines().splitlines():
                if line.startswith(b"{"):
                    return json.loads(line)

    def acknowledged(self):
        lines = self.lines()
        if b'"error"' in lines or b"-ERR" in lines:
            raise Refused(lines[-300:].decode())
        return lines.count(b'"seq"')


def saturate(connections, window, seconds):
    """Keeps `window` records unacknowledged on each connection. Returns how many were written."""
    end = time.monotonic() + seconds

    def run(connection):
        sent = done = 0
        while (is_sending := time.monotonic() < end) or done < sent:
            if is_sending and (batches := (window - sent + done) // connection.batch_len):
                connection.socket.sendall(connection.batch * batches)
                sent += batches * connection.batch_len
            done += connection.acknowledged()
        return done

    with ThreadPoolExecutor(len(connections)) as threads:
        return sum(threads.map(run, connections))


def pace(connections, portion, seconds):
    """Sends `portion` records at each step on each connection, whether or not earlier ones are answered.

    Returns for each portion the seconds from when it was due until its last answer, sorted.
    """
    def send(connection, times):
        data = connection.batch * (portion // connection.batch_len)
        for due in times:
            time.sleep(max(0, due - time.monotonic()))
            connection.socket.sendall(data)

    def receive(connection, times):
        found, done = [], 0
        for due in times:
            while done < portion:
                done += connection.acknowledged()
            done -= portion
            found.append(time.monotonic() - due)
        return found

    began, receivers = time.monotonic() + 0.1, []
    with ThreadPoolExecutor(2 * len(connections)) as threads:
        for at, connection in enumerate(connections):
            steps = range(int(seconds / STEP_SECONDS))
            times = [began + (step + at / len(connections)) * STEP_SECONDS for step in steps]
            threads.submit(send, connection, times)
            receivers.append(threads.submit(receive, connection, times))
        return sorted(took for receiver in receivers for took in receiver.result())


def varint(number):
    """Kafka's encoding of a number from 0 to 8,191."""
    return bytes([number * 2] if number < 64 else [number * 2 & 127 | 128, number >> 6])


def crc32c(data):
    table = list(range(256))
    for _ in range(8):
        table = [crc >> 1 ^ 0x82F63B78 * (crc & 1) for crc in table]
    crc = 0xFFFFFFFF
    for byte in data:
        crc = crc >> 8 ^ table[crc & 255 ^ byte]
    return crc ^ 0xFFFFFFFF
