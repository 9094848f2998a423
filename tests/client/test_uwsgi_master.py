"""The client runs no thread in a process that uWSGI will fork. Real uWSGI is in acceptance."""

import os
import sys
from threading import Event
from types import SimpleNamespace

import pytest

from lictor.client import Client, forks
from lictor.client.core.steps import Blocking
from lictor.client.threads import ThreadGroup


@pytest.fixture
def uwsgi(monkeypatch):
    module = SimpleNamespace(worker_id=lambda: 0, masterpid=lambda: 0)
    monkeypatch.setitem(sys.modules, "uwsgi", module)
    return module


def test_a_follower_waits_until_its_process_is_a_worker(uwsgi, monkeypatch):
    calls = []
    monkeypatch.setattr(ThreadGroup, "spawn", lambda _, steps: calls.append(steps))
    uwsgi.post_fork_hook = lambda: calls.append("the application's hook")
    with Client("unix:///unused") as client:
        client._threads.follow(lambda: "the follower")
        forks.notice()
        assert calls == []
        uwsgi.worker_id = lambda: 1  # without a master, the first process becomes a worker
        uwsgi.post_fork_hook()
        forks.notice()
    assert calls == ["the follower", "the application's hook"]


def test_a_mule_follows_at_once(uwsgi):
    def steps():
        yield Blocking(ran.set)

    ran, uwsgi.masterpid = Event(), lambda: os.getpid() + 1
    with Client("unix:///unused") as client:
        client._threads.follow(steps)
        assert ran.wait(60)
