"""The ``lictor`` script: runs the command, and makes ``lictor run`` ignore ``PYTHON*`` variables.

There, the variables are meant for the program that it starts, so they stay in the environment. No
library may be imported before that step, because ``PYTHONPATH`` could replace it.
``python -m lictor.cli.main`` skips the step.
"""

# ruff: noqa: PTH119, PTH120, PTH123 - importing pathlib would slow every command

import os
import sys
from contextlib import suppress
from typing import Final

import lictor
from lictor.process.interpreter import python_command

HARMLESS: Final = frozenset(
    {"PYTHONDONTWRITEBYTECODE", "PYTHONNOUSERSITE", "PYTHONSAFEPATH", "PYTHONUNBUFFERED"}
    | {"PYTHON_SHA256", "PYTHON_VERSION"}  # Python's container images describe themselves
)
"""Variables that are not worth a second start of the interpreter."""


def main() -> None:
    """The entry point of the ``lictor`` script."""
    if sys.flags.ignore_environment:
        _name_process()
    elif sys.argv[1:2] == ["run"] and _has_variables() and not _is_on_python_path():
        os.execv(sys.executable, [*python_command(), "-E", *sys.orig_argv[1:]])  # noqa: S606

    if sys.argv[1:2] == ["-complete"]:
        from .completion import print_candidates

        print_candidates(sys.argv[2:])
    else:
        from .main import main as run_command

        run_command()


def _has_variables() -> bool:
    return any(name.startswith("PYTHON") and name not in HARMLESS for name in os.environ)


def _is_on_python_path() -> bool:
    """Whether Lictor itself needs ``PYTHONPATH``, as after ``pip install --target``."""
    given = os.environ.get("PYTHONPATH")
    home = os.path.realpath(os.path.dirname(os.path.dirname(lictor.__file__)))
    return home in map(os.path.realpath, given.split(os.pathsep) if given else ())


def _name_process() -> None:
    """Take the script's name, for ``pkill``. It is the interpreter's if that was run directly."""
    with suppress(OSError), open("/proc/self/comm", "wb") as name:  # only Linux has the file
        name.write(os.fsencode(os.path.basename(sys.argv[0])))
