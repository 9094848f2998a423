"""What all stories on a node use: kubectl, Helm, the management token, and the manual."""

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
SECONDS = 240.0


class Story:
    """A story on a node that has no release yet. ``folder`` is for its files."""

    IMAGES: tuple[str, ...] = ()
    """The stand-ins that it needs beside Lictor, such as ``nginx``; see :mod:`kube.images`."""

    def __init__(self, folder: Path, steps: Steps) -> None:
        self.folder = folder
        self.steps = steps
        (folder / "deploy").symlink_to(REPOSITORY / "deploy")  # for the manual's commands

    def play(self) -> None:
        raise NotImplementedError

    def install(self, *flags: str) -> None:
        """Install the chart as the guide does, and return once it is ready."""
        with self.steps("helm install --wait"):
            self.manual("docs/guides/kubernetes.md", "helm install", *flags)

    def upgrade(self, *flags: str) -> None:
        self.manual("docs/guides/kubernetes.md", "helm upgrade", *flags)

    def manual(self, page: str, containing: str, *flags: str, then: str = "") -> str:
        """Run the one block of ``page`` with that text in ``folder``, and ``then`` in its shell."""
        blocks = re.findall(r"```sh\n(.*?)\n```", (REPOSITORY / page).read_text(), re.DOTALL)
        (block,) = (each for each in blocks if containing in each)
        script = f'{block.replace("IMAGE", LICTOR)} "$@"\n{then}'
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

    def until_ready(self, count: int = 5) -> None:
        """Wait until the release has ``count`` pods, all of them ready."""

        def states() -> dict[str, bool]:
            return {it["metadata"]["name"]: is_ready(it) for it in self.get("pods")["items"]}

        self.until("ready pods", states, lambda it: len(it) == count and all(it.values()))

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
        with suppress(CommandFailed):
            print(self.kubectl("get", "pods", "-A", "-o", "wide"))
            for pod in self.kubectl("get", "pods", "-o", "name").split():
                with suppress(CommandFailed):
                    print(self.kubectl("logs", pod, "--all-containers", "--prefix", "--tail=60"))
        for log in self.folder.glob("*.log"):
            print(f"--- {log.name}", *log.read_text().splitlines()[-40:], sep="\n")


def is_ready(pod: Any) -> bool:
    conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", ())}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]
