"""The demo's plot is written, or the error is reported."""

from __future__ import annotations

import sys

import pytest

from lictor.cli.demo.load import Request
from lictor.cli.demo.plot import draw, require_matplotlib
from lictor.process.errors import Failure

MEASURED = {
    policy: [Request(at=0.1 * n, took=0.01 * n, answer=f"hello from api-{n % 2}") for n in range(9)]
    for policy in ("round_robin", "peak_ewma")
}


@pytest.mark.slow
@pytest.mark.needs_matplotlib
def test_a_picture_is_drawn(tmp_path):
    draw(MEASURED, ["api-0", "api-1"], tmp_path / "demo.png")
    assert (tmp_path / "demo.png").read_bytes().startswith(b"\x89PNG")
    with pytest.raises(Failure, match="Error writing"):
        draw(MEASURED, ["api-0", "api-1"], tmp_path / "nowhere" / "demo.png")


def test_missing_matplotlib_gives_an_install_hint(monkeypatch):
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    with pytest.raises(Failure, match="pip install matplotlib"):
        require_matplotlib()
