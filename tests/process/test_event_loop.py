import asyncio
import signal
import sys

import pytest

from lictor.process.event_loop import run_main


@pytest.mark.acceptance
def test_a_child_that_exits_while_the_loop_closes_causes_no_traceback(monkeypatch):
    printed = []
    monkeypatch.setattr(sys, "unraisablehook", printed.append)

    async def main():
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGCHLD, lambda: None)
        remove = loop.remove_signal_handler

        def remove_after_one_more(number):
            signal.raise_signal(number)
            return remove(number)

        loop.remove_signal_handler = remove_after_one_more
        return 7

    assert run_main(main()) == 7
    assert signal.getsignal(signal.SIGCHLD) is signal.SIG_DFL
    assert printed == []
