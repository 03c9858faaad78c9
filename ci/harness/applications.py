"""Applications to keep alive: each has its images, a Compose file, and a client that checks writes.

The images are made from Debian's packages. `ci/nightly survive` installs them.
"""

import glob
import json
import urllib.error
import urllib.request

from . import Failure, registry
from .registry import Layer

TIMEOUT_SECONDS = 2

# Neither pool has a timeout, as is the default: only the cluster can end a dead connection.
SERVER = """
import http.server, json, os, signal, redis
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
cache, database = redis.Redis.from_url(os.environ["REDIS_URL"]), None
if "DATABASE_URL" in os.environ:
    from sqlalchemy import create_engine, text
    database = create_engine(os.environ["DATABASE_URL"])

def sql(statement, **values):
    with database.begin() as connection:
        result = connection.execute(text(statement), values)
        return result.scalars().all() if result.returns_rows else None

class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def do_GET(self):
        action, _, number = self.path[1:].partition("/")
        try:
            status, body = 200, cache.incr("visits")
            if action == "install":
                sql("create table if not exists orders(id integer primary key)")
            elif action == "order":
                sql("insert into orders values (:id)", id=int(number))
                body = sql("select id from orders where id = :id", id=int(number))
            elif action == "orders":
                body = sql("select id from orders")
        except Exception as error:
            status, body = 500, repr(error)
        body = json.dumps(body).encode()
        self.send_response_only(status)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)
    do_POST = do_GET

http.server.socket.getfqdn = str
http.server.ThreadingHTTPServer.request_queue_size = 128
http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
"""
WP_CONFIG = """<?php
foreach (['DB_HOST' => getenv('WORDPRESS_DB_HOST'), 'DB_NAME' => 'blog', 'DB_USER' => 'root',
          'DB_PASSWORD' => '', 'DISABLE_WP_CRON' => true, 'WP_HTTP_BLOCK_EXTERNAL' => true]
         as $name => $value) define($name, $value);
$table_prefix = 'wp_';
require_once ABSPATH . 'wp-settings.php';
"""
# WordPress does not sync uploads, so a power loss would lose the latest ones on any platform.
WP_PLUGIN = """<?php
add_filter('determine_current_user', fn() => wp_installing() ? 0 : 1, 99);
add_filter('pre_wp_mail', '__return_true');
add_filter('wp_handle_upload', fn($upload) => fsync(fopen($upload['file'], 'a')) ? $upload : die());
"""


class Application:
    """`name` is that of the stack. Clients call its service `web` at `address` and `port`."""

    interval_seconds = 0.2

    def __init__(self, address):
        self.url = f"http://{address}:{self.port}"

    def http(self, path, body=None, headers=None, timeout=TIMEOUT_SECONDS):
        request = urllib.request.Request(self.url + path, body, headers or {})
        with urllib.request.urlopen(request, timeout=timeout) as response:
            return response.read()

    def install(self):
        """Prepares the database. Can be repeated."""

    def request(self, number):
        """Writes `number`, if the application stores data, and reads. Raises on a failure."""
        self.http("/")

    def lost(self, numbers):
        """Those of the acknowledged `numbers` that the application no longer has."""
        return set()


