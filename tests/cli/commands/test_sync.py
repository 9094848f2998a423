"""The flags of ``lictor sync``."""

from unittest.mock import Mock

import pytest
from support.mentions import Mentions

from lictor.connect.units.control import PARENT_MODULE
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


def test_the_image_of_the_sidecars_only_gets_a_warning(lictor, monkeypatch, agent):
    monkeypatch.setattr("lictor.sync.docker.main.run_docker_sync", run := Mock())
    assert lictor("sync", "docker", "-mesh").code == 0
    outcome = lictor("sync", "docker", "-mesh", "-image=lictor")
    assert (outcome.code, outcome.stderr) == (0, Mentions("-image"))
    assert run.call_args_list[0] == run.call_args_list[1]


def test_the_proxy_command_becomes_the_parent(lictor, monkeypatch, tmp_path):
    monkeypatch.setattr("os.execv", execute := Mock())
    assert lictor("sync", "proxy", f"-data-dir={tmp_path}").code == 0
    assert execute.call_args.args[1][-3:] == ["-m", PARENT_MODULE, str(tmp_path)]
