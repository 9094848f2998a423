"""Process diagnostics and host information."""

import asyncio
import time

import pytest

from lictor.daemon import host_info
from lictor.daemon.diagnostics import Diagnostics
from lictor.runtime.system import SystemClock

pytestmark = pytest.mark.acceptance

MEMINFO = """\
MemTotal:       1000 kB
MemFree:         300 kB
MemAvailable:    600 kB
Buffers:          50 kB
Cached:          100 kB
SReclaimable:     50 kB
HugePages_Total:    7
Hugepagesize:   2048 kB
"""
CPUINFO = """\
processor\t: 0
vendor_id\t: GenuineIntel
cpu family\t: 6
stepping\t: 3
cpu MHz\t\t: 2400.5
cache size\t: 512 KB
flags\t\t: fpu vme
microcode\t: 0x1

processor\t: 1
vendor_id\t: GenuineIntel

"""


def test_memory_is_in_bytes():
    facts = host_info.memory(MEMINFO)
    assert list(facts)[:4] == ["total", "available", "used", "usedPercent"]
    assert facts["total"] == 1000 * 1024
    assert facts["used"] == (1000 - 300 - 50 - 150) * 1024
    assert facts["usedPercent"] == 50.0
    assert (facts["hugepagestotal"], facts["hugepagesize"]) == (7, 2048 * 1024)
    assert facts["wired"] == 0


def test_host_info_has_one_row_per_cpu():
    first, second = host_info.processors(CPUINFO)
    assert (first["cpu"], first["mhz"], first["cacheSize"]) == (0, 2400.5, 512)
    assert first["flags"] == ["fpu", "vme"]
    assert (second["cpu"], second["stepping"]) == (1, 0)


def test_host_info_has_every_section():
    facts = host_info.host_facts(1_700_000_000.0)
    assert list(facts) == ["Memory", "CPU", "Host", "Disk", "CollectionTime", "Errors"]
    assert facts["CollectionTime"] == 1_700_000_000_000_000_000
    assert facts["Disk"]["total"] > 0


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
