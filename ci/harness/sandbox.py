"""Private network and mount namespaces, so that a test can use any port, address and mount."""

import contextlib
import ctypes
import glob
import importlib.util
import os
import shutil
import signal
import sys
import tempfile

from . import NAME, Failure, binary, die, run

CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
# The Debian package of each tool that the sandbox needs.
TOOLS = {"unshare": "util-linux", "setpriv": "util-linux", "ip": "iproute2", "mount": "mount"}
CONTAINER_TOOLS = {"nft": "nftables", "crun": "crun", "openssl": "openssl", "busybox": "busybox-static"}


def missing(tools, modules=None):
    """Lists what this machine lacks. The arguments map each tool and module to its package."""
    found = [] if os.geteuid() == 0 else ["root"]
    found += [f"{tool} (apt-get install {package})"
              for tool, package in (TOOLS | tools).items() if not shutil.which(tool)]
    found += [f"{package} (pip install {package})" for module, package in (modules or {}).items()
              if not importlib.util.find_spec(module)]
    return found


def require(tools, modules=None, profile="release"):
    """Exits with 3 if a tool is missing, and with 2 if the binary is."""
    if lacking := missing(tools, modules):
        die(f"needs {', '.join(lacking)}", 3)
    if not os.access(binary(profile), os.X_OK):
        build = f"cargo build --profile {profile} --features profiling"
        die(f"no binary at {binary(profile)}: run `{build}`, or set SEAWORTHY", 2)


def enter():
    """Moves the calling thread, and all threads and processes that it starts, into the sandbox."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS | CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "cannot create network and mount namespaces")
    run("mount", "--make-rprivate", "/")
    os.makedirs("/run/netns", exist_ok=True)
    run("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
    run("ip", "link", "set", "lo", "up")
    if os.path.ismount("/sys/fs/cgroup/unified"):  # crun refuses cgroups v1 and v2 together.
        run("umount", "/sys/fs/cgroup/unified")
    # The developer's proxies are unreachable from here, and their own cluster must stay untouched.
    for name in list(os.environ):
        if name.lower().endswith("_proxy") or name.startswith(("SEAWORTHY_", "XDG_", "DOCKER_", "SSL_CERT_")):
            del os.environ[name]


def run_in_sandbox(test):
    """Runs `test` with a network, mounts and a working directory of its own, and exits.

    `test` gets an `ExitStack` for its cleanup, and returns what was wrong. Only a failure leaves
    something behind: the logs.
    """
    enter()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the cleanup runs
    directory = tempfile.mkdtemp(prefix=f"{NAME}.")
    os.chdir(directory)
    try:
        with contextlib.ExitStack() as cleanup:
            os.mkdir("data")
            cleanup.callback(shutil.rmtree, "data")
            problems = test(cleanup)
    except Failure as failure:
        problems = [str(failure)]
    except BaseException:
        print(f"{NAME}: the logs are in {directory}", file=sys.stderr)
        raise
    for problem in problems:
        print(f"{NAME}: FAILED: {problem}", file=sys.stderr)
    if problems and glob.glob("*.log"):
        die(f"the logs are in {directory}")
    shutil.rmtree(directory)
    print(f"{NAME}: {'failed' if problems else 'passed'}")
    sys.exit(bool(problems))