class Blog(Application):
    """WordPress with uploads, and MariaDB."""

    name, port, interval_seconds = "blog", 8081, 0.4
    compose = """
services:
  web:
    image: wordpress
    ports: ["8081:80"]
    environment: {WORDPRESS_DB_HOST: db}
    volumes: ["uploads:/usr/share/wordpress/wp-content/uploads"]
  db:
    image: mariadb
    volumes: ["db:/var/lib/mysql"]
volumes: {uploads: {}, db: {}}
"""

    @staticmethod
    def push_images():
        home, extensions = "/usr/share/wordpress", "mysqlnd mysqli ctype xml dom".split()
        php = Layer().copy("/usr/bin/php", "/usr/share/zoneinfo/UTC", f"{home}/**/*.php", f"{home}/**/*.json")
        php.copy(*(f"/usr/lib/php/*/{name}.so" for name in [*extensions, "opcache"]))
        php.copy("/usr/share/php/getid3/*.php")
        site = Layer().add(f"{home}/wp-config.php", WP_CONFIG).dirs(f"{home}/wp-content/uploads")
        site.add(f"{home}/wp-content/mu-plugins/test.php", WP_PLUGIN)
        command = ["php", "-dzend_extension=opcache", "-ddisplay_errors=0",
                   *(f"-dextension={name}" for name in extensions), "-S", "0.0.0.0:80", "-t", home]
        registry.push("library/wordpress:latest", php, site, ExposedPorts={"80/tcp": {}},
                      Cmd=["sh", "-c", f"trap exit TERM; PHP_CLI_SERVER_WORKERS=4 {' '.join(command)} & wait"])
        registry.push_mariadb()

    def install(self):
        form = b"weblog_title=blog&user_name=ann&admin_email=ann@example.com"
        self.http("/wp-admin/install.php?step=2", form, timeout=120)

    def request(self, number):
        headers = {"Content-Type": "text/plain", "Content-Disposition": f"attachment; filename=n{number}.txt"}
        upload = json.loads(self.http("/?rest_route=/wp/v2/media", b"%d" % number, headers))
        if self.content(upload) != number:
            raise Failure(f"the upload {number} cannot be read")

    def content(self, upload):
        try:
            text = self.http(upload["source_url"].removeprefix(self.url))
        except urllib.error.HTTPError:
            return None
        return int(text) if text.isdigit() else None

    def lost(self, numbers):
        uploads, query = [], "/?rest_route=/wp/v2/media&_fields=source_url&orderby=id&per_page=100"
        while page := json.loads(self.http(f"{query}&offset={len(uploads)}", timeout=30)):
            uploads += page
        return numbers - set(map(self.content, uploads))


class Visits(Application):
    """Three replicas with pooled connections to one Redis without a volume."""

    name, port = "visits", 8082
    compose = """
services:
  web:
    image: visits
    ports: ["8082:8000"]
    environment: {REDIS_URL: "redis://cache:6379"}
    deploy: {replicas: 3}
  cache:
    image: redis:alpine
    tmpfs: [/data]
"""
    modules = ["redis", "async_timeout", "packaging"]

    @classmethod
    def push_images(cls):
        library = max(glob.glob("/usr/lib/python3.*"))
        layer = Layer().add("server.py", SERVER).copy("/usr/bin/python3")
        layer.copy(*(f"{library}/**/*.{ending}" for ending in ["py", "pyc"]), f"{library}/lib-dynload/*")
        layer.copy(*(f"/usr/lib/python3/dist-packages/{name}/**" for name in cls.modules))
        registry.push(f"library/{cls.name}:latest", layer, Cmd=["/usr/bin/python3", "/server.py"],
                      ExposedPorts={"8000/tcp": {}})
        registry.push_redis()


class Shop(Visits):
    """Three replicas with SQLAlchemy's pool, PostgreSQL and Redis."""

    name, port = "shop", 8083
    compose = """
services:
  web:
    image: shop
    ports: ["8083:8000"]
    environment:
      DATABASE_URL: postgresql://postgres:secret@db/postgres
      REDIS_URL: redis://cache:6379
    depends_on: [db, cache]
    deploy: {replicas: 3}
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: secret}
    volumes: ["db:/var/lib/postgresql/data"]
  cache:
    image: redis:alpine
volumes: {db: {}}
"""
    modules = [*Visits.modules, "sqlalchemy", "psycopg2"]

    @classmethod
    def push_images(cls):
        super().push_images()
        registry.push_postgres()

    def install(self):
        self.http("/install", b"")

    def request(self, number):
        if json.loads(self.http(f"/order/{number}", b"")) != [number]:
            raise Failure(f"the order {number} cannot be read")

    def lost(self, numbers):
        return numbers - set(json.loads(self.http("/orders", timeout=30)))


class Site(Application):
    """One replica of a web server, without a volume."""

    name, port = "site", 8084
    compose = """
services:
  web:
    image: site
    ports: ["8084:80"]
"""

    @staticmethod
    def push_images():
        registry.push("library/site:latest", Layer().add("www/index.html", "hello"), ExposedPorts={"80/tcp": {}},
                      Cmd=["sh", "-c", "trap exit TERM; httpd -f -h /www & wait"])


APPLICATIONS = {application.name: application for application in [Blog, Shop, Visits, Site]}
