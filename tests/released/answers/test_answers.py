"""The tree answers as the last release did, apart from added fields and ``breaks.toml``."""

import re

import pytest
from formats.values import differences

from released import announced

from . import load
from .player import label, play


def changes(directory):
    """A line for each difference: ``CALLER: REQUEST => DIFFERENCE``."""
    steps, released = zip(*load(), strict=True)
    for step, old, new in zip(steps, released, play(steps, directory), strict=True):
        if old.get("status") != new.get("status"):  # the rest follows from it
            old = {"status": old["status"]}
        for difference in differences(old, new):
            yield f"{label(step)} => {difference}"


@pytest.mark.acceptance
def test_only_the_announced_answers_have_changed(tmp_path):
    found = list(changes(tmp_path))
    patterns = list(map(re.compile, announced("answers")))
    unannounced = [line for line in found if not any(each.search(line) for each in patterns)]
    assert not unannounced, "\n".join(["Restore these, or list them in breaks.toml:", *unannounced])
    unused = [pattern.pattern for pattern in patterns if not any(map(pattern.search, found))]
    assert not unused, "Remove these from breaks.toml"
