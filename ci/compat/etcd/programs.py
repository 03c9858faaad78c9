"""Runs the check of each foreign program, and writes its row of the table in docs/use/etcd.md."""

import importlib.metadata
import os
import re
import subprocess
import sys

from servers import output

PAGE = "docs/use/etcd.md"
BEGIN, END = "<!-- table: ci/compat/etcd/run --programs -->\n", "<!-- end of programs -->\n"
HEAD = "| Check | Program and version | What was run | Result |\n| --- | --- | --- | --- |\n"


def program(name, flag="--version"):
    return lambda: name + " " + re.search(r"\d+(\.\d+)+", output(name, flag))[0]


def package(name):
    return lambda: f"{name} {importlib.metadata.version(name)}"


ETCD, ETCDCTL = program("etcd"), program("etcdctl", "version")
# Name: programs, script with its arguments, description.
CHECKS = {
    "etcdctl": ([ETCDCTL], "compare.py", "The commands in the table below, beside etcd"),
    "commands": ([ETCDCTL], "compare.py --random 1 200", "200 random commands, beside etcd"),
    "requests": ([ETCD], "random_requests.py 1 3000", "The same 3,000 random JSON requests to etcd and to Seaworthy"),
    "snapshot": ([ETCDCTL], "with_snapshot.py", "`snapshot save`, then a restore from that file"),
    "curl": ([program("curl"), ETCDCTL], "with_curl.py", "JSON and gRPC over TLS; API key permissions, including locks and snapshots"),
    "tls": ([ETCDCTL], "with_tls.py", "Mutual TLS 1.2 and 1.3 with a custom CA, also for Kafka; permissions by certificate; renewal"),
    "import": ([ETCD], "with_import.py", "`kv import` with mutual TLS: interrupted, during writes, and complete; the way back; with a password"),
    "etcd3": ([package("etcd3")], "compare.py --python", "Keys, transactions, watches, leases and locks over gRPC"),
    "etcd3gw": ([package("etcd3gw")], "with_etcd3gw.py", "Keys, transactions, watches, leases and locks over JSON"),
    "crate": (
        [package("etcd-client-py")],
        "with_crate.py",
        "The crate `etcd-client` in its Python binding: keys, nested transactions, a watch, one lock through three managers",
    ),
    "kubernetes": (
        [program("kube-apiserver")],
        "with_kubernetes.py",
        "Start on an empty cluster; create, update, delete, watch, pages, consistent reads from its cache, leases,"
        " compaction; `kill -9` of the leader",
    ),
    "move": (
        [program("kube-apiserver"), ETCD],
        "move_kubernetes.py",
        "Import from etcd; mutual TLS; under load, `kill -9` of each manager and of the API server. No watch misses an event",
    ),
    "kubeadm": (
        [lambda: "kubeadm " + output("kubeadm", "version", "--output=short").strip("v\n")],
        "with_kubeadm.py",
        "Mutual TLS with the certificates that it creates; its preflight checks of an external etcd",
    ),
    "patroni": (
        [package("patroni"), program("postgres")],
        "with_patroni.py",
        "Three servers move from etcd, to TLS and a key for their prefix; `kill -9` of the leading manager, then of the primary; both cut off together."
        " Never two primaries, no committed row lost",
    ),
}
# These run a second time, with one of three managers down.
ALSO_DEGRADED = {"etcdctl", "commands", "requests", "curl", "etcd3", "etcd3gw"}


def write(name, row):
    """Replaces one row. The others keep their last result."""
    with open(PAGE) as page:
        before, rest = page.read().split(BEGIN)
    table, after = rest.split(END)
    rows = {line.split("`")[1]: line for line in table.splitlines(True) if line.startswith("| `")}
    rows[name] = row
    with open(PAGE, "w") as page:
        page.write(f"{before}{BEGIN}\n{HEAD}{''.join(rows.get(one, '') for one in CHECKS)}\n{END}{after}")


def check(name):
    programs, command, what = CHECKS[name]
    try:
        versions = ", ".join(one() for one in programs)
    except FileNotFoundError as error:
        print(f"{name}: {error.filename} is not in the path; see ci/compat/etcd/run", flush=True)
        return False
    script, *words = command.split()
    line = [sys.executable, f"{os.path.dirname(__file__)}/{script}", *words]
    passed = subprocess.run(line).returncode == 0
    if passed and name in ALSO_DEGRADED:
        passed = subprocess.run(line, env=os.environ | {"ETCD_DOWN": "1"}).returncode == 0
    result = "passed" if passed else "**failed**"
    print(f"{name}: {result}", flush=True)
    write(name, f"| `{name}` | {versions} | {what} | {result} |\n")
    return passed


wanted = sys.argv[1:] or list(CHECKS)
if unknown := set(wanted) - set(CHECKS):
    sys.exit(f"unknown check {min(unknown)}; there are: {', '.join(CHECKS)}")
sys.exit(0 if all([check(name) for name in wanted]) else 1)
