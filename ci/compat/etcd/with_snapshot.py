"""The file of `etcdctl snapshot save` restores a cluster."""

import os
import shutil

from servers import Servers, b64, output, post

with Servers() as servers:
    [endpoint] = servers.managers(1)
    # The snapshot needs several messages.
    values = {b64(name): b64(os.urandom(400_000).hex()) for name in "abcd"}
    for key, value in values.items():
        post(endpoint, "kv/put", key=key, value=value)
    storage = f"{servers.dir}/backups"
    os.mkdir(storage)
    output("etcdctl", "--endpoints", endpoint, "snapshot", "save", f"{storage}/one.backup")
    servers.kill("n1")
    shutil.rmtree(f"{servers.dir}/n1")
    servers.seaworthy("backup", "restore", "--storage", storage, "--config", f"{servers.dir}/n1.toml")
    servers.start("n1")
    servers.wait_until_healthy()
    found = post(endpoint, "kv/range", key=b64("a"), range_end=b64("z"))["kvs"]
    assert {one["key"]: one["value"] for one in found} == values
