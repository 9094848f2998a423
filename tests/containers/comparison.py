"""Run a Compose project without its labels and with them, and compare what its programs observe."""

from __future__ import annotations

import json
import os
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from support.processes import REPOSITORY

from containers import differences, probe
from containers.differences import Observations
from containers.engine import compose_command
from containers.example import has_proxy
from containers.labels import docker
from containers.shell import Steps, run
from containers.stack import PROJECT, UP_SECONDS, Stack
from containers.story import Story, StoryFailed

INCLUDE = REPOSITORY / "deploy/lictor.yml"
HOST = "the host"
"""The caller that is no container."""
START_SECONDS = 180.0
FIXED_ADDRESSES = ("192.0.0.8", "100::8")
NOTHING = {"refused", "reset", "no answer", "403", "503"}
"""Results of a call that has reached no program but a proxy."""
PROBE = ("python3", "/probe/probe.py")


class Call(NamedTuple):
    """The input of :func:`containers.probe.ask`."""

    host: str
    port: int
    protocol: str
    seconds: int = 0


class Subject(Protocol):
    """A stack to compare."""

    name: str

    def project(self) -> dict[str, Any]:
        """The content of the compose file, with labels and without the include."""

    def observe(self, run: Run) -> Observations:
        """Wait until the programs work, and use them. Leave all containers running."""

    def access_faults(self, run: Run) -> Iterator[str]:
        """What gets through in the labelled run, although it must not."""


class Run(Story):
    """One start of a project. A container's name is that of its service and a number: ``db-1``."""

    def inspect(self) -> None:
        """Read the containers' host names and addresses, once all are running."""
        ours = f"--filter=label=com.docker.compose.project={PROJECT}"
        self.hosts: dict[str, str] = {}
        self.addresses: dict[tuple[str, str, int], str] = {}
        """By container, network and IP version."""
        self.gateways: set[str] = set()
        for each in json.loads(docker("inspect", *docker("ps", "--quiet", ours).split())):
            name = each["Name"].removeprefix(f"/{PROJECT}-")
            self.hosts.setdefault(each["Config"]["Hostname"], name)
            for network, settings in each["NetworkSettings"]["Networks"].items():
                self.gateways.add(settings["Gateway"])
                for version, key in ((4, "IPAddress"), (6, "GlobalIPv6Address")):
                    if address := settings[key]:
                        self.addresses[name, network.removeprefix(f"{PROJECT}_"), version] = address

    def owner(self, address: str) -> str:
        """Whose address it is, in words that are the same in both runs."""
        for (container, network, version), each in self.addresses.items():
            if each == address:
                return f"{container} in {network} with IPv{version}"
        if address and address in self.gateways:
            return HOST
        return "the fixed address" if address in FIXED_ADDRESSES else address

    def execute(self, container: str, *words: str, stdin: str = "") -> str:
        """The output of a program in a container."""
        enter = [] if container == HOST else ["docker", "exec", "-i", f"{PROJECT}-{container}"]
        return run(*enter, *words, stdin=stdin, seconds=UP_SECONDS)

    def probe(self, caller: str, calls: Sequence[Call], verb: str = "ask") -> list[Any]:
        """The results of calls from the host, or from a container with :func:`probe_settings`."""
        program = (sys.executable, "-P", probe.__file__) if caller == HOST else PROBE
        return json.loads(self.execute(caller, *program, verb, stdin=json.dumps(calls)))

    def lictor(self, *words: str, stdin: str = "") -> str:
        """The output of a command with the operator's token."""
        return self.execute("lictor-1", "lictor", *words, stdin=stdin)

    def until_meshed(self) -> None:
        """Wait until calls can no longer succeed without passing the proxy."""
        names = docker("ps", "--filter=label=lictor.mesh", "--format={{.Names}}").split()
        for name in (each for each in names if each.startswith(PROJECT)):
            self.until(f"the proxy of {name}", partial(has_proxy, name), seconds=START_SECONDS)


def probe_settings(ports: Sequence[tuple[str, int, str]]) -> dict[str, Any]:
    """A service that runs the probe on ``ports``: an address, a number and a protocol each."""
    libraries = (Path(find_spec(name).origin).parent for name in ("h2", "hpack", "hyperframe"))
    return {
        "image": os.environ.get("API_IMAGE", "python:3.14-slim"),
        "command": [*PROBE, "serve", json.dumps(ports)],
        "stop_signal": "SIGINT",
        "volumes": [f"{path}:/probe/{path.name}:ro" for path in (Path(probe.__file__), *libraries)],
    }


def without_labels(project: Mapping[str, Any]) -> dict[str, Any]:
    """The project as it was before it joined the mesh. Other programs' labels stay."""
    services = {}
    for name, service in project["services"].items():
        labels = service.get("labels", {}).items()
        kept = {key: value for key, value in labels if not key.startswith("lictor.")}
        services[name] = service | {"labels": kept}
    return {**project, "services": services}


def compare(subjects: Sequence[Subject], build_arguments: Mapping[str, str], steps: Steps) -> None:
    """Run each subject twice, and print its faults.

    Raises:
        StoryFailed: there was a fault.
    """
    with steps(f"The image of {INCLUDE.name}"), _stack({"include": [str(INCLUDE)]}) as stack:
        stack.build(build_arguments)
    if failed := [each.name for each in subjects if faults_of(each, steps)]:
        raise StoryFailed(f"labels change more than who may call in: {', '.join(failed)}")


def faults_of(subject: Subject, steps: Steps) -> list[str]:
    """Run one subject twice; the image of Lictor is there."""
    project = subject.project()
    with steps(f"{subject.name}, without labels"), _stack(without_labels(project)) as stack:
        without = subject.observe(_start(stack, steps))
    with _stack(project | {"include": [str(INCLUDE)]}) as stack:
        with steps(f"{subject.name}, with labels"):
            labelled = _start(stack, steps)
            labelled.until_meshed()
            faults = differences.faults(without, subject.observe(labelled))
        with steps(f"{subject.name}: a deny and an unlabelled neighbor"):
            faults += subject.access_faults(labelled)
    steps.note(f"{len(without)} observations, {len(faults)} faults")
    for fault in faults:
        steps.note(fault)
    if faults:
        steps.note(json.dumps(project))
    return faults


def _start(stack: Stack, steps: Steps) -> Run:
    stack.up()
    started = Run(stack, steps)
    started.inspect()
    return started


@contextmanager
def _stack(project: Mapping[str, Any]) -> Iterator[Stack]:
    with tempfile.TemporaryDirectory(prefix="lictor-compose-") as directory:
        file = Path(directory) / "compose.json"
        file.write_text(json.dumps(project))
        stack = Stack(compose_command(), Path(directory), str(file), ())
        stack.keep_addresses()
        try:
            yield stack
        except BaseException:
            for service in sorted(stack.services() - {""}):
                print(stack.log(service))
            raise
        finally:
            stack.compose("down", "--volumes", "--timeout=0")
