"""An S3 bucket in memory, whose policy lets only one access key delete."""

import contextlib
import http.server
import threading
import urllib.parse

from . import network

PORT = 9000
PRUNER = "pruner"


@contextlib.contextmanager
def serve():
    """Serves `s3://bucket` on the gateway. Yields its objects by name."""
    server = http.server.ThreadingHTTPServer((network.GATEWAY, PORT), Handler)
    server.objects, server.parts = {}, {}
    threading.Thread(target=server.serve_forever, daemon=True).start()
    try:
        yield server.objects
    finally:
        server.shutdown()
        server.server_close()


def variables(access_key):
    return {"AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": "the-secret", "AWS_REGION": "here",
            "AWS_ENDPOINT_URL": f"http://{network.GATEWAY}:{PORT}", "AWS_ALLOW_HTTP": "true"}


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def parse(self):
        url = urllib.parse.urlsplit(self.path)
        name = urllib.parse.unquote(url.path).removeprefix("/bucket").removeprefix("/")
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        return name, dict(urllib.parse.parse_qsl(url.query, True)), body

    def reply(self, status, body=b"", content_range=None):
        body = body.encode() if isinstance(body, str) else body
        self.send_response_only(status)
        self.send_header("Content-Length", len(body))
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", self.date_time_string())
        if content_range:
            self.send_header("Content-Range", content_range)
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self):
        name, query, _ = self.parse()
        if "uploads" in query:
            self.reply(200, "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>")
        elif "uploadId" in query:
            parts = sorted(self.server.parts.pop(name, {}).items())
            self.server.objects[name] = b"".join(part for _, part in parts)
            self.reply(200, "<CompleteMultipartUploadResult><ETag>1</ETag></CompleteMultipartUploadResult>")
        else:
            self.reply(400)

    def do_PUT(self):
        name, query, body = self.parse()
        if "partNumber" in query:
            self.server.parts.setdefault(name, {})[int(query["partNumber"])] = body
        else:
            self.server.objects[name] = body
        self.reply(200)

    def do_DELETE(self):
        name, _, _ = self.parse()
        if f"Credential={PRUNER}/" not in self.headers["Authorization"]:
            return self.reply(403, "<Error><Code>AccessDenied</Code></Error>")
        self.server.objects.pop(name, None)
        self.reply(204)

    def do_GET(self):
        name, query, _ = self.parse()
        if "list-type" in query:
            return self.reply(200, self.listing(query.get("prefix", ""), "delimiter" in query))
        content = self.server.objects.get(name)
        if content is None:
            return self.reply(404)

        first, last = map(int, self.headers["Range"].removeprefix("bytes=").split("-"))
        part = content[first:last + 1]
        self.reply(206, part, f"bytes {first}-{first + len(part) - 1}/{len(content)}")

    def listing(self, prefix, is_flat):
        rows = [f"<Contents><Key>{name}</Key><Size>{len(content)}</Size>"
                "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
                for name, content in sorted(self.server.objects.items())
                if name.startswith(prefix) and not (is_flat and "/" in name.removeprefix(prefix))]
        return f"<ListBucketResult>{''.join(rows)}</ListBucketResult>"
