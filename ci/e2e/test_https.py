"""Routes with a certificate: redirects from HTTP, and HTTP/2 to tasks that speak only HTTP/1.1."""

import hashlib
import os
from pathlib import Path

from harness import expect, registry

COMPOSE = """
name: shop
services:
  web:
    image: app
    x-routes: [{host: shop.test, target: 80, certificate: tls}]
secrets: {tls: {file: tls.pem}}
"""
ECHO = """#!/bin/sh
printf 'Content-Type: text/plain\\r\\n\\r\\n'
echo "$SERVER_PROTOCOL $HTTP_HOST $HTTP_X_FORWARDED_PROTO $HTTP_COOKIE"
head -c "${CONTENT_LENGTH:-0}" | sha256sum
"""


def test_browsers_are_redirected_and_get_http2(cluster):
    data = os.urandom(5_000_000)
    Path("data").write_bytes(data)
    digest = hashlib.sha256(data).hexdigest()
    layer = registry.Layer().dirs("www", "www/cgi-bin").add("www/cgi-bin/echo", ECHO).add("www/data", data)
    registry.push("library/app:latest", layer, Cmd=["sh", "-c", "trap exit TERM; httpd -f -h /www & wait"])
    create = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=shop.test -keyout key.pem"
    expect("", f"{create} -out chain.pem && cat chain.pem key.pem > tls.pem")
    cluster.apply(COMPOSE)

    for machine in cluster:
        curl = f"curl -s -m 30 --cacert chain.pem --resolve *:443:{machine.address} --resolve *:80:{machine.address}"
        report = "-o /dev/null -w '%{http_version} %{http_code} %{url_effective}'"
        expect("2 200 https://shop.test/data?a", f"{curl} -L {report} 'http://shop.test/data?a'", 30)
        expect(digest, f"{curl} https://shop.test/data | sha256sum")

        post = f"{curl} -H 'cookie: a=1' -H 'cookie: b=2' --data-binary @data https://shop.test/cgi-bin/echo"
        assert expect("", post).split("\n") == ["HTTP/1.1 shop.test https a=1; b=2", f"{digest}  -"]
        expect("1.1 200", f"{curl} --http1.1 {report} https://shop.test/data")
        expect("2 200", f"{curl} --head {report} https://shop.test/data")

        # Twenty streams of one connection.
        parallel = f"{curl} --parallel --no-progress-meter -o 'copy-#1' -w '%{{num_connects}}' 'https://shop.test/data?[1-20]'"
        assert expect("", parallel).count("1") == 1
        assert expect("", "sha256sum copy-* | cut -c-64 | uniq -c").split() == ["20", digest]
