"""A host beside the nodes: a network namespace of its own, in which an agent can run."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from containers.shell import run

from kube.story import Story

PODS, SERVICES = "10.244.0.0/16", "10.96.0.0/16"
LICTOR = str(Path(sys.executable).with_name("lictor"))


class Host:
    """The host ``name`` at 192.168.``number``.2. The pods reach it, and it has no route yet."""

    def __init__(self, story: Story, name: str, number: int = 1) -> None:
        self.name, self.address, self.story = name, f"192.168.{number}.2", story
        self._gateway, link = f"192.168.{number}.1", f"host{number}"
        for command in (
            f"netns add {name}",
            f"link add {link} up type veth peer name eth0 netns {name}",
            f"address add {self._gateway}/24 dev {link}",
            f"-n {name} address add {self.address}/24 dev eth0",
            f"-n {name} link set eth0 up",
            f"-n {name} link set lo up",
        ):
            run("ip", *command.split(), seconds=10)

    def route(self, *networks: str) -> None:
        for each in networks or (PODS, SERVICES):
            self.run("ip", "route", "add", each, "via", self._gateway)

    def unplug(self) -> None:
        """Remove the host's network, so that its name and number are free again."""
        run("ip", "netns", "exec", self.name, "ip", "link", "delete", "eth0", seconds=10)
        run("ip", "netns", "delete", self.name, seconds=10)

    def run(self, *words: str) -> str:
        return run("ip", "netns", "exec", self.name, *words, cwd=self.story.folder, seconds=60)

    def log(self, label: str = "agent") -> Path:
        return self.story.folder / f"{self.name}-{label}.log"

    @contextmanager
    def running(self, label: str, *words: str) -> Iterator[subprocess.Popen[bytes]]:
        """A program on this host, whose output goes to :meth:`log`."""
        command, folder = ["ip", "netns", "exec", self.name, *words], self.story.folder
        with (
            self.log(label).open("ab") as sink,
            subprocess.Popen(command, cwd=folder, stdout=sink, stderr=sink) as process,
        ):
            try:
                yield process
            finally:
                process.kill()

    @contextmanager
    def enrolling(self, *flags: str) -> Iterator[None]:
        """Run an agent as the guide says. ``flags`` are for ``lictor host invite``."""
        address = self.story.get("service", "lictor")["spec"]["clusterIP"]
        invitation = self.story.folder / f"{self.name}.invitation"
        invite = "host", "invite", f"-name={self.name}", f"-address={address}:8300"
        invitation.write_text(self.story.lictor(*invite, *flags))
        given = f"-enroll-file={invitation}", f"-data-dir={self.name}", f"-retry-join={address}"
        with self.running("agent", LICTOR, "agent", *given):
            yield

    def until_ready(self) -> None:
        """Wait until the agent is a member, and reaches a leader."""
        ready = "curl", "-sS", "--fail-with-body", "http://127.0.0.1:8500/v1/lictor/ready"
        self.story.until(f"the agent of {self.name}", lambda: self.run(*ready), lambda _: True)


@contextmanager
def enrolled_host(story: Story, name: str, *flags: str, number: int = 1) -> Iterator[Host]:
    """A host that routes to the pods, and whose agent is ready at 127.0.0.1:8500."""
    host = Host(story, name, number)
    host.route()
    with host.enrolling(*flags):
        host.until_ready()
        yield host
