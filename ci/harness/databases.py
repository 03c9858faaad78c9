"""PostgreSQL, MariaDB and SQLite under writers that remember each acknowledged commit.

A transaction inserts a row, and increments a counter in place. So a lost commit, a wrong value and
half a transaction all show. Each database runs its own integrity check, too. Beside them, fio
overwrites files, and verifies them by its own rules.
"""

import collections
import contextlib
import glob
import hashlib
import itertools
import os
import select
import subprocess
import threading
import time

from . import Failure, registry
from .registry import Layer

TOOLS = {"psql": "postgresql", "mariadb": "mariadb-server", "sqlite3": "sqlite3", "fio": "fio"}
COMPOSE = """
name: db
services:
  postgres:
    image: postgres:17
    command: >-
      postgres -c shared_buffers=16MB -c checkpoint_timeout=30s -c min_wal_size=2MB -c max_wal_size=4MB
      -c recovery_init_sync_method=syncfs
    environment: {POSTGRES_PASSWORD: secret, POSTGRES_INITDB_ARGS: --data-checksums --wal-segsize=1}
    ports: ["5432:5432"]
    volumes: ["postgres:/var/lib/postgresql/data"]
  mariadb:
    image: mariadb
    ports: ["3306:3306"]
    volumes: ["mariadb:/var/lib/mysql"]
  sqlite:
    image: sqlite
    ports: ["7001:7001", "7002:7002"]
    volumes: ["sqlite:/data"]
  fio:
    image: fio
    ports: ["7003:7003"]
    volumes: ["fio:/data"]
volumes: {postgres: {}, mariadb: {}, sqlite: {}, fio: {}}
"""
SQLITE = """trap exit TERM
for port in 7001 7002; do nc -ll -p $port -e sh -c "exec sqlite3 -batch -bail /data/$port.db 2>&1" & done; wait"""
FIO = "trap exit TERM; cd /data; nc -ll -p 7003 -e sh & wait"
COUNTERS = 16
# The pause between two commits, except in a burst.
PAUSE_S = 0.5


class Unavailable(Failure):
    """A statement has failed, or its outcome is unknown."""


class DataLoss(Failure):
    """A database has responded, and its contents are wrong."""


def push_images():
    registry.push_postgres()
    registry.push_mariadb()
    registry.push("library/sqlite:latest", Layer().copy("/usr/bin/sqlite3"), Cmd=["sh", "-c", SQLITE])
    registry.push("library/fio:latest", Layer().copy("/usr/bin/fio", "/usr/bin/flock"), Cmd=["sh", "-c", FIO])


def create_all(address):
    """`address` returns that of a running machine."""
    postgres = ("create extension if not exists amcheck; select bt_index_check('commits_pkey', true);"
                "select bt_index_check('commits_value', true); select * from verify_heapam('commits');"
                "select * from verify_heapam('counters');")
    sqlite = "pragma busy_timeout = 20000; pragma synchronous = extra; pragma journal_mode ="
    psql = max(glob.glob("/usr/lib/postgresql/*/bin/psql"))  # Debian's wrapper is slow.
    return [
        Database("PostgreSQL", address, psql + " -qAtX -v ON_ERROR_STOP=1 postgresql://postgres:secret@{}", postgres, ""),
        Database("MariaDB", address, "mariadb --no-defaults -BNn --skip-reconnect -h {} blog",
                 "check table commits, counters extended;", "blog.commits check status OK blog.counters check status OK"),
        Database("SQLite with WAL", address, "busybox nc {} 7001", "pragma integrity_check;", "ok", f"{sqlite} wal;"),
        Database("SQLite with a journal", address, "busybox nc {} 7002", "pragma integrity_check;", "ok", f"{sqlite} delete;"),
        Fio(address),
    ]


def value_of(number):
    return hashlib.sha256(b"%d" % number).hexdigest()


