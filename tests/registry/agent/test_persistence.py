"""The agent's files share the storage thread with Raft's log."""

import asyncio
from pathlib import Path

from support.scenarios import in_world

from lictor.registry.agent.persistence import FILES_AT_ONCE, Persistence


@in_world()
async def test_a_write_of_the_log_does_not_wait_for_a_thousand_files(world, *, monkeypatch):
    disk = world.host("a").disk
    removed = []
    monkeypatch.setattr(disk, "remove", removed.append)
    files = Persistence(disk, Path("/data"))
    for number in range(1_000):
        files.forget_service(str(number))
    flushing = asyncio.ensure_future(files.flush())
    await asyncio.sleep(0.002)
    before = len(removed)
    assert 0 < before <= await disk.run(lambda: len(removed)) <= before + FILES_AT_ONCE < 1_000
    await flushing
    assert len(removed) == 1_000
