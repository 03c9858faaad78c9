"""ext4 on a loop device, which can lose power, fill up and freeze."""

import contextlib
import errno
import fcntl
import glob
import os
import struct
import subprocess
import tempfile
from pathlib import Path

from . import Failure, run, until

EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH = 0x8004587D, 2


class Disk:
    """A file system in an image. Each destructive method first calls `check_is_own`.

    A power cut keeps all that the kernel has written back, flushed or not. To check that nothing
    is lost, use a `VolatileDisk`.
    """

    def __init__(self, path, size_bytes=2 << 30):
        self.path = os.path.realpath(path)
        self.image = f"{self.path}.img"
        with open(self.image, "xb") as image:
            image.truncate(size_bytes)
        run("mkfs.ext4", "-q", "-m0", self.image)
        os.mkdir(self.path)
        self.attach()
        self.mount()

    def attach(self):
        """Prepares the image for its first mount."""

    def remove(self):
        """Afterwards its files can be deleted."""
        self.unmount()

    def mount(self):
        run("mount", "-o", "loop", self.image, self.path)

    def unmount(self):
        """Also releases the loop device."""
        if os.path.ismount(self.path):
            run("umount", self.path)

    def remount(self):
        """After `cut_power`. A loop device on top can keep the dead file system alive for a moment."""
        self.unmount()
        until(f"{self.image} is released", lambda: not self.has_loop_device(), pause=0.05)
        self.mount()

    def has_loop_device(self):
        # Not `losetup`, which would wait for the backing file of a stuck volume.
        for path in glob.glob("/sys/block/loop*/loop/backing_file"):
            with contextlib.suppress(OSError), open(path) as file:
                if file.read().strip() == self.image:
                    return True
        return False

    def check_is_own(self):
        """Without the mount, a fault would shut down, fill or freeze the disk of the host."""
        device = os.stat(self.path).st_dev
        backing_file = f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file"
        with contextlib.suppress(FileNotFoundError), open(backing_file) as file:
            if os.path.ismount(self.path) and file.read().strip() == self.image:
                return
        raise Failure(f"{self.path} is not on the loop device of {self.image}")

    def hold_flushes(self):
        """Call it just before `cut_power`, which then hits the disk in the middle of its work."""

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
            run("rm", "-rf", f"{self.path}/{name}")


class VolatileDisk(Disk):
    """A power cut also loses, reorders and tears the writes that the device has not flushed.

    `image` is covered by a FUSE file, which volatile_disk.c serves. It needs a C compiler.
    """

    # Over all disks: the cuts, and those that have lost cached writes.
    cuts = lossy_cuts = 0

    def attach(self):
        with tempfile.TemporaryDirectory() as directory:
            program = f"{directory}/volatile_disk"
            run("cc", "-O2", "-o", program, Path(__file__).with_name("volatile_disk.c"))
            self.server = subprocess.Popen([program, self.image, self.image], text=True,
                                           stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            if self.server.stdout.readline() != "ready\n":
                raise Failure(f"cannot serve {self.image}")

    def remove(self):
        self.unmount()
        if self.server.poll() is None:
            run("umount", "--lazy", self.image)
            self.server.kill()
            self.server.wait()

    def mount(self):
        self.send("r")
        run("mount", "-o", "loop,noinit_itable", self.image, self.path)

        # A loop device can keep this setting from its last user, and would then send no flush.
        device = os.stat(self.path).st_dev
        Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/queue/write_cache").write_text("write back")

    def hold_flushes(self):
        self.send("h")

    def cut_power(self):
        self.check_is_own()
        lost_bytes = self.send("c")
        VolatileDisk.cuts += 1
        VolatileDisk.lossy_cuts += lost_bytes > 0
        super().cut_power()

    def send(self, command):
        self.server.stdin.write(command)
        self.server.stdin.flush()
        return int(self.server.stdout.readline())


def grow_until_full(descriptor, step):
    try:
        while True:
            os.posix_fallocate(descriptor, os.fstat(descriptor).st_size, step)
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise
