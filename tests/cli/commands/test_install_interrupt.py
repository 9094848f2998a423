"""An interrupted move from Consul does not leave the host without an agent in silence."""

import os
import signal
import sys
from types import SimpleNamespace

import pytest

from lictor.cli.commands.install import changes
from lictor.cli.commands.install.consul import driver, move
from lictor.process.errors import Failure

CONSUL = SimpleNamespace(is_finished=False, is_live=False)
SIGNALS = [signal.SIGINT, signal.SIGTERM, signal.SIGHUP]


@pytest.fixture
def host(tmp_path, monkeypatch):
    """A host in the middle of its move. ``swap`` interrupts the step after Consul has stopped."""

    def swap(number):
        def step(_):
            state.before_signal()
            assert callable(signal.getsignal(number))  # or the signal would end the tests
            signal.raise_signal(number)

        config = SimpleNamespace(server=True, node_name="s1")
        planned = [changes.Call("Save", step)]
        monkeypatch.setattr(driver, "_plan_swap", lambda _: (None, config, planned))
        with pytest.raises((Failure, KeyboardInterrupt)) as caught:
            driver._swap(CONSUL, live=False, dry_run=False, timeout=1)
        return caught.value

    def start_consul(*_, **__):
        signal.raise_signal(signal.SIGINT)  # an impatient operator
        driver.echo("Start Consul")
        state.consul_runs = True

    state = SimpleNamespace(swap=swap, consul_runs=False, holders=[], before_signal=lambda: None)
    (tmp_path / "record").touch()
    monkeypatch.setattr(driver, "RECORD", tmp_path / "record")
    monkeypatch.setattr(driver, "DATA", tmp_path)
    monkeypatch.setattr(driver, "notes", lambda *_: ())
    monkeypatch.setattr(driver, "consul_pid", lambda: 1)
    monkeypatch.setattr(driver, "find_state_holders", lambda *_: state.holders)
    monkeypatch.setattr(driver, "_start_consul", start_consul)
    monkeypatch.setattr(driver.way_back, "kept_data", lambda: tmp_path / "kept")
    monkeypatch.setattr(driver.system, "run", lambda *_: "")
    monkeypatch.setattr(move, "is_starting", lambda: False)
    monkeypatch.setattr(move, "is_alias", lambda: False)
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup
    yield state
    signal.signal(signal.SIGHUP, before)


@pytest.mark.parametrize("number", SIGNALS)
def test_an_interrupted_first_start_returns_to_consul(host, number):
    failure = host.swap(number)
    assert host.consul_runs
    assert failure.code == 128 + number


def test_consul_returns_although_the_terminal_is_gone(host, monkeypatch):
    reading, writing = os.pipe()
    with os.fdopen(writing, "w") as terminal:
        monkeypatch.setattr(sys, "stdout", terminal)
        host.before_signal = lambda: os.close(reading)
        host.swap(signal.SIGHUP)
        monkeypatch.undo()
    assert host.consul_runs


def test_consul_stays_stopped_if_other_servers_may_have_the_state(host):
    host.holders = ["s2"]
    assert "s2" in str(host.swap(signal.SIGINT))
    assert not host.consul_runs


def test_a_later_interruption_names_the_repair(host, tmp_path):
    (tmp_path / "node-id").touch()
    assert "run this command again" in str(host.swap(signal.SIGINT))
    assert not host.consul_runs
