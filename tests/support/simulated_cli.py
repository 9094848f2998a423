"""Runs a command of ``lictor`` against a simulated cluster.

The command runs in a thread, which hands each request to the simulation and waits. Only one of the
two runs at a time, so a test stays deterministic.
"""

from __future__ import annotations

import threading
from queue import SimpleQueue
from typing import NamedTuple

from lictor.cli.main import run
from lictor.client.core.response import Response
from lictor.client.errors import Unreachable, refusal
from lictor.client.http.base import encoded
from lictor.client.http.blocking import HTTPClient

TIMEOUT = 60.0


class Outcome(NamedTuple):
    code: int
    text: str
    """stdout, then stderr."""


class SimulatedCLI:
    def __init__(self, monkeypatch, capfd):
        self._capfd = capfd
        self._queues = queues = threading.local()

        def request(client, method, path, query=None, *, body=b"", timeout=None):
            content = encoded(body)
            target = client.target(method, path, query)
            queues.requests.put((method, target, content, client.settings.read_token()))
            answer = queues.answers.get(timeout=TIMEOUT)
            if answer is None:
                raise Unreachable("connection reset by peer")
            if answer[0] != 200:
                raise refusal(answer[0], answer[1].decode(), {})
            return Response(answer[1], {})

        monkeypatch.setattr(HTTPClient, "request", request)

    async def __call__(self, cluster, *arguments, at="s0", token="", through=None):
        """Run a command. ``through(send, method, target)`` may delay, answer or drop a request.

        It returns a status and a body, or ``None`` for a broken connection.
        """
        requests, answers = SimpleQueue(), SimpleQueue()

        def command():
            self._queues.requests, self._queues.answers = requests, answers
            code = None
            try:
                code = run([str(each) for each in arguments])
            finally:
                requests.put(code)

        thread = threading.Thread(target=command, daemon=True)
        thread.start()
        while isinstance(asked := requests.get(timeout=TIMEOUT), tuple):

            def send(asked=asked):
                return cluster.request(at, *asked[:3], token=token or asked[3])

            answers.put(await (through(send, *asked[:2]) if through else send()))
        thread.join()
        return Outcome(asked, "".join(self._capfd.readouterr()))
