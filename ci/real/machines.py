"""Managers on machines that can fail: each has a network namespace, and ext4 on a loop device."""

import contextlib
import errno
import fcntl
import os
import shutil
import struct

from cluster import Failure, Manager, run

SUBNET = "10.77.0"
DISK_BYTES = 2 << 30
EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH = 0x8004587D, 2


def ip(line):
    run("ip", *line.split())


def create_network():
    """Creates the bridge between the machines. The clients are on it, too."""
    os.makedirs("/run/netns", exist_ok=True)
    run("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
    ip("link add bridge0 type bridge")
    ip(f"address add {SUBNET}.254/24 dev bridge0")
    ip("link set bridge0 up")


class Machine(Manager):
    """A manager with its own network and disk."""

    def __init__(self, number, cleanup):
        name = f"n{number}"
        # Frequent snapshots, so that a manager that was away needs one.
        super().__init__(name, f"{SUBNET}.{number}", ["nsenter", f"--net=/run/netns/{name}"],
                         ["storage.snapshot_entries=400"])
        ip(f"netns add {name}")
        ip(f"link add to-{name} type veth peer name eth0 netns {name}")
        ip(f"link set to-{name} master bridge0 up")
        ip(f"-n {name} address add {self.host}/24 dev eth0")
        ip(f"-n {name} link set eth0 up")
        ip(f"-n {name} link set lo up")
        self.disk = Disk(f"data/{name}")
        cleanup.callback(self.disk.unmount)
        cleanup.callback(self.stop)

    def drop_from(self, others):
        """Drops all packets that come from `others`."""
        self.drop("input", f"ip saddr {address_set(others)}")

    def drop_calls_to(self, others):
        """Cuts this manager's connections to `others`. Their connections to it still work."""
        self.drop("output", f"ip daddr {address_set(others)} tcp dport {self.peer[1]}")

    def drop(self, hook, match):
        chain = f"type filter hook {hook} priority 0; {match} drop;"
        table = f"table ip faults {{ chain on_{hook} {{ {chain} }}; }}"
        run(*self.wrapper, "nft", "-f", "-", stdin=table)

    def heal(self):
        run(*self.wrapper, "nft", "flush", "ruleset")


def address_set(machines):
    return "{ %s }" % ", ".join(machine.host for machine in machines)


class Disk:
    """A file system in an image. Each destructive method first calls `check_is_own`."""

    def __init__(self, path):
        self.path = os.path.realpath(path)
        self.image = f"{self.path}.img"
        with open(self.image, "xb") as image:
            image.truncate(DISK_BYTES)
        run("mkfs.ext4", "-q", "-m0", self.image)
        os.mkdir(self.path)
        self.mount()

    def mount(self):
        run("mount", "-o", "loop", self.image, self.path)

    def unmount(self):
        """Also releases the loop device."""
        if os.path.ismount(self.path):
            run("umount", self.path)

    def check_is_own(self):
        """Without the mount, a fault would shut down, fill or freeze the disk of the host."""
        device = os.stat(self.path).st_dev
        backing_file = f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file"
        with contextlib.suppress(FileNotFoundError), open(backing_file) as file:
            if os.path.ismount(self.path) and file.read().strip() == self.image:
                return
        raise Failure(f"{self.path} is not on the loop device of {self.image}")

    def cut_power(self):
        """Loses all that was not synced. The disk works again after `unmount` and `mount`."""
        self.check_is_own()
        directory = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(directory, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        finally:
            os.close(directory)

    @contextlib.contextmanager
    def full(self):
        self.check_is_own()
        path = f"{self.path}/filler"
        with open(path, "wb") as filler:
            for step in (64 << 20, 1 << 20, 4096):
                grow_until_full(filler.fileno(), step)
        try:
            yield
        finally:
            os.remove(path)
            # Otherwise a loss of power in the next seconds brings the file back.
            run("sync", self.path)

    @contextlib.contextmanager
    def frozen(self):
        self.check_is_own()
        run("fsfreeze", "--freeze", self.path)
        try:
            yield
        finally:
            run("fsfreeze", "--unfreeze", self.path)

    def wipe(self):
        self.check_is_own()
        for name in set(os.listdir(self.path)) - {"lost+found"}:
            shutil.rmtree(f"{self.path}/{name}")


def grow_until_full(descriptor, step):
    try:
        while True:
            os.posix_fallocate(descriptor, os.fstat(descriptor).st_size, step)
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise
