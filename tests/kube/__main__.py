"""Play stories, each on a new Kubernetes node: ``PYTHONPATH=tests python -P -m kube``.

Ends with 0 when everything held, 1 when something did not, and 3 when no node can be started.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

from containers.shell import CommandFailed, Steps
from containers.story import StoryFailed
from support.soak import cannot_run

from kube import images, node
from kube.chart import ChartStory
from kube.mesh import MeshStory
from kube.recovery import RecoveryStory
from kube.story import Story

STORIES: dict[str, type[Story]] = {
    "chart": ChartStory,
    "recovery": RecoveryStory,
    "mesh": MeshStory,
}


def on_node(name: str, directory: Path, steps: Steps, *, by_hand: bool) -> None:
    """Play one story, or only install the chart and wait."""
    with tempfile.TemporaryDirectory(prefix="lictor-story-") as folder:
        story = STORIES[name](Path(folder), steps)
        try:
            if by_hand:
                story.install()
                node.serve(directory)
            else:
                story.play()
        except Exception:
            story.print_logs()
            raise


def main() -> int:
    """Build the images, and start a node for each story."""
    parser = argparse.ArgumentParser(prog="kube", description=__doc__)
    parser.add_argument("--only", choices=STORIES, nargs="+", help="these stories")
    parser.add_argument("--by-hand", action="store_true", help="only install the chart, and wait")
    parser.add_argument("--keep", type=Path, help="a folder that keeps the images between runs")
    parser.add_argument(
        "--images", type=Path, help=f"an archive with {images.LICTOR}, in place of a build"
    )
    parser.add_argument("--within", type=Path, help=argparse.SUPPRESS)
    arguments, steps = parser.parse_args(), Steps()
    names = arguments.only or [*STORIES][: 1 if arguments.by_hand else None]
    try:
        if arguments.within:
            on_node(names[0], arguments.within, steps, by_hand=arguments.by_hand)
            return 0
        if missing := node.missing():
            cannot_run(f"No Kubernetes node can be started: {'; '.join(missing)}")
        node.fetch(steps)
        with tempfile.TemporaryDirectory(prefix="lictor-kube-") as temporary:
            directory = (arguments.keep or Path(temporary)).resolve()
            directory.mkdir(parents=True, exist_ok=True)
            wanted = sorted({each for name in names for each in STORIES[name].IMAGES})
            archive = (arguments.images or images.build(wanted, directory, steps)).resolve()
            command = [sys.executable, "-P", "-m", "kube", *sys.argv[1:], "--within", directory]
            for name in names:
                if code := node.run_on_node([*command, "--only", name], directory, archive):
                    return code
    except (CommandFailed, StoryFailed, TimeoutError) as failure:
        print(f"FAILED: {failure}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
