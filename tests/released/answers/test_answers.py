"""The tree answers as each recorded release did, apart from added fields and listed reasons."""

import json
import re

import pytest
from formats.values import differences

from . import MODES, recordings
from .player import label, play
from .reasons import REASONS


def changes(directory):
    """A line for each difference: ``COMMIT MODE CALLER: REQUEST => DIFFERENCE``."""
    played = {}
    for commit, rows in recordings().items():
        steps, *columns = zip(*rows, strict=True)
        for mode, released in zip(MODES, columns, strict=True):
            if (key := (mode, json.dumps(steps))) not in played:
                played[key] = play(steps, mode, directory / commit / mode)
            for step, old, new in zip(steps, released, played[key], strict=True):
                if old.get("status") != new.get("status"):  # the rest follows from it
                    old = {"status": old["status"]}
                for difference in differences(old, new):
                    yield f"{commit} {mode} {label(step)} => {difference}"


@pytest.mark.acceptance
def test_each_changed_answer_has_a_reason_and_each_reason_a_change(tmp_path):
    found = list(changes(tmp_path))
    patterns = [re.compile(pattern) for group in REASONS.values() for pattern in group]
    unexplained = [line for line in found if not any(it.search(line) for it in patterns)]
    assert not unexplained, "\n".join(["Restore these, or list them in reasons.py:", *unexplained])
    unused = [it.pattern for it in patterns if not any(map(it.search, found))]
    assert not unused, "Remove these from reasons.py"
