"""``lictor lock`` as a process, on a short lease, with an agent that stops answering."""

import os
import select
import signal
import subprocess
import sys
import threading

import pytest

pytestmark = [pytest.mark.acceptance, pytest.mark.slow]

SHORT_LEASE = """
from lictor.cli.commands import lock
from lictor.cli import main
from lictor.client.core.lease import Timing
lock.TIMING = Timing(ttl=1.0, renew_after=0.1, retry=0.05, watchdog_delay=0.1, grace=0.1)
lock.Session.monitor = lambda *_, retries: lock.threading.Event()
main.main()
"""
SIGNAL_INSIDE_POPEN = """
import os, signal, subprocess, sys
def profile(frame, event, function):
    inside = event == "c_return" and frame.f_code.co_filename == subprocess.__file__
    if inside and function.__name__ == "acquire" and os.path.exists({started!r}):
        sys.setprofile(None)
        signal.raise_signal(signal.SIGTERM)
sys.setprofile(profile)
"""
"""Sends the signal when ``Popen.wait`` has taken its lock. An exception there leaves it held."""
STUBBORN = "trap '' TERM; (setsid sleep 100 &); env -i sleep 100 & echo held; wait"
"""Ignores SIGTERM; one descendant leaves the group and its parent, one drops the environment."""


@pytest.fixture
def silence():
    over = threading.Event()
    yield lambda: over.wait(30)
    over.set()


@pytest.fixture
def hold(agent):
    """Starts a holder, and returns once its child runs."""
    agent.answers |= {
        "GET /v1/agent/self": {},
        "PUT /v1/session/create": {"ID": "me"},
        "PUT /v1/session/renew/me": [[{"ID": "me"}]],
        "PUT /v1/kv/p/.lock": True,
        "PUT /v1/kv/p/me": True,
        "DELETE /v1/kv/p/me": True,
    }
    started = []

    def start(*flags, child=STUBBORN, prelude=""):
        command = [sys.executable, "-c", prelude + SHORT_LEASE, "lock", *flags, "p", child]
        holder = subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, start_new_session=True
        )
        started.append(holder)
        assert holder.stdout.readline().split() == [b"held"]
        return holder

    yield start
    for holder in started:
        holder.kill()
        holder.communicate(timeout=30)


@pytest.fixture
def tree(tmp_path):
    """A child whose every process holds a pipe open, and the wait for that pipe's end."""
    os.mkfifo(tmp_path / "alive")
    pipe = os.open(tmp_path / "alive", os.O_RDONLY | os.O_NONBLOCK)
    yield (
        f"exec 3>{tmp_path / 'alive'}; {STUBBORN}",
        lambda seconds: bool(select.select([pipe], [], [], seconds)[0]),
    )
    os.close(pipe)


@pytest.mark.parametrize(
    ("n", "fault"), [(1, "hangs"), (2, "hangs"), (1, "has no leader"), (2, "answers for another")]
)
def test_the_tree_ends_when_no_renewal_is_confirmed(agent, hold, tree, silence, reply, n, fault):
    child, is_gone = tree
    holder = hold(f"-n={n}", child=child)
    assert not is_gone(0)
    agent.answers["PUT /v1/session/renew/me"] = {
        "hangs": silence,
        "has no leader": reply(500, b"No cluster leader"),
        "answers for another": [[{"ID": "other"}]],
    }[fault]
    assert holder.wait(30) == 1
    assert is_gone(0)
    assert b"Lock lost: its session could not be renewed for 1s\n" in holder.stderr.read()


def test_a_renewal_that_hangs_holds_up_no_other(agent, hold, tree, silence):
    child, is_gone = tree
    renewed = threading.Semaphore(0)
    agent.answers["PUT /v1/session/renew/me"] = [
        silence,
        lambda: renewed.release() or [{"ID": "me"}],
    ]
    hold(child=child)
    assert all(renewed.acquire(timeout=30) for _ in range(12))  # longer than the lease
    assert not is_gone(0)


@pytest.mark.parametrize("number", [signal.SIGSTOP, signal.SIGKILL])
def test_the_tree_ends_without_the_holder(hold, tree, number):
    child, is_gone = tree
    os.killpg(hold(child=child).pid, number)
    assert is_gone(30)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_the_lock_is_released_only_after_the_tree_has_ended(agent, hold, tree, number):
    child, is_gone = tree
    holder, seen = hold(child=child), []
    agent.answers["PUT /v1/kv/p/.lock"] = lambda: seen.append(is_gone(0)) or True
    holder.send_signal(number)
    assert holder.wait(30) == 0
    assert seen == [True]


def test_a_signal_may_arrive_at_the_worst_moment_of_a_wait(hold, tmp_path):
    started = tmp_path / "started"
    prelude = SIGNAL_INSIDE_POPEN.format(started=str(started))
    holder = hold(child=f"echo held; touch {started}; exec sleep 100", prelude=prelude)
    assert holder.wait(30) == 0
