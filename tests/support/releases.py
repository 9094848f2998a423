"""The released commits, and their source from the repository's history."""

import shutil
import subprocess
import sys

from lictor.registry.model.format_version import FORMAT_VERSION
from support.processes import REPOSITORY

FORMAT_OF = {
    "35f9886": 1,
    "3605bc4c": 3,
    "ebf9c573": 9,
    "d5565948": 10,
    "e856987b": 11,
    "98bc20ab": 11,
    "e2d1f713": 12,
    "969d81ab": 12,
    "be66110d": 13,
    "e252a611": 13,
}
"""The format version of each released commit, oldest first. A clone may have no tags."""

RELEASES = tuple(FORMAT_OF)

RELEASED_FORMAT = FORMAT_OF[RELEASES[-1]]

EARLIER_FORMAT = [each for each in RELEASES if FORMAT_OF[each] < FORMAT_VERSION][-1]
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
