"""Runs etcdctl against etcd and against Seaworthy, side by side, and compares the outputs."""

import os
import re
import signal
import subprocess
import sys
import time

from commands import COMMANDS, Background
from random_commands import generate
from servers import IS_DEGRADED, Servers

PAGE = "docs/use/etcd.md"
BEGIN, END = "<!-- table: ci/compat/etcd/run -->\n", "<!-- end of table -->\n"
ENVIRONMENT = {**os.environ, "ETCDCTL_API": "3"}


class Side:
    """One of the two servers, and what the commands have learned from it."""

    def __init__(self, endpoint):
        self.endpoint, self.user, self.values = endpoint, servers.users[endpoint], {}

    def etcdctl(self, args):
        args = [arg.format(endpoint=self.endpoint, **self.values) for arg in args]
        return ["etcdctl", "--endpoints", self.endpoint, "--user", self.user, *args]

    def run(self, command):
        """Runs a command. Returns its exit code and output, without what must differ."""
        if isinstance(command.args, Background):
            code, text = self.run_background(command)
        else:
            done = subprocess.run(
                self.etcdctl(command.args),
                input=command.stdin,
                capture_output=True,
                text=True,
                timeout=150,
                env=ENVIRONMENT,
                cwd=servers.dir,
            )
            code, text = done.returncode, done.stdout + done.stderr
        for name, pattern in command.learns.items():
            found = re.search(pattern, text)
            if found:
                self.values[name] = found.group(1)
        return code, self.clean(text, command)

    def run_background(self, command):
        """Runs a command that does not end by itself while others run."""
        plan = command.args
        first = subprocess.Popen(
            self.etcdctl(plan.args),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=ENVIRONMENT,
        )
        if command.stdin:
            first.stdin.write(command.stdin)
            first.stdin.flush()
        time.sleep(plan.pause)
        for args in plan.others:
            subprocess.run(self.etcdctl(args), capture_output=True, env=ENVIRONMENT, timeout=30)
        time.sleep(plan.pause)
        first.send_signal(signal.SIGINT)
        try:
            text, _ = first.communicate(timeout=10)
        except subprocess.TimeoutExpired:
            first.kill()
            text, _ = first.communicate()
        return 0, text

    def clean(self, text, command):
        text = text.replace(self.endpoint, "<endpoint>").replace(self.values["other"], "<other>")
        text = re.sub(r"\blease [0-9a-f]+ ", "lease ID ", text)
        for pattern, placeholder in command.varies:
            text = re.sub(pattern, placeholder, text)
        # Log lines of the client have the time.
        text = re.sub(r'\{"level":"warn".*\n', "", text)
        return text.strip()


def main(only):
    sides = [Side(servers.etcd("password")), Side(*servers.managers(1, security="password"))]
    for side, other in zip(sides, reversed(sides)):
        side.values.update(other=other.endpoint, other_user=other.user)
        for args in (["get", "x"], ["put", "x", ""], ["del", "x"]):
            subprocess.run(side.etcdctl(args), capture_output=True, env=ENVIRONMENT)
    if only == "--python":
        checks = os.path.join(os.path.dirname(__file__), "with_python.py")
        authority = servers.write("authority.pem", servers.seaworthy("cluster", "ca"))
        return subprocess.run([sys.executable, checks, sides[1].endpoint, sides[1].user, authority]).returncode
    if only.startswith("--random"):
        seed, count = (int(number) for number in only.split()[1:])
        return compare_random(sides, seed, count)
    return compare(sides, only)


def compare(sides, only):
    rows, failed = [], 0
    for command in COMMANDS:
        if only and command.needed is False and not command.text.startswith(only):
            continue
        if IS_DEGRADED and command.text == "move-leader {member}":
            continue  # Which member leads differs between the sides.
        (code, expected), (own_code, own) = (side.run(command) for side in sides)
        if IS_DEGRADED and command.text.startswith("member list"):
            # Members are listed by their ids, which differ.
            expected, own = (sorted(text.splitlines()) for text in (expected, own))
        is_same = expected == own and (code == own_code or command.ignores is not None)
        if is_same == (command.differs is None):
            result = command.differs or "same"
            if command.ignores:
                result += f", except for {command.ignores}"
        else:
            failed += 1
            result = "**unexpected**"
            print(f"--- {command.text}\netcd ({code}):\n{expected}\nSeaworthy ({own_code}):\n{own}\n")
        rows.append(f"| `{command.text}` | {result} |\n")
        print(f"{command.text}: {result}", flush=True)
    if not only and not IS_DEGRADED:
        write(rows)
    return failed


def compare_random(sides, seed, count):
    """Stops at the first difference: what follows would differ, too."""
    for number, command in enumerate(generate(seed, count)):
        expected, own = (side.run(command) for side in sides)
        if expected != own:
            print(f"{number}: etcdctl {command.text}\n{command.stdin or ''}")
            print(f"etcd {expected}\nSeaworthy {own}")
            return 1
    print(f"{count} random commands with seed {seed}: no difference")
    return 0


def write(rows):
    version = subprocess.run(["etcdctl", "version"], capture_output=True, text=True, env=ENVIRONMENT)
    version = version.stdout.split()[2]
    table = f"With etcd and etcdctl {version}, and authentication required:\n\n| Command | Output |\n| --- | --- |\n" + "".join(rows)
    with open(PAGE) as page:
        before, rest = page.read().split(BEGIN)
    after = rest.split(END)[1]
    with open(PAGE, "w") as page:
        page.write(f"{before}{BEGIN}\n{table}\n{END}{after}")


with Servers() as servers:
    failed = main(" ".join(sys.argv[1:]))
sys.exit(1 if failed else 0)
