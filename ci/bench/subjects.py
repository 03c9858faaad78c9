"""The tables of measurements in docs/reference: their commands, rows and aims."""

from typing import NamedTuple


class Row(NamedTuple):
    """`what` is a glob for the script's name of the measurement; by default it is the label.

    `aim` bounds our figure divided by that of `peer`, by default the subject's. `at_most` is an aim
    for our figure itself. `limit` is shown while the aim is missed. Name one only from a profile, or
    say that it is not from one.
    """

    label: str
    what: str = ""
    aim: str = ""
    limit: str = "not profiled"
    peer: str = ""
    at_most: float | None = None


class Subject(NamedTuple):
    """`command` is a script of this folder. It gets either `flags` or `quick_flags`.

    `page` has the table, and is in docs/reference.
    """

    title: str
    peer: str
    command: str
    rows: list[Row]
    flags: str = ""
    quick_flags: str = "--quick"
    page: str = "performance.md"


PUTS_AND_GETS = "the kernel takes 18 to 30 %, mostly to wake threads and for I/O; no function takes over 5 %"
OLD_PAGES = "reading the LSM tree, with a seek per rewritten key, takes 70 to 90 %; etcd's index is in memory"
ROUTE = "the kernel takes 58 %; the rest is spread over hyper, tokio and the proxy, with no function above 2 %"
PORT = "the kernel takes 82 %, and no function of the proxy 1 %"
FILTER = "our packet filter and NAT take 9 % of the CPU time, and Docker's 3.5 %"
TUNNEL_CONNECT = "59 % of the proxies' CPU time is in the kernel; a request still opens two TCP connections"
FULL_RESTORE = "the three replicas take 43 % of the two CPUs, and relaying through the manager and the worker 22 %"
POINT_BYTES = "PostgreSQL's new WAL has 9.5 MB when compressed, and the chunks with changed index pages 8 MB"
POINT_CPU = "at full load, a point takes 20 to 35 s, and a third of the two CPUs that all machines share"
SHIMS = "about 90 % of a shim is its own copy of the binary's constants, which are relocated for ASLR"
SHARED_CPUS = "the three replicas take a fifth of the two CPUs that they share with PostgreSQL and its clients"
COMMIT_PATH = ("a commit takes about 1 ms: a quarter in ext4, the loop device and FUSE, a third in three syncs of the "
               "same disk, and the rest in messages and wakeups")
READ_PATH = "each read passes through five threads, which together take about 85 µs of CPU time"
COPIES = "each block is copied five times on its way from the image to the page cache"
WRITTEN_TWICE = "the disk is saturated: each replica writes a block to its log and to its image"
BATCHES = "a commit needs two flushes, and each waits for the batches of 256 KiB that are on the link"
HANDOVER = "the task gets 1 s to finish its requests before its stop signal, and PostgreSQL then writes a checkpoint"
MOUNT_PROCESSES = "a mount has two processes, and 80 % of each is its copy of the binary's relocated constants"

DATABASE_LOADS = ["Redis, 1 client", "Redis, 50 clients", "Redis, 100 kB values", "pgbench, 8 clients"]
RECONNECTING = "Redis, a connection per request"
ETCD_QUICK = "--seconds 0.5 --scale 0.05"
VOLUMES_QUICK = "--rounds 1 --seconds 2 --megabytes 100 --gigabytes 0.2"
VOLUMES_PAGE = "volume-evidence.md"


def puts_and_gets(prefix):
    loads = [(op, clients, f"{prefix}{op}, {clients} clients") for op in ("put", "get") for clients in ("64", "1,000")]
    rates = [Row(f"{op.title()}s/s, {clients} clients", f"{what}: calls a second") for op, clients, what in loads]
    return rates + [Row(f"CPU µs per {op}, {clients} clients", f"{what}: * time, µs", "≤ 0.33", PUTS_AND_GETS)
                    for op, clients, what in loads]


