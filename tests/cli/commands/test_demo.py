"""What the demo refuses before it starts anything."""

from __future__ import annotations

import pytest
from support.mentions import Mentions


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["now"], "no arguments"),
        (
            ["-mesh=false", "-plot=a.png"],
            "-plot needs the mesh and cannot be used with -mesh=false",
        ),
    ],
)
def test_invalid_arguments_are_rejected(lictor, words, expected):
    outcome = lictor("demo", *words)
    assert (outcome.code, outcome.stderr.strip(), outcome.stdout) == (1, Mentions(expected), "")
