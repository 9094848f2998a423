"""What must hold for examples/docker: the catalog follows the engine."""

from __future__ import annotations

import json
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from typing import Any

from dnslib import DNSRecord

from containers import engine
from containers.shell import run
from containers.stack import PROJECT, UP_SECONDS
from containers.story import DNS, HTTP, Story, expect, fetch

CHANGE_SECONDS, RESTART_SECONDS = 2.0, 10.0
SLOW = f"{PROJECT}-slow"
"""A container that ignores its stop signal, and has no check but Docker's."""


class LabelsStory(Story):
    """Containers change, also while the sync, the agent or the engine is down."""

    FILE = "examples/docker/compose.yml"
    ADDRESSED = ()

    def play(self) -> None:
        """From the first start to the last look."""
        self.scale(3)
        self.follows("up --scale web=3", 3, seconds=RESTART_SECONDS)
        self.take_out()
        self.change()
        try:
            self.fail_and_stop()
        finally:
            docker("rm", "--force", SLOW)
        self.restart()
        if engine.own:
            self.restart_engine(engine.own)
        else:
            self.steps.note("the engine is not ours, so it is not restarted: use --own")

    def take_out(self) -> None:
        """A maintenance outlasts the container's restart."""
        (entry, *_) = json.loads(fetch(f"http://127.0.0.1:{HTTP}/v1/health/service/web"))
        service = entry["Service"]
        container = service["Meta"]["external-docker-id"]
        target = f"-node={entry['Node']['Node']}", f"-service={service['ID']}"
        with self.steps("a container in maintenance stays out of DNS through its restart"):
            self.stack.lictor("agent", "maint", "-enable", *target)
            self.until("two addresses", lambda: len(addresses()) == 2, interval=0.05)
            docker("restart", "--time=1", container)
            self.until("three instances", lambda: len(catalog()) == 3, interval=0.05)
            time.sleep(CHANGE_SECONDS)
            expect(len(addresses()) == 2, f"it is still out: {catalog()}")
            self.stack.lictor("agent", "maint", "-disable", *target)
        self.follows("the maintenance has ended", 3, seconds=RESTART_SECONDS)

    def change(self) -> None:
        """Compose and Docker's own commands."""
        for count in (1, 3):
            self.scale(count)
            self.follows(f"scaled to {count}", count)
        first, second, _ = webs()
        for command, container, count in (
            ("pause", first, 2),
            ("unpause", first, 3),
            ("kill", first, 2),
            ("rm -f", second, 1),
        ):
            docker(*command.split(), container["Id"])
            self.follows(command, count)

    def fail_and_stop(self) -> None:
        """A container that still runs gets no traffic."""
        docker(
            *("run", "--detach", f"--name={SLOW}", f"--network={PROJECT}_default"),
            *("--label=lictor.service=web", "--label=lictor.port=80"),
            *("--health-cmd=test ! -e /ill", "--health-interval=500ms", "--health-retries=1"),
            *(webs()[0]["Image"], "sleep", "600"),
        )
        for command, health, count in (("touch", "unhealthy", 1), ("rm", "healthy", 2)):
            docker("exec", SLOW, command, "/ill")
            self.until(health, lambda it=health: it in map(health_of, webs()), interval=0.05)
            self.follows(health, count)
        with ThreadPoolExecutor() as pool:
            stop = pool.submit(docker, "stop", "-t", "4", SLOW)
            self.follows("being stopped", 1, stopping=SLOW)
            stop.result()
        self.follows("stopped", 1)

    def restart(self) -> None:
        """A new container may get the address of one that has gone meanwhile."""
        for service, end in product(("sync", "agent"), (self.stack.stop, self.stack.kill)):
            end(service)
            docker("rm", "--force", webs()[0]["Id"])
            self.scale(3, "web")
            self.stack.up("--no-recreate", service)
            self.follows(f"{end.__name__} {service}, changes, up", 3, seconds=RESTART_SECONDS)

    def restart_engine(self, daemon: engine.Daemon) -> None:
        """First it stops its containers, and then it leaves them running."""
        docker("update", "--restart=always", *(each["Id"] for each in webs()[:2]))
        daemon.stop()
        daemon.start("--live-restore")
        self.follows("engine restarted, and one container not", 2, seconds=RESTART_SECONDS)
        victim = webs()[0]
        docker("update", "--restart=no", victim["Id"])
        daemon.stop()
        os.kill(victim["State"]["Pid"], signal.SIGKILL)
        daemon.start("--live-restore")
        self.follows("engine restarted live, and one container died", 1, seconds=RESTART_SECONDS)
        self.scale(3, "web")
        self.follows("scaled to 3", 3)

    def scale(self, count: int, *services: str) -> None:
        """Have so many containers of web."""
        self.stack.up(f"--scale=web={count}", *services)

    def follows(
        self, what: str, count: int, *, seconds: float = CHANGE_SECONDS, stopping: str = ""
    ) -> None:
        """In time, the catalog has the engine's containers, and DNS the ``count`` that are well."""
        with self.steps(f"{what}: the catalog equals the engine, and DNS has {count}"):
            began = time.monotonic()
            wanted = sorted(instance(each, stopping) for each in webs())
            well = sorted(address for _, address, passes in wanted if passes)
            expect(len(well) == count, f"the engine has {count} that are well: {wanted}")
            self.until(
                str(wanted),
                lambda: catalog() == wanted and addresses() == well,
                source=catalog,
                interval=0.05,
            )
            took = time.monotonic() - began
            expect(took <= seconds, f"within {seconds:.0f} s: it took {took:.1f} s")


def docker(*words: str) -> str:
    return run("docker", *words, seconds=UP_SECONDS)


def webs() -> list[Any]:
    """The example's running and paused containers of web, inspected."""
    filters = "--filter=label=lictor.service=web", f"--filter=network={PROJECT}_default"
    return json.loads(docker("inspect", *docker("ps", "--quiet", *filters).split()))


def health_of(container: Any) -> str:
    return container["State"].get("Health", {}).get("Status", "")


def instance(container: Any, stopping: str) -> tuple[str, str, bool]:
    """Its ID and address, and whether it should pass."""
    (network,) = container["NetworkSettings"]["Networks"].values()
    is_well = not container["State"]["Paused"] and health_of(container) in {"", "healthy"}
    return container["Id"], network["IPAddress"], is_well and container["Name"] != f"/{stopping}"


def catalog() -> list[tuple[str, str, bool]]:
    """The instances of web, in the form of :func:`instance`."""
    return sorted(
        (
            each["Service"]["Meta"]["external-docker-id"],
            each["Service"]["Address"],
            all(check["Status"] == "passing" for check in each["Checks"]),
        )
        for each in json.loads(fetch(f"http://127.0.0.1:{HTTP}/v1/health/service/web"))
    )


def addresses() -> list[str]:
    answer = DNSRecord.question("web.service.consul").send("127.0.0.1", DNS, timeout=1)
    return sorted(str(record.rdata) for record in DNSRecord.parse(answer).rr)
