"""A labelled container stays closed without each thing that its protection might depend on."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager

from containers.example import EXTRA
from containers.labels import docker
from containers.neighbor import AGENT, REDIS, REPORT_SECONDS, SYNC, NeighborStory
from containers.shell import works
from containers.stack import ASK_SECONDS, PROJECT

TOKEN_FILE = "/run/lictor/sync.token"
SPARE = f"{PROJECT}/spare"


class OutagesStory(NeighborStory):
    """Each thing is removed while the example's Redis runs, and before another Redis starts.

    The method that removes it yields what the doctor must name if the new container then stays
    open, which is a gap that security.md states. Otherwise it yields ``None``.
    """

    def scenes(self) -> None:
        """The included agent is the only server."""
        for name, without in {
            "agent": self.without_agent,
            "token": self.without_token,
            "sidecar": self.without_sidecar,
            "sync": self.without_sync,
            "image": self.without_image,
        }.items():
            with self.steps(f"no {name}: the neighbor gets in only through a reported gap"):
                self.until("no finding", lambda: "docker-mesh" not in self.doctor())
                with without() as cause:
                    docker("rm", "--force", f"{REDIS}-lictor-sidecar")
                    new = self.start_redis(f"no-{name}")
                    if cause:
                        self.expect_reported_gap(new, cause)
                    else:
                        self.until_closed(new)
                    self.expect_no_entry()
            with self.steps(f"the {name} is back: all is closed, and traffic returns"):
                self.until_closed(new)
                self.until("traffic", self.is_meshed)
                self.expect_no_entry()
                del self.closed_since[new]
                docker("rm", "--force", new)

    def expect_reported_gap(self, container: str, cause: str) -> None:
        """The container has just started."""
        began = time.time()
        self.until(
            f"the doctor names {cause}",
            lambda: bool(re.search(f"(?s)docker-mesh.*{cause}", self.doctor())),
            seconds=REPORT_SECONDS,
            source=self.doctor,
        )
        self.until("a call gets in", lambda: any(it for _, it in self.calls(container, began)))

    @contextmanager
    def without_agent(self) -> Iterator[None]:
        """The sync starts without it too."""
        docker("stop", AGENT)
        docker("restart", SYNC)
        yield
        docker("start", AGENT)

    @contextmanager
    def without_token(self) -> Iterator[None]:
        """The token is deleted, and the sync starts without its file. The agent makes a new one."""
        own = self.operate("acl", "token", "read", "-self", f"-token-file={TOKEN_FILE}")
        accessor = re.findall(r"AccessorID: +(\S+)", own)[0]
        self.operate("acl", "token", "delete", f"-accessor-id={accessor}")
        docker("exec", AGENT, "rm", TOKEN_FILE)
        docker("restart", SYNC)
        yield
        docker("restart", AGENT)

    @contextmanager
    def without_sidecar(self) -> Iterator[str]:
        """Another container has the name of the new one's sidecar."""
        name = f"{PROJECT}-no-sidecar"
        docker("create", f"--name={name}-lictor-sidecar", f"--label={EXTRA}", self.image(), "true")
        yield name
        docker("rm", f"{name}-lictor-sidecar")

    @contextmanager
    def without_sync(self) -> Iterator[str]:
        """Kill the sync, which then has no time to report its own end."""
        docker("kill", SYNC)
        yield "sync"
        docker("start", SYNC)

    @contextmanager
    def without_image(self) -> Iterator[str | None]:
        """A build takes the image's ID, unless the engine keeps that, and then its name goes."""
        id_, name = docker("inspect", "--format={{.Image}} {{.Config.Image}}", SYNC).split()
        self.stack.build_again()
        docker("tag", name, SPARE)
        docker("rmi", name)
        try:
            is_kept = works("docker", "image", "inspect", id_, seconds=ASK_SECONDS)
            yield None if is_kept else "image"
        finally:
            docker("tag", SPARE, name)
            docker("rmi", SPARE)
