"""Machines that boot a real systemd, in namespaces or in qemu. They need the sandbox and its LAN.

Each one runs on an overlay of a root directory, which stays unchanged: this machine's own, or that
of `debian`. It has the working directory's registry as Docker Hub.
"""

import base64
import contextlib
import os
import shlex
import shutil
import socket
import subprocess
import time
from pathlib import Path

from . import Failure, expect, run, shell, until
from .disk import VolatileDisk
from .machines import children, cut_power
from .network import GATEWAY, SUBNET, Host, ip

ENVIRONMENT = "env -i PATH=/usr/sbin:/usr/bin HOME=/root"
CGROUPS = Path("/sys/fs/cgroup")


class Server:
    """One machine, initially off. As a context manager, it is removed at the end."""

    def __init__(self, number, base, disk_bytes=None):
        self.number, self.name, self.address = number, f"m{number}", f"{SUBNET}.{number}"
        self.base, self.process = base, None
        self.home = Path(self.name).resolve()
        self.root, self.changes = self.home / "root", self.home / "changes"
        self.root.mkdir(parents=True)
        self.disk = VolatileDisk(self.changes, disk_bytes) if disk_bytes else None
        if not self.disk:
            run("mount", "--mkdir", "-t", "tmpfs", "tmpfs", self.changes)
        for name in "upper", "work":
            (self.changes / name).mkdir()
        self.mount()
        # Without the services, disks and settings of the machine that the root directory is from.
        for name in ("etc/systemd/system etc/init.d etc/fstab etc/resolv.conf etc/seaworthy "
                     "var/lib/seaworthy root/.config/seaworthy usr/sbin/policy-rc.d").split():
            run("chroot", self.root, "rm", "-rf", name)
        self.write("etc/hostname", self.name)
        self.write("etc/machine-id", f"{number:032x}\n")
        self.write("etc/hosts", Path("hosts").read_text())
        self.write("etc/resolv.conf", f"nameserver {GATEWAY}\n")
        self.write("etc/ssl/certs/ca-certificates.crt", Path("hub.pem").read_text())
        self.mask("timers.target getty.target")

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        if failure and self.process:
            with contextlib.suppress(Exception):
                print(self.try_run("journalctl --lines=30 --unit=seaworthy-*; seaworthy service ps --all --output json | grep message")[1])
        self.power_off()
        run("umount", self.root, self.changes)
        if self.disk:
            self.disk.remove()
        shutil.rmtree(self.home)

    def mount(self):
        layers = f"lowerdir={self.base},upperdir={self.changes}/upper,workdir={self.changes}/work"
        run("mount", "-t", "overlay", "-o", layers, "overlay", self.root)

    def write(self, path, text):
        """Replaces a file before the first boot."""
        path = self.root / path
        path.parent.mkdir(parents=True, exist_ok=True)
        path.unlink(missing_ok=True)  # An absolute link would lead to a file of the host.
        path.write_text(text)

    def mask(self, units):
        for unit in units.split():
            self.write(f"etc/systemd/system/{unit}", "")

    def run(self, line, prints="", seconds=0):
        """Repeats a shell command for `seconds`, until it succeeds and prints `prints`."""
        end = time.monotonic() + seconds
        while True:
            code, output = self.try_run(f"set -e; {line}")
            if code == 0 and prints in output:
                return output
            if time.monotonic() > end:
                raise Failure(f"{self.name}: expected {prints!r} from `{line}`, which exited with {code}:\n{output}")
            time.sleep(1)

    def apply(self, compose):
        self.run(f"cd; echo {shlex.quote(compose)} >compose.yaml; timeout 300 seaworthy apply --wait")

    def reboot(self):
        self.shut_down()
        self.boot()

    def shut_down(self, seconds=900):
        self.run("systemd-run --on-active=1 --timer-property=AccuracySec=1ms systemctl reboot")
        until(f"{self.name} shuts down", lambda: self.process.poll() is not None, seconds)
        run("sync", "--file-system", self.changes)
        self.power_off()


