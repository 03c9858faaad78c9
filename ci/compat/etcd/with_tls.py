"""Mutual TLS with the operator's own authority, on the ports for etcd and for Kafka."""

import contextlib
import http.client
import socket
import ssl
import struct
import subprocess

from servers import PORT, Servers, get, output, post, url, wait_for


def etcdctl(name, *words):
    command = ["etcdctl", "--endpoints", url(endpoint), "--command-timeout=60s", *servers.flags(name), *words]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout


def connect(port, context):
    plain = socket.create_connection(("127.0.0.1", port), 60)
    return context.wrap_socket(plain, server_hostname="127.0.0.1") if context else plain


def kafka_answers(context):
    """Asks for the metadata, without SASL."""
    with contextlib.suppress(OSError), connect(PORT, context) as stream:
        stream.sendall(struct.pack(">ihhihi?", 15, 3, 4, 77, 0, 0, False))
        return stream.makefile("rb").read(8)[4:] == struct.pack(">i", 77)


def answers(connection):
    with contextlib.suppress(OSError, http.client.HTTPException):
        connection.request("GET", "/version")
        return b"etcdserver" in connection.getresponse().read()


def https(context):
    return http.client.HTTPSConnection(endpoint, context=context) if context else http.client.HTTPConnection(endpoint)


def server_name():
    with connect(PORT, servers.context("root")) as stream:
        return stream.getpeercert()["subject"][0][0][1]


with Servers() as servers:
    [endpoint] = servers.managers(1, security="certificate", flags=[f"--kafka=127.0.0.1:{PORT}"])
    assert post(endpoint, "cluster/member/list")["members"][0]["clientURLs"] == [f"https://{endpoint}"]
    assert get(endpoint, "/readyz") == get(endpoint, "/livez") == "ok\n"
    assert "seaworthy_" in get(endpoint, "/metrics")

    # A certificate has the permissions of the oldest valid key of its user.
    assert "no valid API key" in etcdctl("shop", "get", "shop/a")
    assert not kafka_answers(servers.context("shop"))
    first = servers.create_key("shop", "--grant=operate:key/shop/")
    servers.create_key("shop", "--grant=operate:key/bank/")
    assert etcdctl("shop", "lock", "shop/lock", "echo", "held") == "held\n"
    assert "permission denied" in etcdctl("shop", "put", "bank/a", "1")
    servers.certificate("two", common_name="root/CN=shop")
    assert "permission denied" in etcdctl("two", "put", "bank/a", "1")
    servers.certificate("colon", common_name="system:shop")
    assert "another common name" in etcdctl("colon", "get", "shop/a")
    servers.seaworthy("api-key", "revoke", first["id"])
    assert etcdctl("shop", "put", "bank/a", "1") == "OK\n"
    assert "permission denied" in etcdctl("shop", "put", "shop/a", "1")

    # Refused: plain text, no certificate, and the right name from another authority.
    servers.certificate("forged", "other", common_name="root")
    assert not answers(https(None)) and not kafka_answers(None)
    for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
        bare = ssl.create_default_context(cafile=f"{servers.dir}/ca.crt")
        for context, is_accepted in ((servers.context("shop"), True), (servers.context("forged"), False), (bare, False)):
            context.minimum_version = context.maximum_version = version
            assert bool(answers(https(context))) == bool(kafka_answers(context)) == is_accepted, version

    # Broken files change nothing. Renewed ones are used, and open connections stay.
    opened, forged = https(servers.context("root")), servers.context("forged")
    assert answers(opened)
    servers.write("server.key", "broken")
    wait_for("a warning", lambda: "keeping the previous" in servers.log("n1"))
    assert server_name() == "server"
    servers.certificate("server", common_name="renewed")
    wait_for("the new certificate", lambda: server_name() == "renewed")
    assert answers(opened)

    # They end with their authority.
    output("cp", "other.crt", "ca.crt", cwd=servers.dir)
    wait_for("the new authority", lambda: answers(https(forged)))
    assert not answers(opened)
print("mutual TLS: as expected")
