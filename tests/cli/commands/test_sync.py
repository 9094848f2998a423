"""The flags of ``lictor sync kubernetes``."""

import pytest
from support.mentions import Mentions

from lictor.sync.options import Options


@pytest.fixture
def started(monkeypatch, agent):
    calls = []
    monkeypatch.setattr(
        "lictor.sync.main.run_kubernetes_sync", lambda _, **flags: calls.append(flags)
    )
    return calls


def test_a_manifest_with_exclusive_names_starts_the_same_sync(lictor, started):
    assert lictor("sync", "kubernetes").code == 0
    assert lictor("sync", "kubernetes", "-exclusive-names").code == 0
    assert started[0] == started[1]
    assert "exclusive-names" not in Options().flags()


def test_exclusive_names_cannot_be_turned_off(lictor, started):
    outcome = lictor("sync", "kubernetes", "-exclusive-names=false")
    assert (outcome.code, outcome.stderr, started) == (1, Mentions("-allow-shared-name"), [])
