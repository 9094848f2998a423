"""The released commits, and their source from the repository's history."""

import shutil
import subprocess
import sys

from support.processes import REPOSITORY

RELEASES = ("35f9886", "3605bc4c", "ebf9c573", "d5565948", "e856987b", "98bc20ab", "e2d1f713")
"""Oldest first. A clone may have no tags. 0.4.0 has two commits, with the same source."""

EARLIER_FORMAT = "98bc20ab"
"""The latest release whose format version is lower than that of the working tree."""


def has_history():
    """False in a shallow clone or an unpacked archive."""
    command = ["git", "-C", REPOSITORY, "cat-file", "-e", RELEASES[0]]
    if not shutil.which("git"):
        return False
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def export(commit, directory):
    """Write the files of ``commit`` to the new ``directory``."""
    archive = subprocess.check_output(["git", "archive", commit], cwd=REPOSITORY)
    directory.mkdir(parents=True)
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)


def python_of(source):
    """The Python command that imports the exported ``source``, with today's libraries."""
    python = ["env", f"PYTHONPATH={source / 'src'}", sys.executable, "-P"]
    where = [*python, "-c", "import lictor.raft; print(lictor.raft.__file__)"]
    assert subprocess.check_output(where, text=True).startswith(str(source))
    return python
