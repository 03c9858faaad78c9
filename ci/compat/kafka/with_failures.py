"""The same failures for each client: a producer and a member of a group run through all of them.

KAFKA_PIPE is `kcat`, or the words of a command, separated by tabs. With `produce TOPIC` it sends
its input lines, and succeeds if all were acknowledged. With `consume TOPIC GROUP` it prints records.
"""

import json
import os
import subprocess
import tempfile
import threading
import time

from common import ADDRESS, KILLS, NODES, kill, name, report, seaworthy, start, stop, wait_for

PIPE = os.environ["KAFKA_PIPE"].split("\t")
# Without it, a producer that retries may write a record twice.
IS_IDEMPOTENT = not os.environ.get("KAFKA_NOT_IDEMPOTENT")
# The consumer must get no record twice.
READS_ONCE = bool(os.environ.get("KAFKA_READS_ONCE"))


def command(*words):
    if PIPE != ["kcat"]:
        return [*PIPE, *words]
    kcat = ["kcat", "-b", ADDRESS, "-E", "-X", "topic.metadata.refresh.interval.ms=1000"]
    if words[0] == "produce":
        return [*kcat, "-P", "-t", words[1], "-X", "enable.idempotence=true"]
    settings = ["auto.offset.reset=earliest", "session.timeout.ms=6000", "heartbeat.interval.ms=500"]
    return [*kcat, *(f"-X{one}" for one in settings), "-u", "-G", words[2], words[1]]


class Clients:
    """A producer that sends 200 numbers a second to a new topic, and a consumer of them."""

    def __enter__(self):
        self.topic, self.sent, self.received, self.is_done = name("failures"), 0, [], False
        seaworthy("topic", "create", self.topic, "--replicas", "3")
        self.group = name("g")
        self.errors = tempfile.TemporaryFile("a+")
        run = lambda words, **pipe: subprocess.Popen(words, stderr=self.errors, text=True, **pipe)
        self.producer = run(command("produce", self.topic), stdin=subprocess.PIPE)
        self.consumer = run(command("consume", self.topic, self.group), stdout=subprocess.PIPE)
        self.sender = threading.Thread(target=self.send, daemon=True)
        self.sender.start()
        threading.Thread(target=self.receive, daemon=True).start()
        return self

    def __exit__(self, error, *_):
        self.is_done = True
        for process in (self.producer, self.consumer):
            process.kill()
            process.wait()
        if error:
            self.errors.seek(0)
            os.write(2, self.errors.read()[-3000:].encode())

    def send(self):
        while not self.is_done and self.producer.poll() is None:
            # Long lines, because kcat reads its input in blocks.
            self.producer.stdin.write("".join(f"{self.sent + at:0200}\n" for at in range(10)))
            self.producer.stdin.flush()
            self.sent += 10
            time.sleep(0.05)

    def receive(self):
        for line in self.consumer.stdout:
            self.received.append(int(line))

    def wait_for_new_record(self):
        sent = self.sent

        def has_arrived():
            assert self.producer.poll() is None, "the producer has ended"
            assert self.consumer.poll() is None, "the consumer has ended"
            return self.received and self.received[-1] >= sent

        wait_for(has_arrived, 60, "a new record is written and read")

    def partition(self):
        return json.loads(seaworthy("topic", "inspect", self.topic, "--output", "json"))["partitions"][0]

    def wait_for_replicas(self):
        """Returns the leader as soon as all replicas are in sync."""
        is_whole = lambda one: one if one.get("leader") and len(one["in_sync"]) == 3 else None
        partition = wait_for(lambda: is_whole(self.partition()), 60, "all replicas are in sync")
        return int(partition["leader"]["name"][1:])

    def wait_for_commit(self):
        """The consumer has then found its coordinator, and is a member there."""
        sent = self.sent

        def has_committed():
            assert self.consumer.poll() is None, "the consumer has ended"
            shown = seaworthy("group", "inspect", self.group, "--output", "json", check=False)
            time.sleep(0.3)
            offsets = json.loads(shown or "{}").get("offsets", [])
            return any((offset.get("offset") or 0) >= sent for offset in offsets)

        wait_for(has_committed, 60, "the consumer commits")

    def check_records(self):
        if READS_ONCE:
            self.wait_for_commit()
        self.is_done = True
        self.sender.join()
        self.producer.stdin.close()
        assert self.producer.wait(60) == 0, "a record was not acknowledged"
        sent = list(range(self.sent))
        stored = [int(line) for line in seaworthy("topic", "consume", self.topic).splitlines()]
        assert (stored if IS_IDEMPOTENT else sorted(set(stored))) == sent, "other records are stored"
        # A member that joins again reads from the last committed offset.
        wait_for(lambda: set(self.received) == set(sent), 60, "the consumer has all records")
        assert not READS_ONCE or self.received == sent, "the consumer got records twice"
        return f"{len(stored)} records"


def kills():
    """SIGKILL of the leader and of a follower in turn: each record is stored and read"""
    with Clients() as clients:
        clients.wait_for_new_record()
        for round in range(KILLS):
            victim = (clients.wait_for_replicas() + round % 2) % len(NODES)
            kill(victim)
            clients.wait_for_new_record()
            start(victim)
        return f"{KILLS} kills, {clients.check_records()}"


def rolling_restart():
    """Rolling restart with SIGTERM: each record is stored and read"""
    with Clients() as clients:
        for node in NODES:
            clients.wait_for_new_record()
            clients.wait_for_replicas()
            stop(node)
            start(node)
        clients.wait_for_new_record()
        return clients.check_records()


def topic_returns():
    """The running producer and consumer continue when their topic is deleted and created again"""
    with Clients() as clients:
        clients.wait_for_new_record()
        seaworthy("topic", "rm", clients.topic)
        # This fails if one of the clients was faster: they create the topics that they ask for.
        seaworthy("topic", "create", clients.topic, check=False)
        clients.wait_for_new_record()


if __name__ == "__main__":
    # kcat exits at every error of its consumer, also if it sees that the topic is gone.
    report([kills, rolling_restart] + ([] if PIPE == ["kcat"] else [topic_returns]))
