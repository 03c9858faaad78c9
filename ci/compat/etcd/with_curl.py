"""curl and etcdctl over TLS, with an API key that may use only some keys."""

import json
import re

from servers import Servers, b64, output


def curl(path, token, **body):
    command = ["curl", "-sSk", "-m", "30", "-H", f"Authorization: {token}", "-d", json.dumps(body)]
    return json.loads(output(*command, f"https://{endpoint}/v3/{path}"))


def create_key(*words):
    return re.search(r"swk-\S+", servers.seaworthy("api-key", "create", *words))[0]


with Servers() as servers:
    [endpoint] = servers.managers(1, security="password")
    admin, shop = create_key("ann", "--all"), create_key("shop", "--grant", "operate:key/shop/")

    name = shop.split("-")[1]
    token = curl("auth/authenticate", "", name=name, password=shop)["token"]
    assert "header" in curl("kv/put", token, key=b64("shop/a"), value=b64("1"))
    tls = ["--endpoints", f"https://{endpoint}", "--insecure-skip-tls-verify", "--insecure-transport=false"]
    assert output("etcdctl", *tls, "--user", f"{name}:{shop}", "get", "shop/a") == "shop/a\n1\n"

    leader = curl("election/campaign", admin, name=b64("bank"))["leader"]
    for path in (
        "kv/range", "lock/lock", "lock/unlock", "election/campaign", "election/proclaim",
        "election/resign", "election/leader", "election/observe", "maintenance/snapshot",
    ):  # fmt: skip
        answer = curl(path, token, leader=leader, **leader)
        assert "etcdserver: permission denied" in str(answer["error"]), (path, answer)
