"""`what-if` and exports know the configuration of images, and never advise splitting data."""
import json
import tomllib

from harness import binary, registry, run


def push_cache():
    registry.push(
        "library/valkey:1", Cmd=["sleep", "9999"], StopSignal="SIGKILL", Volumes={"/data": {}},
        ExposedPorts={"6379/tcp": {}, "53/udp": {}}, Healthcheck={"Test": ["CMD", "true"]},
    )


def test_an_image_is_inspected_without_a_cluster(workdir):
    push_cache()
    output = run(binary(), "image", "inspect", "--output", "json", "valkey:1")
    image = json.loads(output)["images"]["valkey:1"]
    assert (image["volumes"], image["ports"]) == (["/data"], [6379])
    assert image["health"]["check"] == {"exec": {"command": ["true"]}}


def test_a_cache_gets_a_tmpfs_and_its_replicas_are_a_risk(cluster):
    push_cache()
    cluster.apply("name: t\nservices: {one: {image: 'valkey:1'}, two: {image: 'valkey:1', scale: 2}}")
    output = cluster.cli("cluster what-if --accept service/t-one --accept service/t-two --output json")
    risks = {risk["name"]: risk for risk in json.loads(output)["risks"]}
    assert "tmpfs" in risks["service/t-one"]["advice"]
    assert "separate data" in risks["service/t-two"]["advice"]
    assert not any(risk["commands"] for risk in risks.values())

    exported = tomllib.loads(cluster.cli("cluster export"))["service"][0]
    assert exported["expose"] == [6379] and "health" in exported
    assert "unread_image" not in exported
