"""A labelled container stays closed without each thing that its protection might depend on."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager

from containers.example import AGENT, PROXY, SYNC
from containers.labels import docker
from containers.neighbor import REPORT_SECONDS, NeighborStory
from containers.stack import PROJECT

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
            "proxy": self.without_proxy,
            "sync": self.without_sync,
            "image": self.without_image,
        }.items():
            with self.steps(f"no {name}: the neighbor gets in only through a reported gap"):
                self.until("no finding", lambda: "docker-mesh" not in self.doctor())
                with without() as cause:
                    if name != "proxy":  # it must also start without the thing
                        docker("restart", PROXY)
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
    def without_proxy(self) -> Iterator[str]:
        """Kill the proxy with its parent."""
        docker("kill", PROXY)
        yield "lictor-proxy"
        docker("start", PROXY)

    @contextmanager
    def without_sync(self) -> Iterator[str]:
        """Kill the sync, which then has no time to report its own end."""
        docker("kill", SYNC)
        yield "sync"
        docker("start", SYNC)

    @contextmanager
    def without_image(self) -> Iterator[None]:
        """A build takes the image's ID, unless the engine keeps that, and then its name goes."""
        name = docker("inspect", "--format={{.Config.Image}}", SYNC).strip()
        self.stack.build_again()
        docker("tag", name, SPARE)
        docker("rmi", name)
        try:
            yield
        finally:
            docker("tag", SPARE, name)
            docker("rmi", SPARE)
