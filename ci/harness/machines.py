"""The reference deployment: three machines from `init` and `join`, with default settings.

Each machine has its own network, PID, mount and UTS namespaces, and keeps its files in a directory
with its name below the working directory. Needs the sandbox and its LAN.
"""

import contextlib
import glob
import json
import os
import re
import shlex
import signal
import subprocess
from pathlib import Path

from . import Failure, binary, expect, run, shell, until
from .disk import Disk
from .network import SUBNET, Host

READY = "Ctrl-C stops"


class Machine:
    """One machine, initially off. With `disk_bytes`, its data is on an ext4 disk of that size.

    `topology` is a subclass of `Host`, such as those of `harness.rented`, and `disk_type` one of `Disk`.
    """

    def __init__(self, number, disk_bytes=None, topology=None, disk_type=Disk):
        self.number, self.name, self.topology = number, f"m{number}", topology
        self.address = f"{topology.subnet if topology else SUBNET}.{number}"
        self.home = Path(self.name).resolve()
        self.data = self.home / "data"
        self.home.mkdir()
        self.disk = disk_type(self.data, disk_bytes) if disk_bytes else None
        # The CLI with the context that `init` or `join` wrote here. It runs outside of the machine.
        self.command = f"HOME={self.home} {shlex.quote(binary())}"
        self.host = self.process = self.subcommand = None

    def boot(self, arguments=None):
        """Runs `seaworthy ARGUMENTS`, by default as after a reboot. Returns its output when it is ready."""
        self.power_on(arguments)
        return self.wait_until_ready()

    def power_on(self, arguments=None):
        arguments = (arguments or self.subcommand).replace(" --systemd", "")
        self.subcommand = arguments.split()[0]
        self.host = (self.topology or Host)(self.name, self.number)
        script = f"mount -t tmpfs none /run; mount -t tmpfs none /dev/shm; hostname {self.name};"
        # A copy of another machine's mount would keep its file system alive through a power loss.
        for path in self.home.parent.glob("m*/data"):
            if path != self.data and path.is_mount():
                script += f" umount {path};"
        own, dashes, for_worker = arguments.partition(" -- ")
        script += f" setsid env {self.command} {own} --data-dir {self.data}{dashes}{for_worker} & wait"
        namespaces = "setpriv --pdeathsig=KILL unshare --uts --pid --mount-proc --kill-child".split()
        with open(self.home / "log", "w") as log:
            self.process = subprocess.Popen([*self.host.wrapper, *namespaces, "bash", "-c", script],
                                            stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def wait_until_ready(self):
        until(f"{self.name} is ready", lambda: READY in self.log() or not self.is_running(), 180)
        if READY not in self.log():
            raise Failure(f"`{self.subcommand}` failed on {self.name}:\n{self.log()}")
        return self.log()

    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def power_off(self):
        """Kills all processes and closes no connection. A `Disk` also loses its unsynced writes."""
        if self.process:
            power_off(self)

    def pids(self, subcommand):
        """The processes `seaworthy SUBCOMMAND`, such as `worker`, `run-storage` or `run-device`."""
        found = []
        # Not those of tasks: reading their arguments can block on a stuck volume.
        for pid in descendants(self.process.pid):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                is_ours = Path(f"/proc/{pid}/comm").read_text().startswith("seaworthy")
                if is_ours and Path(f"/proc/{pid}/cmdline").read_text().split("\0")[1:2] == [subcommand]:
                    found.append(pid)
        return found

    def kill(self, subcommand, number=signal.SIGKILL):
        """Signals those processes. There must be one."""
        for pid in until(f"`{subcommand}` runs on {self.name}", lambda: self.pids(subcommand), 10):
            os.kill(pid, number)

    def quit(self):
        """Asks the machine to stop with its tasks, so that the worker removes its cgroups."""
        for init in children(self.process.pid):
            for pid in children(init)[:1]:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGQUIT)

    def wipe(self):
        """Powers the machine off, and deletes its data and its context."""
        self.power_off()
        if self.disk:
            self.disk.wipe()
        else:
            run("rm", "-rf", self.data)
        run("rm", "-rf", self.home / ".config")

    def log(self):
        """The output since the last boot."""
        return (self.home / "log").read_text(errors="replace")

    def cli(self, arguments, prints="", seconds=0):
        """Runs the CLI in a shell. It must succeed and print `prints`, within `seconds`."""
        return expect(prints, f"{self.command} {arguments}", seconds)

    def try_cli(self, arguments):
        """Returns the exit code and the output."""
        return shell(f"{self.command} {arguments}")

    def json(self, arguments):
        return json.loads(run("bash", "-c", f"{self.command} {arguments} --output json"))

    def inside(self, line, prints="", seconds=0):
        """Runs a shell command in the machine's namespaces. The other arguments are those of `cli`."""
        (init,) = children(self.process.pid)
        enter = f"nsenter --target {init} --net --mount --pid --uts"
        return expect(prints, f"{enter} bash -c {shlex.quote(line)}", seconds)


