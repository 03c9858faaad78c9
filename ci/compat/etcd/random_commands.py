"""Random commands on a few keys, so that most of them meet keys, revisions and errors."""

import random

from commands import HEADER, Command

KEYS = ["a", "b", "ba", "c"]
LEASE = (r'"lease":\d+', '"lease":0')


def generate(seed, count):
    """The same commands for the same seed."""
    chance = random.Random(seed)
    revision = 4
    for _ in range(count):
        kind = chance.choice([put, put, delete, get, get, get, txn, txn, txn, compact])
        command = kind(chance, revision)
        command.varies = [*HEADER, LEASE]
        # Only a guess: some commands write nothing.
        revision += kind in (put, delete, txn)
        yield command


def put(chance, _):
    args = ["put", chance.choice(KEYS), str(chance.randrange(4)), "-w", "json"]
    if chance.random() < 0.2:
        args = ["put", "--ignore-value", chance.choice(KEYS), "-w", "json"]
    if chance.random() < 0.3:
        args.append("--prev-kv")
    return Command(args)


def delete(chance, _):
    args = ["del", *span(chance), "-w", "json"]
    return Command(args + ["--prev-kv"] * chance.randrange(2))


def get(chance, revision):
    args = ["get", *span(chance), "-w", "json"]
    if chance.random() < 0.3:
        args += ["--rev", str(chance.randrange(revision + 3))]
    if chance.random() < 0.3:
        args += ["--limit", str(chance.randrange(4))]
    if chance.random() < 0.4:
        # Without an order, etcd applies the limit before it sorts.
        args += ["--order", chance.choice(["ascend", "descend"])]
        args += ["--sort-by", chance.choice(["create", "modify", "key", "value", "version"])]
    if chance.random() < 0.2:
        args.append(chance.choice(["--keys-only", "--count-only"]))
    if chance.random() < 0.2:
        args += ["--consistency", "s"]
    return Command(args)


def txn(chance, revision):
    compares = "".join(compare(chance, revision) for _ in range(chance.randrange(3)))
    branches = ("".join(step(chance) for _ in range(chance.randrange(4))) for _ in range(2))
    return Command(["txn", "-w", "json"], stdin="\n".join([compares, *branches]) + "\n")


def compare(chance, revision):
    target = chance.choice(["mod", "create", "version", "value"])
    relation = chance.choice("<>=") if chance.random() < 0.8 else "!="
    number = chance.randrange(revision) if target in ("mod", "create") else chance.randrange(4)
    return f'{target}("{chance.choice(KEYS)}") {relation} "{number}"\n'


def step(chance):
    kind = chance.choice(["put", "get", "del"])
    if kind == "put":
        return f"put {chance.choice(KEYS)} {chance.randrange(4)}\n"
    keys = span(chance)
    if kind == "del" and "--from-key" in keys:
        # etcd forgets to check whether such a deletion includes a key that is also put.
        keys = keys[1:]
    return f"{kind} {' '.join(keys)}\n"


def compact(chance, revision):
    return Command(["compaction", str(max(1, revision - chance.randrange(40)))])


def span(chance):
    """A key, a prefix, a range, or all keys from one on."""
    key = chance.choice(KEYS)
    return chance.choice([[key], [key], ["--prefix", key], ["--from-key", key], [key, "c"]])
