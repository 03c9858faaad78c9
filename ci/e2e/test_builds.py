"""`build` in a Compose file, with Buildah and without a registry."""

import contextlib
import http.client
import shutil
import statistics
import threading
import time
import urllib.request
from pathlib import Path

import pytest

from harness import expect, log, shell

MIB = 1 << 20
COMPOSE = """
name: s
services:
  app:
    build: {context: app, args: {PORT: 80}}
    ports: ['8080:80']
    deploy: {update_config: {monitor: 1s}}
"""
DOCKERFILE = """
FROM scratch
COPY busybox /bin/busybox
ARG PORT
ENV PORT=$PORT
STOPSIGNAL SIGKILL
HEALTHCHECK --interval=1s CMD ["/bin/busybox", "wget", "-qO-", "127.0.0.1"]
CMD ["/bin/busybox", "sh", "-c", "exec /bin/busybox httpd -f -p $PORT -h /www"]
COPY index.html /www/
"""


@pytest.fixture(autouse=True)
def project(workdir, monkeypatch):
    if not shutil.which("buildah"):
        pytest.skip("needs buildah")
    Path("storage.conf").write_text(f'[storage]\ndriver="vfs"\ngraphroot="{workdir}/g"\nrunroot="{workdir}/r"\n')
    monkeypatch.setenv("CONTAINERS_STORAGE_CONF", f"{workdir}/storage.conf")
    # Hides other builders, and records when a build ends.
    Path("bin").mkdir()
    for name in "docker", "podman":
        Path("bin", name).symlink_to(shutil.which("false"))
    Path("bin/buildah").write_text(
        f'#!/bin/sh -e\n{shutil.which("buildah")} "$@"\n[ "$1" != build ] || touch {workdir}/built\n')
    Path("bin/buildah").chmod(0o755)
    monkeypatch.setenv("PATH", f"{workdir}/bin", prepend=":")
    Path("app").mkdir()
    shutil.copy(shutil.which("busybox"), "app")
    Path("app/Dockerfile").write_text(DOCKERFILE)


def host(cluster):
    (name,) = [task["node"] for task in cluster.json("service ps s-app")["tasks"] if task["state"] == "running"]
    return cluster[name]


def test_own_code_is_deployed_and_survives_the_loss_of_its_machine(cluster):
    def expect_page(text, seconds=0):
        expect(text, f"curl -s -m 3 {cluster.running()[0].address}:8080/", seconds)

    for text in "first", "second":
        Path("app/index.html").write_text(text)
        cluster.apply(COMPOSE)
        expect_page(text)
    cluster.cli("apply", "unchanged")
    cluster.cli("apply --dry-run", "would be built")
    cluster.cli("image push seaworthy.local/s/app s/copy", "seaworthy.local/s/copy@sha256:")

    Path("app/index.html").unlink()
    code, output = cluster["m1"].try_cli("apply")
    assert code != 0 and "cannot build" in output, output
    assert "apt install buildah" in shell(f"PATH=/none {cluster['m1'].command} apply")[1]

    host(cluster).power_off()
    expect_page("second", 90)
    cluster.cli("service rollback s-app --wait")
    expect_page("first")


@contextlib.contextmanager
def load(cluster):
    """Requests the page from each machine, without retries. Yields (time, page or error) of each request."""
    responses, stop = [], threading.Event()

    def client(machine):
        while not stop.wait(0.1):
            try:
                page = urllib.request.urlopen(f"http://{machine.address}:8080/", timeout=20).read().decode()
            except (OSError, http.client.HTTPException) as error:
                page = f"{machine.name}: {error!r}"
                log(page)
            responses.append((time.time(), page))

    clients = [threading.Thread(target=client, args=[machine]) for machine in cluster]
    for thread in clients:
        thread.start()
    try:
        yield responses
    finally:
        stop.set()
        for thread in clients:
            thread.join()


