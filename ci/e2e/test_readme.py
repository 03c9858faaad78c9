"""The commands of the README and of the tour, as they are written. `test_containers` has the tour's containers."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from harness import ROOT, binary, expect, registry
from harness.network import SUBNET

README, TOUR = ROOT / "README.md", ROOT / "docs/use/tour.md"
DEV = "cargo run -- dev --workers 3\n"


def blocks(page, heading, kind="sh"):
    section = page.read_text().split(f"# {heading}\n")[1].split("\n## ")[0]
    return re.findall(rf"```{kind}\n(.*?)```", section, re.S)


def run_script(script, **variables):
    """Every command must succeed. Returns the output."""
    # To a file, which jobs in the background may keep open.
    with open("output", "w") as output:
        script = f"shopt -s expand_aliases; trap 'kill $(jobs -p) 2>/dev/null || :' EXIT\n{script}"
        code = subprocess.call(["bash", "-exc", script], stdout=output, stderr=output, env=os.environ | variables)
    text = Path("output").read_text()
    assert code == 0, text
    return text


@pytest.fixture
def checkout(workdir):
    """What the commands need of a checkout that has been built."""
    os.makedirs("target/debug")
    os.symlink(binary(), "target/debug/seaworthy")
    shutil.copytree(ROOT / "src-bin/example", "src-bin/example")


@pytest.fixture
def dev_cluster(checkout):
    cluster = subprocess.Popen(DEV.replace("cargo run --", binary()).split(), stdout=subprocess.DEVNULL)
    try:
        expect("w3", f"{binary()} node ls", 120)
        yield
    finally:
        cluster.terminate()
        cluster.wait()


def test_quick_start(dev_cluster):
    start, _tests, commands = blocks(README, "Quick start")
    assert start == DEV
    output = run_script(commands)
    assert "Directory listing" in output and "\nfast" in output
    assert re.search("^[^+].*customer-7.*two apples", output, re.M), output


def test_tour_without_containers(dev_cluster):
    assert blocks(TOUR, "A tour") == [DEV]
    sections = "Run a command", "Use the key-value store", "Use streams"
    script = "".join(block for section in sections for block in blocks(TOUR, section))
    output = run_script(f"alias seaworthy={binary()}\n{script}")
    assert "Directory listing" in output and "config/mode\nslow" in output and "\ntwo apples" in output


@pytest.mark.parametrize("page, heading", [(README, "Run it on three machines"), (TOUR, "Run a cluster")])
def test_three_machines(cluster, page, heading):
    """The fixture has run `init` and `join`; `ci/real/systemd` does so with `--systemd`."""
    registry.push_postgres(), registry.push_adminer()
    Path("compose.yaml").write_text(blocks(TOUR, "Run containers", "yaml")[0])
    script = "".join(blocks(page, heading)).replace("sudo ", "").replace("10.0.0.", f"{SUBNET}.")
    init, join, *commands = script.splitlines()
    assert init.startswith("seaworthy init --systemd")
    assert join.startswith(f"seaworthy join {cluster['m1'].address}:8001 INVITATION --systemd")
    run_script("\n".join([f"alias seaworthy={binary()}", *commands]), HOME=str(cluster["m1"].home))
    address = f"{SUBNET}.100" if "floating-ip" in script else cluster["m2"].address
    expect("Login - Adminer", f"curl -s -m 5 http://{address}:8081/", 60)


@pytest.mark.parametrize("heading", ["Rehearse an outage", "Replay a failure"])
def test_simulator(checkout, heading):
    storm = os.environ.get("STORM", ROOT / "target/sim/sim/storm")
    (commands,) = blocks(README, heading)
    run_script(commands.replace("cargo run -p storm --", str(storm)))
