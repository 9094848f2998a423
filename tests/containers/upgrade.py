"""The example moves from the last release with sidecar containers to this checkout."""

from __future__ import annotations

import re
import shutil
import tempfile
import time
from pathlib import Path

from support import releases
from support.processes import REPOSITORY

from containers.callers import Dialer
from containers.example import DENY_SECONDS, OWN_SUBNET, ExampleStory, answerer, remove_extras
from containers.labels import docker
from containers.neighbor import ADDRESSES
from containers.shell import words_of
from containers.stack import PROJECT
from containers.story import expect

WITH_SIDECARS = "e252a611"


class UpgradeStory(ExampleStory):
    """``docker compose up --build`` under the running stack, while a neighbor dials Redis."""

    def play(self) -> None:
        """No port opens, no sidecar stays, and the intentions still apply."""
        if not releases.has_history():
            self.steps.note("this clone lacks the earlier release, so nothing is upgraded")
            return
        arguments = [flag.removeprefix("--build-arg=") for flag in self.stack.build_flags]
        services = {
            "redis": {"networks": {"default": {"ipv4_address": ADDRESSES[0]}}},
            "lictor": {"build": {"args": arguments}},
        }
        self.stack.override({"services": services, "networks": {"default": OWN_SUBNET}})
        try:
            self.start_release()
            dialer = Dialer(f"{PROJECT}_default", ADDRESSES[0])
            before = applications()
            with self.steps("up --build"):
                self.stack.compose("up", "--detach", "--build")
            began = time.monotonic()
            with self.steps("no sidecar is left, and traffic returns"):
                self.until("no sidecar", lambda: not sidecars(), source=sidecars)
                self.until("traffic", self.is_meshed, interval=0.1)
                waited = time.monotonic() - began
                expect(applications() == before, "the applications have kept running")
                attempts = dialer.expect_no_connection()
            self.steps.note(f"{waited:.1f} s after up; no connection in {attempts} attempts")
            self.expect_closed("a neighbor reaches only the public port")
            with self.steps("the doctor has no finding, and a deny takes effect"):
                self.until("none", lambda: "docker-mesh" not in self.doctor(), source=self.doctor)
                self.operate("intention", "create", "-deny", "api", "redis")
                self.until("a denied call", lambda: not answerer(), seconds=DENY_SECONDS)
        finally:
            remove_extras()

    def start_release(self) -> None:
        """Build it with today's libraries, since only those are there without a network."""
        with self.steps(f"the example of {WITH_SIDECARS}"), tempfile.TemporaryDirectory() as folder:
            source = Path(folder, "source")
            releases.export(WITH_SIDECARS, source)
            shutil.copy(REPOSITORY / "requirements.lock", source)
            include = f"include: [{source / 'deploy/lictor.yml'}]"
            with self.stack.edited(lambda text: re.sub(r"(?m)^include:.*$", include, text)):
                self.stack.build_again()
                self.stack.up("--wait")

            def all_listen() -> bool:
                logs = [docker("logs", name) for name in sidecars()]
                return len(logs) == 3 and all("listening" in log for log in logs)

            self.until("three sidecars", all_listen)
            self.until("traffic", answerer)


def sidecars() -> list[str]:
    name = f"--filter=name={PROJECT}.*-lictor-sidecar"
    return list(words_of(docker("ps", "--all", name, "--format={{.Names}}")))


def applications() -> str:
    """When each of the example's programs started."""
    names = (f"{PROJECT}-{service}-1" for service in ("nginx", "api", "redis"))
    return docker("inspect", "--format={{.State.StartedAt}}", *names)
