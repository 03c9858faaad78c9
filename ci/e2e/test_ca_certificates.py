"""Without the machine's CA certificates, errors name the missing package."""

import http.server
import json
import os
import threading
from pathlib import Path

import pytest

from harness import binary, expect, registry, shell
from harness.network import GATEWAY

pytestmark = pytest.mark.smoke


class EmptyBucket(http.server.BaseHTTPRequestHandler):
    """Also accepts webhooks."""

    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(b"<ListBucketResult></ListBucketResult>")

    do_POST = do_GET


@pytest.fixture
def plain_server(lan):
    with http.server.ThreadingHTTPServer((GATEWAY, 0), EmptyBucket) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://{GATEWAY}:{server.server_port}"
        server.shutdown()


@pytest.fixture
def install_certificates(workdir, monkeypatch):
    """Leaves new processes without CA certificates, until the returned function is called."""
    trusted = Path(os.environ["SSL_CERT_FILE"]).read_text()
    monkeypatch.setenv("SSL_CERT_FILE", f"{workdir}/roots.pem")
    return lambda: Path("roots.pem").write_text(trusted)


def test_s3_needs_them_only_with_tls(install_certificates, plain_server):
    variables = "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b AWS_ALLOW_HTTP=true"
    command = f"{binary()} backup ls --storage s3://bucket"
    expect("", f"{variables} AWS_ENDPOINT_URL={plain_server} {command}")

    code, output = shell(f"{variables} {command}")
    assert code and "install ca-certificates" in output, output


def test_pulls_and_webhooks_name_the_package(install_certificates, new_cluster, plain_server):
    (machine,) = new_cluster(size=1)
    machine.cli(f"webhook set plain {plain_server}")
    machine.cli("webhook test plain", "accepted")
    machine.cli(f"webhook set secure https://{GATEWAY}")
    code, output = machine.try_cli("webhook test secure")
    assert code and "install ca-certificates" in output, output

    registry.push("library/idle:latest", Cmd=["sleep", "999"], StopSignal="SIGKILL")
    host = f"{GATEWAY}:5000"
    (machine.home / ".config/seaworthy/registries.toml").write_text(f"plain_http = ['{host}']")
    Path("login.json").write_text(json.dumps({"auths": {host: {"auth": registry.AUTH}}}))
    machine.cli("secret create login --from-stdin < login.json")
    machine.cli(f"service create plain --image {host}/library/idle --registry-secret login")
    machine.cli("service create secure --image idle")
    for name in "plain", "secure":
        machine.cli(f"service ps {name} --output json", "install ca-certificates", seconds=90)

    install_certificates()
    for name in "plain", "secure":
        machine.cli(f"service ls | grep {name}", "1/1", seconds=90)