SUBJECTS = {
    "docker": Subject("One machine, beside Docker Compose", "Docker", "containers docker", [
        *(Row(load, aim="≥ 0.95", limit=FILTER) for load in [*DATABASE_LOADS, RECONNECTING]),
        Row("Ten containers respond, s", aim="≤ 0.5"),
        Row("The same as a `depends_on` chain, s", "A chain of ten responds, s"),
        Row("`apply --wait` (watches 5 s for crashes) or `up -d` returns, s", "The command returns, s"),
        Row("Memory with 30 containers, MiB", aim="≤ 0.5", limit=SHIMS),
    ]),
    "crowded": Subject("With 30 other stacks, beside none", "No others", "containers crowded", [
        Row(load, aim="≥ 1", limit="none was found; rounds differ by more", peer="no others") for load in DATABASE_LOADS
    ]),
    "tunnels": Subject("Across machines, beside two HAProxy", "HAProxy", "containers tunnels", [
        *(Row(load, aim="≥ 1") for load in DATABASE_LOADS),
        Row("A connection per request, beside the kernel path", RECONNECTING, "≥ 0.3", TUNNEL_CONNECT, "kernel"),
    ]),
    "routes": Subject("Routes and ports, beside HAProxy", "HAProxy", "proxy --only tcp,http,http-new", [
        Row("CPU µs per request", "http: CPU time, µs", "≤ 1", ROUTE),
        Row("CPU µs without keep-alive", "http-new: CPU time, µs", "≤ 1"),
        Row("CPU µs through a published port", "tcp: CPU time, µs", "≤ 1", PORT),
    ]),
    "backups": Subject("Restore points, beside restic", "restic", "backups", [
        Row("First backup, s", aim="≤ 1"),
        Row("Its memory, MiB"),
        Row("Unchanged, kB", at_most=100),
        Row("Unchanged, s", at_most=1),
        Row("Full restore, s", aim="≤ 1", limit=FULL_RESTORE),
        Row("First point at 10 tps, MB"),
        Row("Third point, MB", aim="≤ 0.25", limit=POINT_BYTES),
        Row("pgbench with one point a minute, beside none", "pgbench with one point, tps", "≥ 0.9", POINT_CPU, "no point"),
        Row("Undo of a migration, replicated, s", "Undo, replicated, s", at_most=30),
        Row("The same, local, s", "Undo, local, s", at_most=30),
    ], "", "--megabytes 200 --scale 5 --seconds 10 --rounds 1"),
    "volumes": Subject("Replicated volumes", "Peer", "volumes files pgbench neighbor", [
        Row("pgbench, 1 client, beside a local volume", "pgbench, 1 client", "≥ 0.6", COMMIT_PATH, "local"),
        Row("The same with 16 clients", "pgbench, 16 clients", "≥ 0.8", SHARED_CPUS, "local"),
        Row("Random reads/s at depth 16, beside a local volume", "Random reads/s, depth 16", "≥ 0.4", READ_PATH, "local"),
        Row("The same beside GlusterFS", "Random reads/s, depth 16", peer="GlusterFS"),
        Row("Sequential reads, MiB/s, beside a local volume", "Sequential reads, MiB/s", "≥ 0.4", COPIES, "local"),
        Row("The same reads beside GlusterFS", "Sequential reads, MiB/s", peer="GlusterFS"),
        Row("Sequential writes, MiB/s, beside GlusterFS", "Sequential writes, MiB/s", "≥ 1.2", WRITTEN_TWICE, "GlusterFS"),
        Row("The same beside a local volume", "Sequential writes, MiB/s", peer="local"),
        Row("Synced writes/s, beside GlusterFS", "Synced writes/s", "≥ 2", COMMIT_PATH, "GlusterFS"),
        Row("Small files/s, beside a local volume", "Small files/s", "≥ 0.64", peer="local"),
        Row("Commit on a saturated link, median ms, beside a quiet one", "Median commit, ms", peer="quiet"),
        Row("Longest gap at five commits/s, ms", "Longest gap *", "≤ 3", BATCHES, "quiet"),
    ], "", VOLUMES_QUICK, VOLUMES_PAGE),
    "volumes-1ms": Subject("Replicated volumes, 1 ms apart", "Peer", "volumes --delay files pgbench", [
        Row("pgbench, 1 client, beside a local volume", "pgbench, 1 client", peer="local"),
        Row("The same with 16 clients", "pgbench, 16 clients", peer="local"),
        *(Row(f"{what}, beside GlusterFS", what, peer="GlusterFS") for what in (
            "Random reads/s, depth 16", "Sequential reads, MiB/s", "Sequential writes, MiB/s", "Synced writes/s")),
        Row("Small files/s, beside a local volume", "Small files/s", peer="local"),
    ], "--rounds 1", VOLUMES_QUICK, VOLUMES_PAGE),
    "volume-operations": Subject("Operations on replicated volumes", "", "volumes idle outages", [
        Row("Twenty idle volumes: flushes/s"),
        Row("Twenty idle volumes: MiB per machine", limit=MOUNT_PROCESSES, at_most=43),
        Row("Twenty idle volumes: MiB where they are mounted"),
        Row("Pause: handover of a small database, s", limit=HANDOVER, at_most=1.5),
        Row("Pause: handover, s"),
        Row("Pause: storage process restarts, s"),
        Row("Pause: another replica is lost, s"),
        Row("Pause: power loss of the writer, s"),
        Row("Pause: the same if it leads the managers, s"),
        Row("Rebuild, GB"),
        Row("Rebuild, s"),
        Row("Pause: rebuild, s"),
    ], "", VOLUMES_QUICK, VOLUMES_PAGE),
    "etcd": Subject("Beside etcd", "etcd", "etcd load floor ranges batches failover", [
        Row("Puts/s, 1 client", "put, 1 client: calls a second"),
        *puts_and_gets(""),
        *(Row(f"The same per {op}, beside the floor", f"{op}, 1,000 clients: * time, µs", peer="floor")
          for op in ("put", "get")),
        Row("p99 of puts, 1,000 clients, ms", "put, 1,000 clients: p99, ms"),
        Row("Batched puts/s", "transactions of 100 puts, three nodes: *", "≥ 2",
            "applying takes 60 %: each replica writes three records per put"),
        Row("CPU ms per old page, cold keys", "page * to other keys: *", "≤ 1", OLD_PAGES),
        Row("CPU ms per old page, 50 rewrites", "page * to its range: *", "≤ 2", OLD_PAGES),
        Row("First count of 100,000 keys, ms", "the very first count *"),
        Row("Memory, 200,000 keys of 1 kB, MiB", "* keys of 1 kB: memory *"),
        Row("Disk for them, MiB", "* keys of 1 kB: disk *"),
        Row("Leader killed to next write, ms", "`kill -9` *"),
    ], "--seconds 2 --rounds 3", ETCD_QUICK),
    "etcd-tls": Subject("Beside etcd, with TLS and authentication", "etcd", "etcd tls", puts_and_gets("TLS, "),
                        "--seconds 2 --rounds 3", ETCD_QUICK),
    "kubernetes": Subject("kube-apiserver, beside etcd", "etcd", "etcd kubernetes", [
        Row("Creates/s", "Kubernetes: creates a second", "≥ 1.2", "kube-apiserver and its client take 60 % of the CPU time"),
        Row("List from the store, s", "Kubernetes: list * from the store, s"),
        Row("Ready after a restart, s", "Kubernetes: ready after a restart, s"),
    ], "", ETCD_QUICK),
    "streams": Subject("Beside JetStream", "JetStream",
                       "streams --only seaworthy,jetstream,jetstream_synced,seaworthy_tls,jetstream_tls", [
        Row("Single records/s", "one by one: records/s", "≥ 1"),
        Row("The same if JetStream syncs", "one by one: records/s", peer="JetStream with syncs"),
        Row("Single records/s, TLS and authentication", "TLS, one by one: records/s", "≥ 1"),
        Row("Records/s in batches of 1,000", "in batches: records/s"),
    ], "--rounds 3"),
    "consumers": Subject("500 idle consumers, beside none", "No consumers", "consumers", [
        Row("CPU µs per produce", "CPU time of a produce, µs", "≤ 1.1"),
    ]),
    "services": Subject("Services", "", "services", [
        Row("One task runs, s", "one task runs (median)"),
        Row("60 tasks run, s", "60 tasks run on 3 workers"),
    ]),
    "machines": Subject("Fifty machines", "", "machines", [
        Row(label.format(machines))
        for label in ("Messages/s per machine, of {}", "kB/s per machine, of {}", "Recovery of {}, s")
        for machines in (5, 15, 50)
    ]),
}
