"""A Debian 12 root directory for `servers`. Its Docker, firewalls and file servers are off."""

import os
import shutil
from pathlib import Path

from . import ROOT, log, run

PACKAGES = """systemd-sysv udev dbus kmod procps iproute2 nftables iptables crun catatonit curl
    ca-certificates docker.io ufw firewalld linux-image-cloud-amd64 tiny-initramfs
    e2fsprogs nfs-kernel-server samba""".split()
INITRAMFS = "mktirfs -m no -M no --include-modules=virtio_pci,virtio_blk -o /initrd $(ls /lib/modules)"


def root():
    """Returns $DEBIAN_ROOT or target/debian-root. Builds it first if needed, so call it online."""
    path = Path(os.environ.get("DEBIAN_ROOT", ROOT / "target/debian-root")).resolve()
    if not path.exists():
        log(f"building {path}")
        partial = path.with_suffix(".partial")
        shutil.rmtree(partial, ignore_errors=True)
        partial.mkdir(parents=True)
        run("unshare", "--mount", "mmdebstrap", "--variant=minbase", f"--include={','.join(PACKAGES)}",
            "--dpkgopt=force-unsafe-io", f"--customize-hook=chroot \"$1\" sh -c '{INITRAMFS}'",
            "bookworm", partial, "http://deb.debian.org/debian")
        partial.rename(path)
    return path
