"""Default backups of databases under write load restore correctly.

RESTORES is the number of backups and restores of each database, in each kind of volume. Each
transaction adds one amount to an account and to a history, so the two sums are equal at any point
in time.
"""

import glob
import json
import os
import random
import shlex
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest

from harness import Failure, expect, registry, restic, until
from harness.machines import power_off

RESTORES = int(os.environ.get("RESTORES", 20))
BACKUP = "backup create --storage backups --keep-last 2 --keep-daily 0s"
SCHEMA = """create table accounts(id integer primary key, balance integer, filler text);
create index by_balance on accounts(balance); create table history(amount integer);"""
TRANSACTION = """begin; update accounts set balance = balance + $n where id = $((RANDOM % 20000 + 1));
insert into history values ($n); commit;"""
SUMS = "select (select sum(balance) from accounts) - sum(amount) from history;"


@dataclass
class Database:
    files: list
    server: str
    client: str
    fill: str
    integrity: str
    intact: str
    # Runs after about every tenth transaction.
    checkpoint: str = ""

    def service(self, volumes, **keys):
        return {"image": "database", "command": ["sh", "-c", self.server], "user": "70:70", "stop_grace_period": "1s",
                "volumes": [f"{volumes}-data:/data", f"{volumes}-log:/log"], **keys}

    def sql(self, cluster, service, text, seconds=0):
        script = f"echo {shlex.quote(text)} | {self.client}"
        return cluster.cli(f"service exec {service} -- sh -c {shlex.quote(script)}", seconds=seconds)

    def commits(self, cluster, service):
        return int(self.sql(cluster, service, "select count(*) from history;", seconds=180))

    def push_image(self):
        layer = registry.Layer().copy(*self.files).dirs("data", "log", uid=70, gid=70, mode=0o700)
        registry.push("library/database:latest", layer, Env=[f"PATH={POSTGRES}/bin:/usr/sbin:/usr/bin:/bin"])

    def start(self, cluster, volume={}):
        """The load comes from a second service, which shares the volumes for the socket or the file."""
        self.push_image()
        load = f"""until [ -e /log/go ]; do sleep 1; done
        while sleep 0.5; do
          while sleep 0.02; do n=$((RANDOM % 99 + 1)); echo "{TRANSACTION}" || exit
            [ $n -gt 10 ] || echo "{self.checkpoint}"
          done | {self.client} > /dev/null
        done"""
        services = {"db": self.service("db", **{"x-backup": True}),
                    "load": self.service("db", command=["sh", "-c", load.replace("$", "$$")])}
        cluster.apply(json.dumps({"name": "bank", "services": services,
                                  "volumes": {"db-data": volume, "db-log": volume}}))
        self.sql(cluster, "bank-db", "select 1;", seconds=180)
        self.sql(cluster, "bank-db", SCHEMA + self.fill)
        cluster.cli("service exec bank-db -- touch /log/go")
        cluster.cli("backup key > key.txt")

    def await_commits(self, cluster):
        """Returns a number of transactions that have been committed, once the load is running."""
        before = self.commits(cluster, "bank-db")
        until("the load commits", lambda: self.commits(cluster, "bank-db") > before + 10, ignore=[Failure])
        return before + 10

    def back_up(self, cluster):
        """Returns a number of transactions that were committed before the backup."""
        commits = self.await_commits(cluster)
        print(cluster.cli(BACKUP))
        return commits

    def check(self, cluster, service, commits):
        assert self.commits(cluster, service) >= commits
        assert self.sql(cluster, service, self.integrity).split() == self.intact.split()
        assert self.sql(cluster, service, SUMS) == "0"

    def check_copy(self, cluster, number, commits, restore):
        """Checks new volumes, which get their files from `restore(source, target)`."""
        copy, stack = f"copy{number}", f"check{number}"
        volumes = {f"{copy}-{part}": {"external": True} for part in ("data", "log")}
        for volume in volumes:
            cluster.cli(f"volume create {volume} --node m2")
            restore(volume.replace(copy, "bank-db"), volume)

        cluster.apply(json.dumps({"name": stack, "services": {"db": self.service(copy)}, "volumes": volumes}))
        self.check(cluster, f"{stack}-db", commits)
        cluster.cli(f"stack rm {stack}")
        for volume in volumes:
            cluster.cli(f"volume rm {volume}", seconds=30)


