"""The names in the last release's manual, in lists that ``python -m released COMMIT`` generates."""

import tomllib
from pathlib import Path

FOLDER = Path(__file__).parent


def recorded(kind):
    """The released names of ``kind``: for each subject, such as a command, its details."""
    lines = (FOLDER / f"{kind}.txt").read_text(encoding="utf-8").splitlines()
    rows = (line.partition("\t") for line in lines)
    return {subject: set(details.split()) for subject, _, details in rows}


def announced(kind):
    """The removed names of ``kind``, or the changed ``"answers"``, that ``breaks.toml`` lists."""
    breaks = tomllib.loads((FOLDER / "breaks.toml").read_text(encoding="utf-8"))
    return sorted(name for entry in breaks.values() for name in entry.get(kind, ()))


def missing(released, current):
    """The subjects and details of ``released`` that ``current`` lacks."""
    lost = [subject for subject in released if subject not in current]
    for subject in released.keys() & current.keys():
        lost += [f"{subject}: {each}" for each in released[subject] - set(current[subject])]
    return sorted(lost)