class NamespaceServer(Server):
    """Boots in seconds. With `disk_bytes`, a power cut loses the writes that were not synced."""

    BOOT = """set -e
        mount -t proc proc proc; mount -t sysfs -o ro sysfs sys
        hierarchies=$(grep -v ^0: /proc/self/cgroup | cut -d: -f2)
        if [[ -e /sys/fs/cgroup/cgroup.controllers ]]; then
            mount -t cgroup2 none sys/fs/cgroup
        else
            only_v1="systemd.unified_cgroup_hierarchy=0 systemd.legacy_systemd_cgroup_controller=1"
            mount -t tmpfs tmpfs sys/fs/cgroup
            for name in $hierarchies; do mount --mkdir -t cgroup -o $name none sys/fs/cgroup/${name#name=}; done
        fi
        for path in run tmp dev dev/shm; do mount --mkdir -t tmpfs -o mode=755 tmpfs $path; done
        chmod 1777 tmp dev/shm
        cp -a /dev/{null,zero,full,random,urandom,tty} dev
        mknod dev/fuse c 10 229; mknod dev/loop-control c 10 237
        for number in {0..63}; do mknod dev/loop$number b 7 $number; done
        mount --mkdir -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts; ln -s pts/ptmx dev/ptmx
        while (($#)); do
            if [[ -d $1 ]]; then mkdir -p ".$2"; else rm -f ".$2"; touch ".$2"; fi
            mount --bind "$1" ".$2"; shift 2
        done
        pivot_root . mnt; umount --lazy mnt; mount --make-rshared /
        exec chroot . env -i container=test /lib/systemd/systemd --unit=multi-user.target $only_v1"""

    def __init__(self, number, base="/", disk_bytes=None):
        super().__init__(number, base, disk_bytes)
        self.shared, self.host = [], None
        # These would change the kernel, which is the host's.
        self.mask("systemd-sysctl.service systemd-binfmt.service proc-sys-fs-binfmt_misc.automount "
                  "systemd-modules-load.service systemd-remount-fs.service systemd-tmpfiles-setup.service")
        # It gets the host's version of cgroups, because only that has controllers.
        roots = [CGROUPS] if is_cgroup_v2() else own_cgroups_v1()
        self.cgroups = [root / f"server.{os.getpid()}.{self.name}" for root in roots]

    def add(self, source, path):
        """Shares a file or directory with the machine, from its next boot."""
        self.shared += [Path(source).resolve(), path]

    def boot(self):
        """The machine gets the address of its current `number`."""
        self.host = Host(self.name, self.number)
        self.address = self.host.address
        for cgroup in self.cgroups:
            cgroup.mkdir()
            for name in "cpuset.cpus", "cpuset.mems":
                if (cgroup.parent / name).exists():
                    (cgroup / name).write_text((cgroup.parent / name).read_text())
        namespaces = "setpriv --pdeathsig=KILL unshare --mount --pid --uts --ipc --kill-child".split()
        enter = ["sh", "-c", f'{self.enter_cgroups(".")} exec unshare --cgroup "$@"', "-"]
        command = [*self.host.wrapper, *namespaces, *enter, "bash", "-c", self.BOOT, "-", *self.shared]
        with open(f"{self.name}.log", "a") as log:
            self.process = subprocess.Popen(command, cwd=self.root, stdin=subprocess.DEVNULL, stderr=log,
                                            start_new_session=True)
        # Until then, a command would run on the host's files.
        until(f"systemd starts on {self.name}", lambda: any(
            Path(f"/proc/{pid}/comm").read_text() == "systemd\n" for pid in children(self.process.pid)))
        self.run("systemctl is-active basic.target", seconds=120)

    def try_run(self, line):
        """Returns the exit code and the output."""
        (init,) = children(self.process.pid)
        enter = f"nsenter --target={init} --mount --pid --uts --ipc --net --cgroup --root --wd"
        cgroups = self.enter_cgroups("init.scope" if is_cgroup_v2() else ".")
        return shell(f"{cgroups} exec {enter} {ENVIRONMENT} bash -c {shlex.quote(line)}", 900)

    def enter_cgroups(self, child):
        return "".join(f"echo 0 >{cgroup}/{child}/cgroup.procs && " for cgroup in self.cgroups)

    def power_off(self):
        if not self.process:
            return
        cut_power(self)
        for cgroup in self.cgroups:
            expect("", f"find {cgroup} -type d -delete", 60)
        if self.disk:
            run("umount", self.root)
            self.disk.unmount()
            self.disk.mount()
            self.mount()


