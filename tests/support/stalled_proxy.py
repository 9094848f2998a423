"""``stalled_proxy.py STALL MODULE ARGUMENTS``: runs a proxy that stalls as it is replaced.

A busy machine does that at times. The proxy sends only its last report.
"""

import asyncio
import os
import runpy
import sys
import time

from lictor.connect.proxy import ipc
from lictor.connect.proxy.parent.status_reporter import StatusReporter
from lictor.connect.proxy.parent.supervisor import REPORT_TIMEOUT, Supervisor
from lictor.connect.proxy.worker.main import Worker


def install(stall):
    """``parent``, ``worker``, or ``backlog``: the parent, while a worker has much to send."""
    retire, on_message = Supervisor.retire, Worker.on_message

    def stalled_retire(self, timeout):
        retire(self, timeout)
        if stall != "worker":
            time.sleep(0.5)

    def stalled_on_message(self, message):
        if isinstance(message, ipc.Retire) and stall == "worker":
            time.sleep(REPORT_TIMEOUT + 0.5)
        if isinstance(message, ipc.Retire) and stall == "backlog":
            for _ in range(2000):
                on_message(self, ipc.CollectTaps(()))
        on_message(self, message)

    Supervisor.retire, Worker.on_message = stalled_retire, stalled_on_message
    StatusReporter.run = lambda _: asyncio.Event().wait()

    def execve(path, command, environment, real=os.execve):
        real(path, [path, "-P", __file__, stall, *command[command.index("-m") + 1 :]], environment)

    os.execve = execve


if __name__ == "__main__":
    install(sys.argv.pop(1))
    runpy.run_module(sys.argv.pop(1), run_name="__main__", alter_sys=True)
