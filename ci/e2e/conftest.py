"""Fixtures of the end-to-end tests. A test uses `cluster` unless it has a reason not to."""

import contextlib
import os
import tempfile

import pytest

from harness import binary, network, registry, run, sandbox
from harness.machines import Cluster


@pytest.fixture(scope="session")
def lan(tmp_path_factory):
    """The sandbox, with a LAN and a registry that stands in for Docker Hub."""
    if lacking := sandbox.missing(sandbox.CONTAINER_TOOLS):
        stop = pytest.fail if "TEST_CONTAINERS" in os.environ else pytest.skip
        stop(f"needs {', '.join(lacking)}")
    assert os.access(binary(), os.X_OK), f"no binary at {binary()}: run `cargo build`, or set SEAWORTHY"
    sandbox.enter()
    network.create_lan()
    registry.serve(tmp_path_factory.mktemp("registry"), network.GATEWAY)


@pytest.fixture
def workdir(lan, monkeypatch):
    """An empty working directory. Unlike `tmp_path`, it is short enough for Unix sockets."""
    path = tempfile.mkdtemp(prefix="e2e-")
    os.chmod(path, 0o755)
    monkeypatch.chdir(path)
    monkeypatch.setenv("HOME", path)
    yield path
    run("rm", "-rf", path)


@pytest.fixture
def new_cluster(workdir):
    """Creates clusters, with the arguments of `Cluster`. pytest shows their logs after a failure."""
    with contextlib.ExitStack() as cleanup:
        def create(*args, **options):
            cluster = cleanup.enter_context(Cluster(*args, **options))
            cleanup.callback(cluster.print_logs)
            return cluster

        yield create


@pytest.fixture
def cluster(new_cluster):
    """The reference deployment: m1, m2 and m3 from `init` and `join`, with default settings."""
    return new_cluster()