def own_cgroups_v1():
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, name, path = line.split(":", 2)
        mount = CGROUPS / name.removeprefix("name=")
        if (mount / "tasks").exists():
            # In a container, the mount itself may be this cgroup.
            yield mount / path[1:] if (mount / path[1:]).exists() else mount


def is_cgroup_v2():
    return (CGROUPS / "cgroup.controllers").exists()


class VirtualServer(Server):
    """Debian's own kernel, with only cgroups v2. It needs no KVM.

    While it is busy, its clock counts instructions. So a slow host causes no timeouts in it. In a
    cluster it needs the `real_time` of the other machines instead.
    """

    AGENT = f"""modprobe --all virtio_net virtio_console virtio_rng
        until [ -e /dev/vport*p1 ] && ip link set eth0 up; do sleep 1; done
        ip address add $1/24 dev eth0; ip route add default via {GATEWAY}; systemd-notify --ready
        exec 3<>$(echo /dev/vport*p1)
        echo ready >&3
        while read -r line <&3; do
            {ENVIRONMENT} bash -c "$(base64 -d <<<"$line")" </dev/null >/run/agent.out 2>&1 3>&-
            echo "$? $(base64 -w0 /run/agent.out)" >&3
        done"""

    def __init__(self, number, base, real_time=False):
        super().__init__(number, base)
        self.real_time = real_time
        self.mask("systemd-udev-trigger.service")  # It is slow, and the agent loads the drivers.
        self.write("agent", self.AGENT)
        self.write("etc/systemd/system/agent.service",
                   "[Unit]\nBefore=network-online.target\n[Install]\nWantedBy=multi-user.target\n"
                   f"[Service]\nType=notify\nNotifyAccess=all\nExecStart=bash /agent {self.address}\n")
        run("chroot", self.root, "systemctl", "enable", "agent")
        ip(f"tuntap add {self.name} mode tap")
        ip(f"link set {self.name} up master lan")
        self.agent = None

    def add(self, source, path):
        """Copies a file to the machine, before its first boot."""
        shutil.copy(source, f"{self.root}{path}")

    def boot(self):
        image, port = self.home / "disk.img", self.home / "agent.sock"
        if not image.exists():
            run("mkfs.ext4", "-q", "-d", self.root, image, "8G")
        port.unlink(missing_ok=True)
        command = f"""setpriv --pdeathsig=KILL qemu-system-x86_64 -accel tcg -cpu qemu64,+rdrand -m 2G
            -nodefaults -display none -no-reboot -serial file:{self.name}.log -device virtio-rng-pci
            -kernel {self.base}/vmlinuz -initrd {self.base}/initrd
            -drive file={image},format=raw,if=virtio,cache=unsafe
            -netdev tap,id=lan,ifname={self.name},script=no,downscript=no
            -device virtio-net-pci,netdev=lan,romfile=,mac=02:00:00:00:00:{self.number:02x}
            -chardev socket,id=agent,path={port},server=on
            -device virtio-serial -device virtserialport,chardev=agent,name=agent"""
        flags = "root=/dev/vda rw console=ttyS0 quiet mitigations=off net.ifnames=0 panic=-1"
        flags += " no_timer_check cryptomgr.notests"  # These skip busy loops.
        if not self.real_time:
            command += " -icount shift=1"
            flags += " tsc_early_khz=1000000"
        self.process = subprocess.Popen([*command.split(), "-append", flags], stdin=subprocess.DEVNULL)
        with socket.socket(socket.AF_UNIX) as connection:
            until("qemu starts", lambda: connection.connect_ex(str(port)) == 0)
            connection.settimeout(1800)
            self.agent = connection.makefile("rwb")
        if not self.agent.readline():
            raise Failure(f"{self.name} does not boot: see {self.name}.log")

    def try_run(self, line):
        """Returns the exit code and the output."""
        self.agent.write(base64.b64encode(line.encode()) + b"\n")
        self.agent.flush()
        code, _, output = self.agent.readline().partition(b" ")
        return int(code), base64.b64decode(output).decode(errors="replace").rstrip("\n")

    def power_off(self):
        """The guest loses its page cache."""
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None
