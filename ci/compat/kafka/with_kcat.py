"""Checks with kcat."""

import subprocess

from common import ADDRESS, name, report, restart, seaworthy, wait_for

# Some builds of librdkafka have no zstd.
CODECS = ["none", "gzip", "snappy", "lz4"]
if "zstd" in subprocess.run(["kcat", "-V"], capture_output=True, text=True).stdout:
    CODECS.append("zstd")


def kcat(*arguments, text=""):
    command = ["kcat", "-b", ADDRESS, *arguments]
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    return done.stdout


def codecs():
    """Produce and consume with each compression"""
    for codec in CODECS:
        topic = name(codec)
        lines = "".join(f"key{at}:{'x' * 50}{at}\n" for at in range(3000))
        kcat("-P", "-t", topic, "-K:", "-z", codec, text=lines)
        read = kcat("-C", "-t", topic, "-K:", "-o", "beginning", "-e", "-q")
        assert read == lines


def times():
    """Offsets by time, start and end"""
    topic = name("ends")
    kcat("-P", "-t", topic, text="a\nb\nc\n")
    assert kcat("-Q", "-t", f"{topic}:0:-1").strip() == f"{topic} [0] offset 3"
    assert kcat("-Q", "-t", f"{topic}:0:0").strip() == f"{topic} [0] offset 0"
    assert kcat("-C", "-t", topic, "-o", "-1", "-e", "-q") == "c\n"


def groups():
    """Consumer group: shares partitions, and continues at the committed offsets"""
    topic, group = name("shared"), name("g")
    kcat("-P", "-t", topic, text="a\nb\n")
    earliest = ("-X", "auto.offset.reset=earliest")
    assert kcat("-G", group, *earliest, "-e", "-q", topic) == "a\nb\n"
    kcat("-P", "-t", topic, text="c\n")
    assert kcat("-G", group, *earliest, "-e", "-q", topic) == "c\n"


def restarts():
    """Everything is there after kill -9 of all managers"""
    topic = name("kept")
    lines = "".join(f"{at}\n" for at in range(20_000))
    kcat("-P", "-t", topic, text=lines)
    restart()
    assert kcat("-C", "-t", topic, "-o", "beginning", "-e", "-q") == lines
    assert topic in kcat("-L")


def compaction():
    """A compacted topic keeps the last record of each key, also through kill -9"""
    topic, last, offset = name("compacted"), {}, 0
    settings = ["cleanup.policy=compact", "delete.retention.ms=0", "min.cleanable.dirty.ratio=0"]
    seaworthy("topic", "create", topic, *settings)
    keyless = subprocess.run(["kcat", "-b", ADDRESS, "-P", "-t", topic], input=b"a\n", capture_output=True)
    assert b"validate record" in keyless.stderr, keyless.stderr
    for codec in CODECS:
        records = [(f"{codec}{at % 70}" if at % 2 else f"all{at % 10}", "x" * 50) for at in range(500)]
        # The last record of a partition stays, so the tombstone comes before it.
        records += [(f"{codec}1", ""), ("last", codec)]
        lines = "".join(f"{key}:{value}\n" for key, value in records)
        kcat("-P", "-t", topic, "-K:", "-Z", "-z", codec, text=lines)
        for key, value in records:
            last[key], offset = (offset, value), offset + 1
    kept = sorted((at, key, value) for key, (at, value) in last.items() if value)
    expected = "".join(f"{at} {key} {value}\n" for at, key, value in kept)
    options = ("-o", "beginning", "-e", "-q", "-X", "check.crcs=true", "-f", "%o %k %s\n")
    wait_for(lambda: kcat("-C", "-t", topic, *options) == expected, 150, "the topic is compacted")
    restart()

    def is_compacted():
        # Each replica compacts at its own pace, as in Kafka. So the next leader may have more
        # records for a while, but never another last value of a key.
        text = kcat("-C", "-t", topic, *options)
        records = (line.split(" ") for line in text.splitlines())
        newest = {key: (int(at), key, value) for at, key, value in records}
        assert sorted(record for record in newest.values() if record[2]) == kept, text
        return text == expected and len(seaworthy("topic", "consume", topic).splitlines()) == len(kept)

    wait_for(is_compacted, 60, "the next leader has compacted the topic")


if __name__ == "__main__":
    report([codecs, times, groups, restarts, compaction])
