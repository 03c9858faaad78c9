"""Generated sequences of edits to one Compose project, for `run`.

After each edit and deployment, it observes which services have restarted, which exist, and the
files in their volumes. The same seed gives both engines the same edits.
"""

import json
import random
from pathlib import Path

from harness import registry

# A token in memory tells a restart from a container that has kept running.
ENTRY = """#!/bin/sh
trap exit TERM
cat /proc/sys/kernel/random/uuid > /dev/shm/token
sleep 9999 & wait
"""
OBSERVE = "cat /version; echo value=$VALUE; cat /config/file 2> /dev/null; ls -d /volumes/*/* 2> /dev/null"


class Project:
    """The user's file and images. Each edit returns the flags of its deployment."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.prefix = f"s{seed}"
        self.counter = 0
        self.services = {}
        self.volumes = {"shared": None}
        self.forgotten = {}
        Path("config").mkdir()
        Path("config/file").write_text("first")

        self.push("db")
        self.push("app")
        self.services["db"] = self.new_service("db", self.new_volume(), "/volumes/anonymous")
        self.services["web"] = self.new_service("app", "shared:/volumes/shared", "./data:/volumes/project")
        self.services["jobs"] = self.new_service("app", "shared:/volumes/shared")
        self.services["front"] = self.new_service("app", "./config:/config:ro")
        self.services["web"]["depends_on"] = ["db"]

    def next(self):
        self.counter += 1
        return self.counter

    def push(self, name, tag="latest"):
        layer = registry.Layer().add("entry", ENTRY).add("version", f"image-{self.next()}\n")
        registry.push(f"library/{self.prefix}-{name}:{tag}", layer, Cmd=["/entry"])
        return f"{self.prefix}-{name}:{tag}"

    def new_volume(self):
        name = f"v{self.next()}"
        self.volumes[name] = None
        return f"{name}:/volumes/{name}"

    def new_service(self, image, *volumes):
        return {"image": f"{self.prefix}-{image}:latest", "volumes": list(volumes), "environment": {"VALUE": "0"}}

    def pick(self, *names):
        return self.services[self.random.choice(names or sorted(self.services))]

    def write(self):
        file = {"services": self.services, "volumes": self.volumes}
        Path("compose.yaml").write_text(json.dumps(file))

    def nothing(self):
        pass

    def variable(self):
        self.pick()["environment"]["VALUE"] = str(self.next())

    def variable_of_a_dependency(self):
        self.services["db"]["environment"]["VALUE"] = str(self.next())

    def command(self):
        self.pick()["command"] = ["/entry", str(self.next())]

    def label(self):
        self.pick()["labels"] = {"note": str(self.next())}

    def published_port(self):
        self.services["db"]["ports"] = [f"{18100 + self.next()}:80"]

    def image_reference(self):
        self.pick("web", "jobs")["image"] = self.push("app", f"v{self.next()}")

    def moved_tag(self):
        self.push("db")

    def moved_tag_with_pull(self):
        self.push("db")
        return ["pull"]

    def new_service_with_a_volume(self):
        self.services[f"extra{self.next()}"] = self.new_service("app", self.new_volume())

    def forgotten_service(self):
        self.forgotten["jobs"] = self.services.pop("jobs")

    def removed_service(self):
        self.forgotten["jobs"] = self.services.pop("jobs")
        return ["remove-orphans"]

    def added_volume(self):
        self.pick("db", "web")["volumes"].append(self.new_volume())

    def moved_mount(self):
        volumes = self.services["db"]["volumes"]
        volumes[0] = f"{volumes[0].split(':')[0]}:/volumes/moved{self.next()}"

    def replicas(self):
        front = self.services["front"]
        front["scale"] = 3 - front.get("scale", 1)

    def replicas_with_a_volume(self):
        web = self.services["web"]
        web["scale"] = 3 - web.get("scale", 1)

    def configuration_file(self):
        Path("config/file").write_text(f"edit-{self.next()}")

    def stopped_project(self):
        return ["stop"]


EDITS = [
    Project.nothing, Project.variable, Project.variable_of_a_dependency, Project.command, Project.label,
    Project.published_port, Project.image_reference, Project.moved_tag, Project.moved_tag_with_pull,
    Project.new_service_with_a_volume, Project.forgotten_service, Project.removed_service,
    Project.added_volume, Project.moved_mount, Project.replicas, Project.replicas_with_a_volume,
    Project.configuration_file, Project.stopped_project,
]


def observe(engine, seed):
    """Yields the name of each observation, and its result."""
    project = Project(seed)
    tokens = {}

    def deploy(name, flags):
        project.write()
        engine.deploy(flags or [])
        running = engine.running()
        before = dict(tokens)
        tokens.clear()
        tokens.update({service: engine.tokens(service) for service in running})

        restarted = [service for service in running if service in before and not before[service] & tokens[service]]
        yield f"{name}: restarts", " ".join(restarted) or "none"
        yield f"{name}: services", " ".join(f"{service}*{len(tokens[service])}" for service in running)
        yield f"{name}: files", " | ".join(engine.exec_any(service, OBSERVE) for service in running)

        step = project.next()
        for service in running:
            engine.exec_any(service, f"for dir in /volumes/*; do touch $dir/{service}-{step} 2> /dev/null; done")

    yield from deploy("first deployment", [])
    for edit in project.random.sample(EDITS, len(EDITS)):
        yield from deploy(edit.__name__.replace("_", " "), edit(project))
        if project.forgotten:
            project.services.update(project.forgotten)
            project.forgotten.clear()
            yield from deploy("restored service", [])
    engine.remove()