def test_a_stack_key_deploys_a_slow_and_a_broken_version_without_downtime(new_cluster, monkeypatch):
    cluster = new_cluster(1)
    monkeypatch.setenv("SEAWORTHY_API_KEY", cluster.json("api-key create ci --grant operate:stack/s")["key"])
    Path("app/index.html").write_text("page")
    cluster.apply(COMPOSE)
    with load(cluster) as responses:
        # Longer than the proxy holds a connection.
        Path("app/Dockerfile").write_text(DOCKERFILE.replace("exec ", "/bin/busybox sleep 12; exec "))
        cluster.apply(COMPOSE)
        Path("app/Dockerfile").write_text(DOCKERFILE.replace("exec ", "exit 1; "))
        code, output = cluster["m1"].try_cli("apply --wait --wait-timeout 60s")
        assert code != 0 and "s-app updated" in output, output
        time.sleep(2)
    assert {page for _, page in responses} == {"page"}


def test_all_forms_of_an_archive_are_pushed_and_a_mistyped_reference_is_refused(new_cluster):
    (machine,) = cluster = new_cluster(1)
    Path("app/index.html").write_text("page")
    expect("", "buildah build -t app --build-arg PORT=80 app && buildah push app docker-archive:docker.tar"
               " && buildah push --compression-format zstd app oci-archive:oci.tar && gzip -k docker.tar")
    for number, source in enumerate(["docker.tar", "docker.tar.gz", "- < oci.tar", "<(cat oci.tar)"]):
        pushed = machine.json(f"image push {source} s{number}/app")
        assert pushed["sent_bytes"] > 0
    compose = "name: s\nservices: {app: {image: '%s', ports: ['8080:80']}}"
    cluster.apply(compose % pushed["image"])
    expect("page", f"curl -s -m 3 {machine.address}:8080/", 10)
    for image in pushed["image"][:-8] + "0" * 8, pushed["image"].split("@")[0]:
        Path("compose.yaml").write_text(compose % image)
        code, output = machine.try_cli("apply")
        assert code != 0 and "does not exist" in output, output
    assert cluster.json("service inspect s-app")["version"] == 1


def test_fifty_deployments_under_load_fail_no_request_and_fill_no_disk(new_cluster, monkeypatch):
    """Run it with -s for the figures. All versions together are larger than a disk's usable space."""
    cluster = new_cluster(disk_bytes=800 * MIB)
    Path("app/Dockerfile").write_text(DOCKERFILE.replace("COPY index.html", "COPY bundle index.html"))
    built, used_mib = {}, []

    def deploy(version):
        Path("app/index.html").write_text(f"version {version}")
        Path("app/bundle").write_bytes(bytes([version + 1]) * (6 * MIB))
        cluster.apply(COMPOSE)
        built[f"version {version}"] = Path("built").stat().st_mtime
        used_mib.append(max(shutil.disk_usage(machine.data).used for machine in cluster) // MIB)
        log(f"version {version}: the fullest disk has {used_mib[-1]} MiB")

    deploy(0)
    for machine in cluster:
        expect("version 0", f"curl -s -m 3 {machine.address}:8080/", 10)
    with load(cluster) as responses:
        for version in range(1, 51):
            deploy(version)
    failed = [page for _, page in responses if page not in built]
    first_served = {page: at for at, page in reversed(responses)}
    delays = [first_served[page] - at for page, at in list(built.items())[1:]]
    log(f"{len(failed)} of {len(responses)} requests failed; from the end of a build until it serves: "
        f"min {min(delays):.1f} s, median {statistics.median(delays):.1f} s, max {max(delays):.1f} s")
    assert not failed
    # Without collection, the last 15 versions would add 90 MiB.
    assert max(used_mib[-15:]) < max(used_mib[:-15]) + 20, used_mib
    cluster.cli("kv put still writable")

    host(cluster).power_off()
    lost = time.monotonic()
    expect("version 50", f"curl -s -m 3 {cluster.running()[0].address}:8080/", 90)
    log(f"serving again {time.monotonic() - lost:.0f} s after the loss of its machine")