class Database:
    """`client` is a shell for SQL that exits at the first error. `check` must print `intact`."""

    def __init__(self, name, address, client, check, intact, settings=""):
        self.name, self.address, self.client, self.settings = name, address, client, settings
        self.check, self.intact = check, intact
        self.numbers, self.acknowledged = itertools.count(1), []
        # While it is set, the writer commits as fast as it can.
        self.burst = threading.Event()
        self.errors = collections.deque(maxlen=100)
        # Rows that were read must stay, even if their commit had no response.
        self.seen = set()
        # The writer then pauses. With SQLite's rollback journal, it would starve the reader.
        self.is_verifying = False

    def install(self):
        """Can be repeated."""
        counters = ", ".join(f"({number}, 0)" for number in range(COUNTERS))
        with self.connect(120) as query:
            query("create table if not exists commits (id integer primary key, value varchar(64));"
                  "create index if not exists commits_value on commits (value);"
                  "create table if not exists counters (id integer primary key, total integer);"
                  f"delete from counters; insert into counters values {counters};")

    @contextlib.contextmanager
    def writing(self, timeout=5):
        stop = threading.Event()
        thread = threading.Thread(target=self.write, args=[stop, timeout])
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    def write(self, stop, timeout):
        while not stop.wait(0.1):
            try:
                with self.connect(timeout) as query:
                    while not stop.wait(0.001):
                        self.burst.wait(PAUSE_S)
                        if self.is_verifying:
                            continue
                        number = next(self.numbers)
                        query(f"begin; insert into commits values ({number}, '{value_of(number)}');"
                              f"update counters set total = total + 1 where id = {number % COUNTERS}; commit;")
                        self.acknowledged.append(number)
            except Unavailable as error:
                self.record(error)
                self.burst.wait(4 * PAUSE_S)

    def record(self, error):
        self.errors.append(f"{time.strftime('%T', time.gmtime())} {error}")

    def verify(self, seconds):
        """Waits until the database responds. Raises `DataLoss`, or else its last error."""
        end = time.monotonic() + seconds
        while True:
            try:
                self.is_verifying = True
                return self.verify_once(seconds)
            except Unavailable as error:
                self.record(error)
                if time.monotonic() > end:
                    raise
                time.sleep(0.5)
            finally:
                self.is_verifying = False

    def copy_at(self, wrapper, commits):
        """A restored copy that must have the first `commits`. `wrapper` enters its network."""
        copy = Database(f"The copy of {self.name}", lambda: "127.0.0.1", f"{wrapper} {self.client}",
                        self.check, self.intact, self.settings)
        copy.acknowledged = self.acknowledged[:commits]
        return copy

    def verify_once(self, seconds):
        expected = self.seen | set(self.acknowledged)
        with self.connect(seconds / 4) as query:
            words = query("select id, value from commits;")
            balance = query("select (select count(*) from commits) - (select sum(total) from counters);")
            integrity = " ".join(query(self.check))
        rows = dict(zip(map(int, words[::2]), words[1::2]))
        if lost := sorted(expected - rows.keys()):
            raise DataLoss(f"{self.name} has lost {len(lost)} of {len(expected)} commits: {lost[:10]}")
        if wrong := [number for number, value in rows.items() if value != value_of(number)]:
            raise DataLoss(f"{self.name} has wrong values in the rows {wrong[:10]}")
        if balance != ["0"]:
            raise DataLoss(f"{self.name} has partial transactions: the counters are off by {balance}")
        if integrity != self.intact:
            raise DataLoss(f"{self.name} fails its integrity check: {integrity}")
        self.seen = set(rows)

    @contextlib.contextmanager
    def connect(self, timeout):
        """Yields a function that runs statements, and returns the words of their output."""

        def query(statements, timeout=timeout):
            output, end = bytearray(), b"end-of-output\n"
            with contextlib.suppress(BrokenPipeError):
                client.stdin.write(f"{statements} select 'end-of-output';\n".encode())
            while not output.endswith(end):
                is_ready = select.select([client.stdout], [], [], timeout)[0]
                if not is_ready or not (chunk := os.read(client.stdout.fileno(), 1 << 20)):
                    message = f"{self.name}: {output[-500:].decode(errors='replace').strip() or 'no response'}"
                    raise Unavailable(message)
                output += chunk
            return output.removesuffix(end).decode(errors="replace").replace("|", " ").split()

        with subprocess.Popen(self.client.format(self.address()).split(), bufsize=0, stdin=subprocess.PIPE,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                              env=os.environ | {"PGOPTIONS": "-c client_min_messages=warning", "LC_ALL": "C"}) as client:
            try:
                query(self.settings, max(5, timeout / 10))
                yield query
            finally:
                client.kill()


class Fio(Database):
    """A commit is a run of fio, which overwrites one of some files with blocks that name the run."""

    # Each file is written in another way, and is durable when fio exits.
    METHODS = ["--end_fsync=1", "--direct=1 --end_fsync=1", "--sync=dsync --bs=64k", "--ioengine=mmap --end_fsync=1"]

    def __init__(self, address):
        # The client is a shell, which must understand the end of each query.
        super().__init__("fio", address, "busybox nc {} 7003", None, None, 'set -e; exec 2>&1; select() { echo "$1"; };')
        # The last complete run of each file. A file that is being written has none.
        self.runs, self.turn = {}, threading.Lock()

    def install(self):
        with self.connect(120) as query:
            query(f"for file in $(seq 0 {len(self.METHODS) - 1}); do head -c 512k /dev/zero > $file; done; sync * .;")

    def command(self, number, flags):
        file = number % len(self.METHODS)
        return (f"fio --name=run --filename={file} --size=512k --rw=randwrite --verify=pattern "
                f"--verify_pattern=0x{number:08x}%o --verify_state_save=0 --verify_fatal=1 {flags} > /dev/null")

    def write(self, stop, timeout):
        while not stop.wait(0.1):
            try:
                with self.connect(timeout) as query:
                    # The run of a connection that has timed out must end before the next one.
                    query("exec 9> /tmp/lock; flock 9;")
                    while not stop.wait(0.001):
                        self.burst.wait(4 * PAUSE_S)
                        self.run_once(query)
            except Unavailable as error:
                self.record(error)
                self.burst.wait(4 * PAUSE_S)

    def run_once(self, query):
        number = next(self.numbers)
        file = number % len(self.METHODS)
        with self.turn:
            self.runs.pop(file, None)
            query(self.command(number, f"--do_verify=0 {self.METHODS[file]}") + ";")
            self.runs[file] = number
        self.acknowledged.append(number)

    def verify_once(self, seconds):
        with self.turn, self.connect(seconds / 4) as query:
            for file, number in self.runs.items():
                block_size = "--bs=64k" if "--bs" in self.METHODS[file] else ""
                output = " ".join(query(self.command(number, f"--verify_only --direct=1 {block_size}") + " || echo failed;"))
                if "verify" in output:
                    raise DataLoss(f"fio has lost run {number}: {output[:500]}")
                if output:
                    raise Unavailable(f"fio: {output[:500]}")
