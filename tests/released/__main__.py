"""Replaces the lists in this folder with the names that the manual of a release shows."""

import argparse
import json
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

from support.releases import export, python_of

from . import FOLDER

parser = argparse.ArgumentParser(prog="python -m released", description=__doc__)
parser.add_argument("commit")
commit = parser.parse_args().commit
with TemporaryDirectory() as scratch:
    export(commit, source := Path(scratch, "source"))
    lists = json.loads(subprocess.check_output([*python_of(source), FOLDER / "names.py"]))
for kind, names in lists.items():
    lines = (f"{subject}\t{' '.join(sorted(names[subject]))}".rstrip() for subject in sorted(names))
    (FOLDER / f"{kind}.txt").write_text("\n".join(lines) + "\n", encoding="utf-8")
