"""Process diagnostics and host information."""

import asyncio
import os
import time

import pytest

from lictor.daemon import host_info
from lictor.daemon.diagnostics import Diagnostics
from lictor.runtime.system import SystemClock

pytestmark = pytest.mark.acceptance


def test_host_info_has_every_section():
    facts = host_info.host_facts(1_700_000_000.0)
    assert list(facts) == ["Memory", "CPU", "Host", "Disk", "CollectionTime", "Errors"]
    assert facts["CollectionTime"] == 1_700_000_000_000_000_000
    assert facts["Errors"] is None
    assert facts["Disk"]["total"] > 0
    assert facts["Memory"]["total"] == os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    assert len(facts["CPU"]) == os.cpu_count()
    assert facts["Host"]["hostname"] == os.uname().nodename


def test_a_section_that_cannot_be_collected_is_null_with_its_reason(monkeypatch):
    monkeypatch.setattr(host_info, "ROOT", "/nonexistent")
    facts = host_info.host_facts(SystemClock().wall())
    assert (facts["Disk"], len(facts["Errors"])) == (None, 1)
    assert facts["Host"]["uptime"] >= 0


@pytest.fixture
def process():
    return Diagnostics(SystemClock())


async def test_stacks_of_threads_and_tasks(process):
    async def lingering():
        await asyncio.Event().wait()

    task = asyncio.create_task(lingering(), name="a lingering task")
    await asyncio.sleep(0)
    output = (await process.profile("goroutine", seconds=0)).decode()
    task.cancel()
    assert "thread MainThread:" in output
    assert "task a lingering task:" in output
    assert "asyncio.Event().wait()" in output


@pytest.mark.slow
async def test_objects_by_type(process, monkeypatch):
    few = [{"key": []}]  # the heap of a whole test run takes many seconds
    monkeypatch.setattr("lictor.daemon.heap_profile.tracked_objects", few.copy)
    output = (await process.profile("heap", seconds=0)).decode().splitlines()
    assert output[0].split() == ["objects", "bytes", "type"]
    assert any(line.endswith("builtins.dict") for line in output)


async def test_a_profile_samples_the_running_code():
    def busy():
        end = time.thread_time() + 0.2
        while time.thread_time() < end:
            pass

    class BusyClock(SystemClock):
        async def sleep(self, _):
            await asyncio.to_thread(busy)

    output = (await Diagnostics(BusyClock()).profile("profile", seconds=1)).decode()
    assert any("busy " in line and int(line.rsplit(" ", 1)[1]) > 0 for line in output.splitlines())


async def test_profiles_are_listed_and_unknown_ones_rejected(process):
    assert b"heap" in await process.profile("", seconds=0)
    assert await process.profile("bogus", seconds=0) is None
