import signal
import sys
import threading
import time

import pytest

from lictor.process.signals import termination_interrupts, until_interrupted

pytestmark = pytest.mark.acceptance


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_both_signals_interrupt(number):
    with pytest.raises(KeyboardInterrupt), termination_interrupts():
        signal.raise_signal(number)


def test_an_interrupt_is_deferred_until_the_child_is_recorded():
    started = None
    with termination_interrupts() as interrupts:
        holding = interrupts.deferred()
        holding.__enter__()
        signal.raise_signal(signal.SIGTERM)
        started = "a child"
        with pytest.raises(KeyboardInterrupt):
            holding.__exit__(None, None, None)
    assert started == "a child"


class SignalledInDestructor:
    """Receives the signal where no exception can propagate."""

    def __del__(self):
        signal.raise_signal(signal.SIGTERM)


@pytest.mark.parametrize("stall", [0, 0.2], ids=["idle machine", "busy machine"])
def test_a_signal_that_comes_within_a_destructor_interrupts_as_well(monkeypatch, stall):
    start = threading.Thread.start

    def start_and_stall(thread):
        start(thread)
        time.sleep(stall)

    def wait():
        with termination_interrupts():
            SignalledInDestructor()
            time.sleep(5)

    monkeypatch.setattr(threading.Thread, "start", start_and_stall)
    with pytest.raises(KeyboardInterrupt):
        wait()


def test_previous_signal_handlers_are_restored():
    before = signal.getsignal(signal.SIGTERM), sys.unraisablehook
    with until_interrupted():
        signal.raise_signal(signal.SIGTERM)
    assert (signal.getsignal(signal.SIGTERM), sys.unraisablehook) == before


def test_an_error_while_an_interrupt_unwinds_is_reported_and_counts_as_the_interrupt(capfd):
    with until_interrupted():
        try:
            signal.raise_signal(signal.SIGTERM)
        finally:
            raise RuntimeError("release unlocked lock")
    assert "release unlocked lock" in capfd.readouterr().err
    with pytest.raises(RuntimeError), until_interrupted():
        raise RuntimeError
