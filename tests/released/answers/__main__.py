"""Records a release's answers. It plays the steps twice, and fails on an answer that varies."""

import argparse
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from formats.values import differences
from support.releases import export, python_of

from . import save
from .player import label, play
from .steps import all_steps

parser = argparse.ArgumentParser(prog="python -m released.answers", description=__doc__)
parser.add_argument("commit")
commit = parser.parse_args().commit
steps = list(all_steps())
with TemporaryDirectory() as scratch:
    export(commit, source := Path(scratch, "source"))
    first, second = (play(steps, Path(scratch, run), python_of(source)) for run in "ab")
varying = [
    f"{label(step)} varies: {list(differences(one, other))}"
    for step, one, other in zip(steps, first, second, strict=True)
    if one != other
]
if varying:
    sys.exit("\n".join(varying))
save(zip(steps, first, strict=True))
print(f"{len(steps)} steps recorded")
