"""A stack depends on one machine, and predictions know who needs whom."""

import json
import tomllib

from harness import registry

STACK = """
name: s
services:
  db: {image: site, volumes: ['rows:/data']}
  queue: {image: site, volumes: ['jobs:/data']}
  app:
    image: site
    volumes: ['files:/data']
    depends_on: [db, queue]
    deploy: {placement: {constraints: [node.hostname == m3]}}
  web: {image: site, environment: {BACKEND: 'http://app:81'}, deploy: {replicas: 3}}
  broker1: &broker {image: site, environment: {SEEDS: 'broker1,broker2'}}
  broker2: *broker
  broker3: *broker
volumes: {rows: , jobs: , files: }
"""


def test_a_stack_goes_where_its_last_service_fits_and_keeps_its_dependencies(cluster):
    def machines(*names):
        return {task["node"] for name in names for task in cluster.json(f"service ps s-{name}")["tasks"]}

    def what_if(flags):
        return json.loads(cluster.cli(f"cluster what-if {flags} --output json || [ $? = 7 ]"))

    registry.push("library/site:latest", registry.Layer(), Cmd=["sh", "-c", "trap exit TERM; httpd -f & wait"])
    cluster.apply(STACK)
    assert machines("db", "queue", "app") == {"m3"}
    assert machines("web") == machines("broker1", "broker2", "broker3") == {"m1", "m2", "m3"}
    assert what_if("")["stacks"] == [{"name": "s", "fatal_machines": ["m3"]}]
    assert "service/s-web" in what_if("--down m3")["outages"]

    services = tomllib.loads(cluster.json("cluster export")["toml"])["service"]
    needs = {service["name"]: service.get("depends_on") for service in services}
    assert (needs["s-web"], needs["s-app"]) == (["s-app:81"], ["s-db", "s-queue"])
    # The services that were placed for its sake do not change with it.
    assert cluster.apply(STACK.replace("== m3", "!= m1")).count("unchanged") == 6