POSTGRES = max(glob.glob("/usr/lib/postgresql/*"), default="/usr/lib/postgresql/VERSION")
INNODB = "--no-defaults --datadir=/data --innodb-log-group-home-dir=/log --innodb-log-file-size=8M"
DATABASES = {
    "postgresql": Database(
        files=[*(f"{POSTGRES}/bin/{name}" for name in ["postgres", "initdb", "psql"]),
               *(f"{POSTGRES}/lib/{name}.so" for name in ["plpgsql", "dict_snowball", "amcheck"]),
               POSTGRES.replace("lib", "share") + "/**", "/usr/share/zoneinfo/UTC"],
        server="[ -e /data/base ] || initdb --no-sync --data-checksums --wal-segsize 1 -X /log/wal /data;"
               " rm -f /data/postmaster.pid /log/.s.PGSQL.5432.lock; exec postgres -D /data -k /log",
        client="psql -h /log -qAt -v ON_ERROR_STOP=1",
        fill="insert into accounts select n, 0, repeat('x', 500) from generate_series(1, 20000) n;"
             " create extension amcheck;",
        checkpoint="checkpoint;",
        integrity="select bt_index_check('by_balance', true); select bt_index_check('accounts_pkey', true);"
                  " select count(*) from verify_heapam('accounts'); select count(*) from verify_heapam('history');",
        intact="0 0"),
    "mariadb": Database(
        files=["/usr/sbin/mariadbd", "/usr/bin/mariadb", "/usr/share/m*/english/errmsg.sys"],
        server=f"mkdir -p /data/bank; exec mariadbd {INNODB} --socket=/log/socket --skip-grant-tables"
               " --innodb-buffer-pool-size=8M --innodb-max-dirty-pages-pct=1",
        client="mariadb --socket=/log/socket -N bank",
        fill="insert into accounts select seq, 0, repeat('x', 500) from seq_1_to_20000;",
        integrity="check table accounts, history extended;",
        intact="bank.accounts check status OK bank.history check status OK"),
    **{f"sqlite-{mode}": Database(
        files=["/usr/bin/sqlite3"],
        server="exec sleep 99999",
        client="sqlite3 -bail -cmd '.timeout 60000' /data/db",
        fill="insert into accounts select value, 0, hex(randomblob(250)) from generate_series(1, 20000);"
             f" pragma journal_mode = {mode};",
        # SQLite's locks are not fair. Without a pause, a load that lags would starve other clients.
        checkpoint="pragma wal_checkpoint;\n.system sleep 0.3",
        integrity="pragma integrity_check;",
        intact="ok") for mode in ["delete", "wal"]},
}


def import_files(cluster, directory, volume):
    expect("", f"tar -cC {directory} . | env {cluster['m1'].command} volume import {volume} --replace")


def cut_power_during(cluster, command):
    """The machine of the database loses power. Replicated volumes fail over meanwhile."""
    machine = cluster[cluster.json("volume inspect bank-db-data")["node"]]
    other = next(other for other in cluster if other is not machine)
    with ThreadPoolExecutor() as pool:
        pool.submit(other.try_cli, command)
        time.sleep(random.uniform(0, 3))
        power_off(machine)
        time.sleep(12)
        machine.boot()


@pytest.mark.parametrize("kind", ["local", "replicated"])
@pytest.mark.parametrize("name", DATABASES)
def test_every_backup_under_load_restores_across_power_cuts_and_prunes(cluster, name, kind):
    database = DATABASES[name]
    database.start(cluster, {"x-replicated": kind == "replicated"})
    for number in range(RESTORES):
        if number % 5 == 2:
            cut_power_during(cluster, BACKUP)
        commits = database.back_up(cluster)

        def with_restic(source, target):
            import_files(cluster, restic.unpack(source), target)

        def with_seaworthy(source, target):
            cluster.cli(f"backup restore-volumes --storage backups --volume {source} --into {target} --replace")

        database.check_copy(cluster, number, commits, with_restic if number % 5 == 3 else with_seaworthy)


@pytest.mark.parametrize("kind", ["local", "replicated"])
@pytest.mark.parametrize("name", DATABASES)
def test_every_restore_point_under_load_undoes_a_dropped_table(cluster, name, kind):
    database = DATABASES[name]
    database.start(cluster, {"x-replicated": kind == "replicated"})
    os.mkdir("points")
    schedule = f"backup schedule set --storage {os.path.abspath('points')} --keep-last 5 --keep-daily 0s"
    cluster.cli(f"{schedule} --every 30s")
    for number in range(RESTORES):
        if number % 6 == 1:
            cut_power_during(cluster, "stack backup bank")
        commits = database.await_commits(cluster)
        point = cluster.json("stack backup bank")["id"]

        def with_restic(source, target):
            import_files(cluster, restic.unpack(source, "points", flags=f"--stack bank --point {point}"), target)

        # restic cannot follow the data that a prune moves, so the schedule pauses after one.
        if number % 6 == 2:
            cluster.cli(f"{schedule} --every 6h")
            cluster.cli("backup schedule run")
            database.check_copy(cluster, number, commits, with_restic)
            cluster.cli(f"{schedule} --every 30s")

        database.sql(cluster, "bank-db", "drop table history;")
        if number % 6 == 4:
            cluster.cli(f"stack restore bank --point {point} --yes --detach")
            cut_power_during(cluster, "stack ps bank")
        else:
            cluster.cli(f"stack restore bank --point {point} --yes")
        database.check(cluster, "bank-db", commits)


@pytest.mark.parametrize("kind", ["local", "replicated"])
def test_postgresql_under_load_is_restored_after_the_loss_of_all_machines(cluster, kind):
    database, m1 = DATABASES["postgresql"], cluster["m1"]
    database.start(cluster, {"x-replicated": kind == "replicated"})
    commits = database.back_up(cluster)
    for machine in cluster:
        machine.wipe()
    m1.boot("init")
    m1.power_off()
    expect("", f"rm -r {m1.data}/manager {m1.data}/worker")
    m1.cli(f"backup restore --config {m1.data}/node.toml --adopt-workers --recovery-key-file key.txt --storage backups")
    cluster.create()
    cluster.cli("service scale bank-load 0")
    cluster.cli("backup restore-volumes --storage backups", "bank-db-data: restored")
    database.check(cluster, "bank-db", commits)
