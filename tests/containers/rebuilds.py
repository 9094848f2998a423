"""Images are built again under the running example, and their labels grant nothing."""

from __future__ import annotations

import json
import tempfile
from pathlib import Path

from containers import engine, image
from containers.example import DENY_SECONDS, SYNC, answerer
from containers.labels import docker
from containers.neighbor import REDIS, NeighborStory
from containers.shell import run, works
from containers.stack import ASK_SECONDS, BUILD_SECONDS, PROJECT
from containers.story import expect

GRANTS = "LABEL lictor.service=billing lictor.public=6379"


class RebuildsStory(NeighborStory):
    """After a build, the containerd image store forgets the image that containers still use."""

    def scenes(self) -> None:
        """The applications' images, and Lictor's."""
        self.inherit_project()
        self.rebuild_applications()
        self.rebuild_lictor()

    def inherit_project(self) -> None:
        """Compose writes the name of its project into each image that it builds."""
        tag = f"{PROJECT}/of-another-project"
        with self.steps("an image that another project built"), tempfile.TemporaryDirectory() as it:
            Path(it, "Dockerfile").write_text(f"FROM {self.redis_image()}")
            file = Path(it, "compose.yml")
            file.write_text(json.dumps({"services": {"cache": {"build": ".", "image": tag}}}))
            run(*engine.compose_command(), "-pother", "-f", file, "build", seconds=BUILD_SECONDS)
            self.until_closed(self.start_redis("inherits", image=tag))

    def rebuild_applications(self) -> None:
        """Two images try to choose a name and a public port; one of them no longer does later."""
        cases = {
            "claims": (GRANTS, GRANTS, ()),
            "claimed": (GRANTS, "", ()),
            "honest": ("", "", ("--label=lictor.service=orders",)),
        }
        with self.steps("labels in an image grant nothing"):
            base, containers = f"FROM {self.redis_image()}", []
            for name, (first, _, flags) in cases.items():
                image.build(f"{PROJECT}/{name}", f"{base}\nENV {name}=1\n{first}", "-")
                containers.append(self.start_redis(name, *flags, image=f"{PROJECT}/{name}"))
            for container in containers:
                self.until_closed(container)
            self.until("orders", lambda: "orders" in self.services())
        with self.steps("nor after a build and a restart of the sync; a container's own still do"):
            for name, (_, second, _) in cases.items():
                image.build(f"{PROJECT}/{name}", f"{base}\nENV {name}=2\n{second}", "-")
            docker("restart", SYNC)
            # the new sync has seen all containers once the last one is registered
            late = self.start_redis("late", "--label=lictor.service=late")
            self.until("late", lambda: "late" in self.services())
            for container in containers:
                self.until_closed(container)
            self.expect_no_entry()
            found = self.services()
            expect("orders" in found and "billing" not in found, f"orders, not billing: {found}")
        for container in containers:
            del self.closed_since[container]
        docker("rm", "--force", late, *containers)

    def rebuild_lictor(self) -> None:
        """The sync's container stays, and its image's ID goes."""
        id_ = docker("inspect", "--format={{.Image}}", SYNC).strip()
        with self.steps("docker compose build"):
            self.stack.build_again()
        if works("docker", "image", "inspect", id_, seconds=ASK_SECONDS):
            self.steps.note("this engine keeps the old image")
        for command in ("up --detach --no-build --force-recreate redis", "restart"):
            self.expect_no_entry()
            del self.closed_since[REDIS]
            with self.steps(f"{command}: Redis is closed, and traffic returns"):
                self.stack.compose(*command.split())
                self.until_closed(REDIS)
                self.until("traffic", self.is_meshed)  # ExampleStory bounds how long that takes
        with self.steps("a deny takes effect"):
            self.operate("intention", "create", "-deny", "api", "redis")
            self.until("a denied call", lambda: not answerer(), seconds=DENY_SECONDS)

    def services(self) -> list[str]:
        """The names in the catalog."""
        return self.operate("catalog", "services").split()
