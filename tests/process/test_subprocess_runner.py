"""A child at a terminal."""

import os
import pty
import subprocess
import sys

import pytest

pytestmark = pytest.mark.acceptance

AT_A_TERMINAL = """
import fcntl, signal, sys, termios
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
from lictor.process.subprocess_runner import Subprocess
child = Subprocess([sys.argv[1]], shell=True, variables={})
if len(sys.argv) > 2:
    sys.stdin.readline()
    child.stop()
print(child.wait(), flush=True)
"""


@pytest.fixture
def start():
    """Starts a session at a terminal of its own, in which a child runs ``command``."""
    ours, theirs = pty.openpty()
    started = []

    def begin(command, *more):
        process = subprocess.Popen(
            [sys.executable, "-c", AT_A_TERMINAL, command, *more],
            stdin=theirs,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        started.append(process)
        return process, ours

    yield begin
    for process in started:
        process.kill()
        process.communicate()
    os.close(ours)
    os.close(theirs)


def test_a_child_can_read_from_the_terminal(start):
    process, keyboard = start("read said </dev/tty && test $said = yes")
    os.write(keyboard, b"yes\n")
    assert process.communicate(timeout=60)[0] == "None\n"


def test_descendants_end_with_the_child(start):
    process, keyboard = start("sleep 1000 & echo started; wait", "stop")
    process.stdout.readline()
    os.write(keyboard, b"\n")
    # the end of the output comes when the last that has it is gone
    assert process.communicate(timeout=60)[0] == "signal: terminated\n"


SIGNAL_IN_OTHER_THREAD = """
import signal, threading
from lictor.process.subprocess_runner import Subprocess
from lictor.process.signals import until_interrupted
child = Subprocess(["sleep", "20"], shell=False, variables={})
with until_interrupted():
    threading.Timer(0.2, signal.raise_signal, [signal.SIGTERM]).start()
    child.wait()
child.stop()
print(child.wait())
"""


def test_a_wait_notices_a_signal_delivered_to_another_thread():
    output = subprocess.check_output(
        [sys.executable, "-c", SIGNAL_IN_OTHER_THREAD], text=True, timeout=60
    )
    assert output == "signal: terminated\n"
