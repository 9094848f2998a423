"""Offloaded computations and the end of the interpreter."""

import subprocess
import sys

ABANDONING = """
import asyncio
import subprocess
import sys, time
from lictor.runtime.offload import offload

def work(pause):
    time.sleep(0.3)
    print("finished")

async def main():
    asyncio.create_task(offload(work, now=time.monotonic))
    await asyncio.sleep(0.01)

asyncio.run(main())
"""


def test_the_interpreter_waits_for_an_abandoned_computation_before_it_exits():
    done = subprocess.run(
        [sys.executable, "-P", "-c", ABANDONING], capture_output=True, text=True, check=True
    )
    assert done.stdout == "finished\n"
