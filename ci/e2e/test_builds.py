"""`build` in a Compose file, with Buildah and without a registry."""

import shutil
from pathlib import Path

import pytest

from harness import expect, shell

COMPOSE = """
name: s
services:
  app:
    build: {context: app, args: {PORT: 80}}
    ports: ['8080:80']
    deploy: {update_config: {order: start-first, monitor: 1s}}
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


@pytest.mark.skipif(not shutil.which("buildah"), reason="needs buildah")
def test_own_code_is_deployed_and_survives_the_loss_of_its_machine(cluster, workdir, monkeypatch):
    Path("storage.conf").write_text(f'[storage]\ndriver="vfs"\ngraphroot="{workdir}/g"\nrunroot="{workdir}/r"\n')
    monkeypatch.setenv("CONTAINERS_STORAGE_CONF", f"{workdir}/storage.conf")
    monkeypatch.setenv("SEAWORTHY_BUILDER", "buildah")
    Path("app").mkdir()
    shutil.copy(shutil.which("busybox"), "app")
    Path("app/Dockerfile").write_text(DOCKERFILE)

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

    (host,) = [task["node"] for task in cluster.json("service ps s-app")["tasks"] if task["state"] == "running"]
    cluster[host].power_off()
    expect_page("second", 90)
    cluster.cli("service rollback s-app --wait")
    expect_page("first")
