"""What all stories use: kubectl, Helm, the management token, and the manual."""

from __future__ import annotations

import json
import re
from base64 import b64decode
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from containers.shell import CommandFailed, Steps, run
from containers.story import StoryFailed
from support.polling import attempts
from support.processes import REPOSITORY

from kube.images import LICTOR

CHART = REPOSITORY / "deploy/helm/lictor"
GUIDE = "docs/guides/kubernetes.md"
SECONDS = 300.0
LOG_LINES = 8


class Story:
    """A story on a cluster that has no release yet. ``folder`` is for its files."""

    IMAGES: tuple[str, ...] = ()
    """The stand-ins that it needs beside Lictor, such as ``nginx``; see :mod:`kube.images`."""

    NODES = 1
    STEPS: tuple[Callable[[Any], None], ...] = ()
    """The functions that :meth:`play` calls with the story. ``--steps`` chooses among them."""

    def __init__(self, folder: Path, steps: Steps) -> None:
        self.folder = folder
        self.steps = steps
        (folder / "deploy").symlink_to(REPOSITORY / "deploy")  # for the manual's commands

    def play(self) -> None:
        for step in self.STEPS:
            step(self)

    def install(self, *flags: str) -> None:
        """Install the chart as the guide does, and return once it is ready."""
        with self.steps("helm install --wait"):
            self.helm("install", "--wait", *flags)

    def upgrade(self, *flags: str) -> None:
        self.helm("upgrade", "--wait", *flags)

    def helm(self, verb: str, *flags: str) -> str:
        """Run the guide's first command ``helm VERB``, with more flags."""
        lines = "\n".join(_blocks(GUIDE)).replace("\\\n", "").splitlines()
        command = next(line for line in lines if line.startswith(f"helm {verb} "))
        return self._shell(command.partition(" #")[0], flags)

    def manual(self, page: str, containing: str, *flags: str) -> str:
        """Run the one block of ``page`` with that text in ``folder``."""
        (block,) = (each for each in _blocks(page) if containing in each)
        return self._shell(block, flags)

    def _shell(self, commands: str, flags: tuple[str, ...]) -> str:
        script = f'{commands.replace("IMAGE", LICTOR)} "$@"'
        shell = "bash", "-eo", "pipefail", "-c", script, "bash"
        return run(*shell, *flags, cwd=self.folder, seconds=SECONDS)

    def kubectl(self, *words: str, stdin: str | None = None, namespace: str = "lictor") -> str:
        return run("kubectl", f"--namespace={namespace}", *words, stdin=stdin, seconds=SECONDS)

    def get(self, *words: str, namespace: str = "lictor") -> Any:
        return json.loads(self.kubectl("get", *words, "-o", "json", namespace=namespace))

    def apply(self, *objects: object, namespace: str) -> None:
        items = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        self.kubectl("apply", "-f", "-", stdin=items, namespace=namespace)

    def secret(self, name: str) -> dict[str, bytes]:
        return {key: b64decode(it) for key, it in self.get("secret", name).get("data", {}).items()}

    def lictor(self, *words: str, stdin: str = "") -> str:
        """Run a command with the management token."""
        admin = "exec", "-i", "deploy/lictor-admin", "--"
        return self.kubectl(*admin, "lictor", *words, stdin=stdin)

    def hosts(self) -> dict[str, str]:
        """The status of each host that the cluster manages."""
        listed = json.loads(self.lictor("host", "list", "-format=json"))
        return {each["Name"]: each["Status"] for each in listed}

    def doctor(self) -> str:
        """The doctor's report on one line, whatever its exit code."""
        report = self.kubectl("exec", "deploy/lictor-admin", "--", "sh", "-c", "lictor doctor || :")
        return " ".join(report.split())

    def until_ready(self) -> None:
        """Wait until the release has as many pods as its workloads ask for, all of them ready."""

        def unready() -> list[str]:
            workloads = self.get("deployments,statefulsets,daemonsets")["items"]
            wanted = sum(
                it["spec"].get("replicas", it["status"].get("desiredNumberScheduled", 0))
                for it in workloads
            )
            pods = self.get("pods", "--selector=!job-name")["items"]
            names = [it["metadata"]["name"] for it in pods if not is_ready(it)]
            return names if len(pods) == wanted else [*names, f"{len(pods)} pods of {wanted}"]

        self.until("ready pods", unready, lambda it: not it)

    def until(
        self,
        what: str,
        observe: Callable[[], Any],
        holds: Callable[[Any], object] = bool,
        *,
        seconds: float = 150.0,
    ) -> Any:
        """The first result of ``observe`` that ``holds``. A failed command is repeated."""
        last = None
        try:
            for _ in attempts(what, seconds=seconds, interval=1.0):
                try:
                    if holds(last := observe()):
                        break
                except (CommandFailed, OSError) as failure:
                    last = failure
        except TimeoutError as error:
            raise StoryFailed(f"{error}; at last: {last}") from error
        return last

    def print_logs(self) -> None:
        """Print short tails: of pods that are not ready, of the proxies, and of the hosts."""
        with suppress(CommandFailed):
            columns = self.kubectl("get", "pods", "-A", "-o", "wide").splitlines()
            print(*(line[: columns[0].index("NOMINATED")] for line in columns), sep="\n")
            pods = self.get("pods", "-A")["items"]
            unready = [
                it for it in pods if not is_ready(it) and it["status"]["phase"] != "Succeeded"
            ]
            proxies = [it for it in pods if it["metadata"]["name"].startswith("lictor-proxy-")]
            for pod in unready[:4] + [it for it in proxies if it not in unready[:4]]:
                name, namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
                flags = "--all-containers", "--prefix", "--ignore-errors", f"--tail={LOG_LINES}"
                with suppress(CommandFailed):
                    _print_cut(self.kubectl("logs", name, *flags, namespace=namespace).splitlines())
        for log in self.folder.glob("*.log"):
            _print_cut([f"--- {log.name}", *log.read_text().splitlines()[-LOG_LINES:]])


def _print_cut(lines: list[str]) -> None:
    for line in lines:
        print(line[:260])


def _blocks(page: str) -> list[str]:
    return re.findall(r"```sh\n(.*?)\n```", (REPOSITORY / page).read_text(), re.DOTALL)


def is_ready(pod: Any) -> bool:
    conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", ())}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]
