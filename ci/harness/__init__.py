"""Starts real Seaworthy processes for tests and benchmarks. Uses only the standard library.

    machines   the reference deployment: three machines from `init` and `join`
    outages    power losses, freezes and cut links of these machines
    servers    machines with a real systemd, in namespaces or in qemu
    debian     a root directory for them, with Docker, ufw and firewalld
    managers   manually configured managers and workers, for checks of one protocol or fault
    sandbox    private namespaces, so that nothing here touches the host's network or mounts
    network    a LAN of network namespaces, and its faults
    disk       ext4 on a loop device, and its faults
    registry   an image registry, with images made from Debian's packages
    applications  WordPress and others, with clients that check their writes
    databases  PostgreSQL, MariaDB and SQLite, with writers and integrity checks
    laptop     the CLI outside the cluster, and writers of keys and records that use it
    clients    raw HTTP, gRPC and Kafka clients
    measure    CPU time, memory, and result tables
"""

import contextlib
import os
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
NAME = os.path.basename(sys.argv[0])
STARTED = time.monotonic()


class Failure(AssertionError):
    """The test cannot continue."""


def binary(profile="debug"):
    """The binary under test: $SEAWORTHY, or else the build that the first caller names."""
    default = ROOT / "target" / profile / "seaworthy"
    os.environ["SEAWORTHY"] = os.path.abspath(os.environ.get("SEAWORTHY", default))
    return os.environ["SEAWORTHY"]


def log(message):
    print(f"{time.monotonic() - STARTED:6.1f} {message}", flush=True)


def die(message, code=1):
    print(f"{NAME}: {message}", file=sys.stderr)
    sys.exit(code)


def run(*command, stdin=None):
    """Runs a command that must succeed, and returns its standard output."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True)
    if done.returncode != 0:
        raise Failure(f"`{' '.join(map(str, command))}` failed: {done.stderr.strip()}")
    return done.stdout


def shell(line, timeout=600):
    """Runs a shell command. Returns the exit code, and standard output and error as one text."""
    done = subprocess.run(["bash", "-c", line], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                          stderr=subprocess.STDOUT, errors="replace", timeout=timeout)
    return done.returncode, done.stdout.rstrip("\n")


def expect(text, line, seconds=0):
    """Repeats a shell command for `seconds`, until it succeeds and prints `text`. Returns its output."""
    end = time.monotonic() + seconds
    while True:
        code, output = shell(line)
        if code == 0 and text in output:
            return output
        if time.monotonic() > end:
            raise Failure(f"expected {text!r} from `{line}`, which exited with {code}:\n{output}")
        time.sleep(0.5)


def until(what, condition, seconds=60, pause=0.25, ignore=()):
    """Returns the first true result of `condition`. Exceptions in `ignore` count as false."""
    end = time.monotonic() + seconds
    while True:
        with contextlib.suppress(*ignore):
            if result := condition():
                return result
        if time.monotonic() > end:
            raise Failure(f"timeout after {seconds} s: {what}")
        time.sleep(pause)
