"""Runs ``lictor operator rotate`` against a simulated cluster, with its pauses in virtual time."""

import asyncio

from lictor.cli.commands.operator import deadline
from support.simulated_cli import SimulatedCLI


class RotateCommand:
    def __init__(self, monkeypatch, capfd):
        self._cli = SimulatedCLI(monkeypatch, capfd)
        self._now = self._pause = 0.0
        monkeypatch.setattr(deadline, "monotonic", lambda: self._now)
        monkeypatch.setattr(deadline, "sleep", self._sleep)

    def _sleep(self, seconds):
        self._pause += seconds

    async def __call__(self, cluster, *arguments, before=lambda method: True, **options):
        """Run it. A request is dropped unless ``before`` returns true."""

        async def through(send, method, _):
            loop = asyncio.get_running_loop()
            began, pause, self._pause = loop.time(), self._pause, 0.0
            await asyncio.sleep(pause)
            try:
                return await send() if before(method) else None
            except OSError:
                return None
            finally:
                self._now += loop.time() - began

        return await self._cli(
            cluster, "operator", "rotate", *arguments, through=through, **options
        )
