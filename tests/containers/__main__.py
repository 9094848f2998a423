"""Play the story in whatever engine there is: ``PYTHONPATH=src:tests python -m containers``.

Ends with 0 when everything held, 1 when something did not, and 3 when there is no engine.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

from bench import docker_mesh
from support.soak import SEED, cannot_run

from containers import comparison, engine, image, packaged, patterns
from containers.example import ExampleStory
from containers.first_start import FirstStartStory
from containers.generated import Generated
from containers.host import HostStory
from containers.labels import LabelsStory
from containers.mesh import MeshStory, SecuredMeshStory
from containers.never_open import NeverOpenStory
from containers.outages import OutagesStory
from containers.rebuilds import RebuildsStory
from containers.secured import SecuredStory
from containers.servers import Servers
from containers.setups import RemappedStory, SetupsStory
from containers.shell import CommandFailed, Steps
from containers.story import Story, StoryFailed, play
from containers.two_hosts import TwoHostsStory
from containers.upgrade import UpgradeStory

FAILED = 1

STORIES = {
    "plain": Story,
    "plain-mesh": MeshStory,
    "secured": SecuredStory,
    "secured-mesh": SecuredMeshStory,
    "example": ExampleStory,
    "outages": OutagesStory,
    "rebuilds": RebuildsStory,
    "setups": SetupsStory,
    "remapped": RemappedStory,
    "two-hosts": TwoHostsStory,
    "host": HostStory,
    "never-open": NeverOpenStory,
    "first-start": FirstStartStory,
    "upgrade": UpgradeStory,
    "labels": LabelsStory,
}
COMPARISONS = ("generated", "servers")


def play_all(arguments: argparse.Namespace, build_arguments: dict[str, str], steps: Steps) -> None:
    """Play what ``--only`` names, except for what ``--skip`` names."""
    steps.note(engine.describe())
    for name in arguments.only:
        if name in arguments.skip:
            continue
        if story := STORIES.get(name):
            play(story, build_arguments, steps)
        elif name == "bench":
            docker_mesh.play(build_arguments, steps)
        elif name == "generated":
            comparison.compare(list(map(Generated, arguments.seeds)), build_arguments, steps)
        elif name == "servers":
            packaged.build(steps)
            comparison.compare([Servers()], build_arguments, steps)
        else:
            names = patterns.PATTERNS if name == "patterns" else [name]
            patterns.play(names, build_arguments, steps)


def main() -> int:
    """Find or make an engine, and play."""
    parser = argparse.ArgumentParser(prog="containers", description=__doc__)
    parser.add_argument("--own", action="store_true", help="an engine of our own in any case")
    parser.add_argument(
        "--only",
        choices=[*STORIES, *COMPARISONS, "bench", "patterns", *patterns.PATTERNS],
        nargs="+",
        default=[*STORIES, "patterns"],
        help="these stories or files; patterns means all files in consul_style/",
    )
    parser.add_argument("--skip", choices=STORIES, nargs="+", default=[], help="not these stories")
    parser.add_argument(
        "--engine", type=Path, help="a folder of programs, such as dockerd, that replace Debian's"
    )
    parser.add_argument("--keep", type=Path, help="a folder that keeps the images between runs")
    parser.add_argument("--by-hand", action="store_true", help="only start an engine, and wait")
    parser.add_argument(
        "--seeds", type=int, nargs="+", default=[2 * SEED, 2 * SEED + 1], help="for generated"
    )
    parser.add_argument("--within", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    is_own = arguments.own or arguments.engine or arguments.keep or arguments.by_hand
    steps = Steps()

    try:
        if arguments.within:
            with engine.started(arguments.within, arguments.engine, steps):
                build_arguments = image.brought_along(steps)
                if arguments.by_hand:
                    image.take_usual_names()
                    if "servers" in arguments.only:
                        packaged.build(steps)
                    engine.serve(arguments.within)
                else:
                    play_all(arguments, build_arguments, steps)
        elif not is_own and engine.runs():
            play_all(arguments, image.from_anywhere(steps), steps)
        elif missing := engine.missing():
            cannot_run(f"No container engine runs or can be started: {'; '.join(missing)}")
        else:
            # what comes from outside is fetched first: the engine of our own reaches nothing
            image.fetch(steps)
            if "servers" in arguments.only:
                packaged.fetch(steps)
            with tempfile.TemporaryDirectory(prefix="lictor-compose-") as temporary:
                directory = (arguments.keep or Path(temporary)).resolve()
                directory.mkdir(parents=True, exist_ok=True)
                return engine.isolated(sys.argv[1:], directory)
    except (CommandFailed, StoryFailed, TimeoutError) as failure:
        print(f"FAILED: {failure}")
        return FAILED
    return 0


if __name__ == "__main__":
    sys.exit(main())
