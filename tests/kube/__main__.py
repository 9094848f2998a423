"""Play stories, each on a new Kubernetes cluster: ``PYTHONPATH=tests python -P -m kube``.

Beside a cluster of ``--by-hand``, the stories play on that cluster.
Ends with 0 when everything held, 1 when something did not, and 3 when no node can be started.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from containers.shell import CommandFailed, Steps
from containers.story import StoryFailed
from support import releases
from support.soak import cannot_run

from kube import images, node
from kube.bench import BenchStory
from kube.chart import ChartStory
from kube.mesh import MeshStory
from kube.recovery import RecoveryStory
from kube.story import Story
from kube.upgrade import UpgradeStory

STORIES: dict[str, type[Story]] = {
    "chart": ChartStory,
    "recovery": RecoveryStory,
    "mesh": MeshStory,
    "upgrade": UpgradeStory,
    "bench": BenchStory,
}
BY_DEFAULT = [name for name in STORIES if name != "bench"]


def play(name: str, chosen: list[str] | None, steps: Steps) -> None:
    """Play a story, or its ``chosen`` steps, on the cluster beside this process."""
    with tempfile.TemporaryDirectory(prefix="lictor-story-") as folder:
        story = STORIES[name](Path(folder), steps)
        try:
            if chosen is None:
                story.play()
            for step in chosen or ():
                steps_of(name)[step](story)
        except Exception:
            story.print_logs()
            raise


def steps_of(name: str) -> dict[str, Callable[[Story], None]]:
    return {step.__name__: step for step in (Story.install, *STORIES[name].STEPS)}


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="kube", description=__doc__)
    parser.add_argument("--only", choices=STORIES, nargs="+", help="these stories")
    parser.add_argument("--steps", nargs="*", help="only these steps of one story")
    parser.add_argument(
        "--by-hand", action="store_true", help="play only `install`, or --steps, and wait"
    )
    parser.add_argument("--keep", type=Path, help="a folder that keeps the images between runs")
    parser.add_argument(
        "--images", type=Path, help=f"an archive with {images.LICTOR}, in place of a build"
    )
    parser.add_argument("--within", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    arguments.only = arguments.only or BY_DEFAULT[: 1 if arguments.by_hand else None]
    if arguments.by_hand and arguments.steps is None:
        arguments.steps = ["install"]
    for name in arguments.only:
        if not steps_of(name).keys() >= set(arguments.steps or ()):
            parser.error(f"the steps of {name} are: {' '.join(steps_of(name))}")
    return arguments


def main() -> int:
    """Build the images, and start a cluster for each story."""
    arguments, steps = parse(), Steps()
    names = arguments.only
    try:
        if node.STATE in os.environ:
            play(names[0], arguments.steps, steps)
            if arguments.by_hand:
                node.serve(arguments.within)
            return 0
        if missing := node.missing():
            cannot_run(f"No Kubernetes node can be started: {'; '.join(missing)}")
        if "upgrade" in names and not releases.has_history():
            cannot_run("The story `upgrade` needs the repository's history.")
        node.fetch(steps)
        with tempfile.TemporaryDirectory(prefix="lictor-kube-") as temporary:
            directory = (arguments.keep or Path(temporary)).resolve()
            directory.mkdir(parents=True, exist_ok=True)
            wanted = sorted({each for name in names for each in STORIES[name].IMAGES})
            archive = (arguments.images or images.build(wanted, directory, steps)).resolve()
            command = [sys.executable, "-P", "-m", "kube", *sys.argv[1:], "--within", directory]
            for name in names:
                count = STORIES[name].NODES
                if code := node.run_beside_nodes([*command, "--only", name], count, archive):
                    return code
    except (CommandFailed, StoryFailed, TimeoutError) as failure:
        print(f"FAILED: {failure}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