class Cluster:
    """Machines with consecutive numbers. As a context manager, it creates the cluster and removes it."""

    def __init__(self, size=3, first=1, disk_bytes=None, flags="", topology=None, disk_type=Disk):
        self.flags = flags  # for `init` and `join`; {address} is that of the machine
        self.machines = [Machine(number, disk_bytes, topology, disk_type) for number in range(first, first + size)]

    def __enter__(self):
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(self.remove)
            self.create()
            on_failure.pop_all()
        return self

    def __exit__(self, failure, *_):
        if failure:
            self.print_logs()
        self.remove()

    def __iter__(self):
        return iter(self.machines)

    def __getitem__(self, name):
        return {machine.name: machine for machine in self}[name]

    def create(self):
        """Runs `init` on the first machine, and the `join` that it prints on the others."""
        first, *others = self.machines
        join = re.search(r"seaworthy (join .*)", first.boot(f"init {self.flags_of(first)}"))[1]
        for machine in others:
            machine.boot(f"{join} {self.flags_of(machine)}")

    def flags_of(self, machine):
        return self.flags.replace("{address}", machine.address)

    def running(self):
        return [machine for machine in self if machine.is_running()]

    def cli(self, arguments, prints="", seconds=0):
        """As `Machine.cli`, with the context of the first running machine."""
        return self.running()[0].cli(arguments, prints, seconds)

    def json(self, arguments):
        return self.running()[0].json(arguments)

    def apply(self, compose):
        """Writes compose.yaml, applies it, and waits for its services."""
        Path("compose.yaml").write_text(compose)
        return self.cli("apply --wait")

    def leader(self):
        def names():
            members = self.json("cluster info")["members"]
            return [member["name"] for member in members if member["role"] == "leader"]

        return self[until("a leader", names, ignore=[Failure])[0]]

    def print_logs(self):
        for machine in self:
            print(shell(f"tail --verbose -n 30 {machine.home}/log")[1])

    def remove(self):
        running = self.running()
        for machine in running:
            machine.quit()
        with contextlib.suppress(Failure):
            until("the machines stop", lambda: not self.running(), 15)
        for machine in self:
            machine.power_off()
        for machine in self:
            if machine.disk:
                machine.disk.remove()
            run("rm", "-rf", machine.home)


def power_off(*machines):
    """As `Machine.power_off`, for several machines at the same moment."""
    cut_power(*machines)
    for machine in machines:
        if machine.disk:
            machine.disk.remount()


def cut_power(*machines):
    """Ends the `host` and the `process` of machines in namespaces. Their `disk` needs a remount."""
    # Without its network, a machine would have nothing left to flush by the time of the cut.
    for machine in machines:
        if machine.disk:
            machine.disk.hold_flushes()
    run("ip", "-batch", "-", stdin="".join(f"link set {machine.host.name} down\n" for machine in machines))
    for machine in machines:
        if machine.disk:
            machine.disk.cut_power()
    # The first process of a PID namespace is reaped only after all others are gone. The death of
    # a device process aborts its volume, which frees those that wait for it.
    for machine in machines:
        for pid in children(machine.process.pid) if machine.process.poll() is None else []:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
    for machine in machines:
        until(f"the processes of {machine.name} exit", lambda: has_exited(machine.process), 120, 0)
        machine.host.remove()
        machine.host = machine.process = None


def has_exited(process):
    """Thaws its remaining descendants: in a frozen cgroup v1, they ignore even SIGKILL."""
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(0.5)
        return True
    for pid in descendants(process.pid):
        with contextlib.suppress(OSError):
            os.kill(pid, signal.SIGKILL)
            Path("/sys/fs/cgroup/freezer/cgroup.procs").write_text(str(pid))
    return False


def descendants(pid):
    found = []
    for path in glob.glob(f"/proc/{pid}/task/*/children"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            for child in map(int, Path(path).read_text().split()):
                found += [child, *descendants(child)]
    return found


def children(pid):
    """The children of a single-threaded process, oldest first."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    return []
