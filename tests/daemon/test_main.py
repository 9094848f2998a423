"""The agent as a process."""

import asyncio
from types import SimpleNamespace

from lictor.daemon.main import Reloads
from lictor.process.systemd import Notifier
from lictor.runtime.system import SystemClock


async def test_an_early_reload_is_deferred_until_the_agent_runs():
    reloaded = asyncio.Event()

    async def reload_config():
        reloaded.set()

    reloads = Reloads(Notifier(SystemClock()))
    reloads.ask()
    await asyncio.sleep(0)
    assert not reloaded.is_set()
    reloads.begin(SimpleNamespace(host=SimpleNamespace(reload_config=reload_config)))
    await reloaded.wait()
