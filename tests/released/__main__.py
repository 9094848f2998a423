"""Adds the names of a release to the lists in this folder. It never removes a name."""

import argparse
import json
import os
import subprocess
import sys
from tempfile import TemporaryDirectory

from . import FOLDER, is_internal, recorded
from .names import KINDS


def names_at(commit, kinds):
    """Run ``names.py`` on the code of ``commit``."""
    archive = subprocess.check_output(["git", "archive", commit], cwd=FOLDER.parents[1])
    with TemporaryDirectory() as checkout:
        subprocess.run(["tar", "-x", "-C", checkout], input=archive, check=True)
        environment = os.environ | {"PYTHONPATH": f"{checkout}/src:{checkout}/tests"}
        command = [sys.executable, "-P", FOLDER / "names.py", *kinds]
        return json.loads(subprocess.check_output(command, env=environment))


def record(kind, added):
    names = recorded(kind)
    for subject, details in added.items():
        if not is_internal(subject):
            names.setdefault(subject, set()).update(details)
    lines = (f"{subject}\t{' '.join(sorted(names[subject]))}".rstrip() for subject in sorted(names))
    (FOLDER / f"{kind}.txt").write_text("\n".join(lines) + "\n", encoding="utf-8")


parser = argparse.ArgumentParser(prog="python -m released", description=__doc__)
parser.add_argument("commit")
parser.add_argument("--only", choices=KINDS, action="append")
arguments = parser.parse_args()
for kind, added in names_at(arguments.commit, arguments.only or KINDS).items():
    record(kind, added)
