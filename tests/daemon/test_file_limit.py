"""The agent raises its limit on open files."""

from __future__ import annotations

import resource

import pytest
from structlog.testing import capture_logs

from lictor.daemon.main import raise_file_limit


@pytest.fixture
def limits(monkeypatch):
    """The limits of a process that a test may set."""
    held = {"now": (1024, 20_000), "fails": None}

    def set_to(which, limits):
        assert which == resource.RLIMIT_NOFILE
        if held["fails"]:
            raise held["fails"]
        held["now"] = limits

    monkeypatch.setattr(resource, "getrlimit", lambda which: held["now"])
    monkeypatch.setattr(resource, "setrlimit", set_to)
    return held


def test_the_soft_limit_is_raised_to_the_hard_one_and_logged(limits):
    with capture_logs() as logs:
        raise_file_limit()
    assert limits["now"] == (20_000, 20_000)
    assert logs == [
        {
            "event": "raised the limit of open files",
            "log_level": "info",
            "was": 1024,
            "limit": 20_000,
        }
    ]
    with capture_logs() as logs:
        raise_file_limit()
    assert logs == []


@pytest.mark.parametrize("error", [OSError("no"), ValueError("no")])
def test_a_refused_raise_is_logged(limits, error):
    limits["fails"] = error
    with capture_logs() as logs:
        raise_file_limit()
    assert limits["now"] == (1024, 20_000)
    assert (logs[0]["log_level"], logs[0]["limit"]) == ("warning", 1024)
