"""What only a process of its own shows: imports, ``fork``, and a holder that was stopped."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

FORK = """
import asyncio, dataclasses, os, sys, time
from lictor.client import AsyncClient, Client

@dataclasses.dataclass
class Pool:
    size: int = 1

def reads_its_own(c, name):
    c.kv.put(name, name)
    assert all(c.kv.get(name).text == name for _ in range(50))

with Client(sys.argv[1]) as c:
    settings, watch = c.settings("app", Pool), c.kv.watch("app/size")
    assert next(watch) is None
    with c.register("web", port=80), c.lock("job") as held:
        if not (child := os.fork()):
            assert held.lost.is_set()
            reads_its_own(c, "child")
            c.kv.put("app/size", "2")
            assert next(watch).value == b"2"
            while settings.current.size != 2:
                time.sleep(0.01)
            sys.exit()  # through the ends of all blocks
        reads_its_own(c, "parent")
        assert os.waitpid(child, 0)[1] == 0
        assert c.instances("web") and c.kv.get(held.key).session == held.session
        assert not held.lost.is_set() and next(watch).value == b"2"
        c.kv.put("app/size", "3")
        while settings.current.size != 3:
            time.sleep(0.01)

async def read_and_close(c):
    async with c:
        assert (await c.kv.get("child")).text == "child"

c, loop = AsyncClient(sys.argv[1]), asyncio.new_event_loop()
loop.run_until_complete(c.kv.get("child"))
if not (child := os.fork()):
    asyncio.run(read_and_close(c))
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
loop.run_until_complete(read_and_close(c))
loop.close()
"""

ORPHAN = """
import os, sys, tempfile
from lictor.client.holder_file import HolderFile

tempfile.tempdir = sys.argv[1]
(started, start), (ended, end) = os.pipe(), os.pipe()
holder = HolderFile("agent", "web")
if not (parent := os.fork()):
    assert holder.join()
    if not os.fork():
        os.close(end)
        os.write(start, b".")
        os.read(ended, 1)
    os._exit(0)
os.waitpid(parent, 0)
os.read(started, 1)
print(holder.join(), holder.claim_last())
"""

BLOCKED = """
import asyncio, logging, sys, time
from lictor.client import AsyncClient

logging.basicConfig(stream=sys.stdout, format="%(levelname)s")

async def main():
    async with AsyncClient(sys.argv[1]) as c, c.lock("job", ttl=1) as held:
        time.sleep(1)
        assert held.lost.is_set()

asyncio.run(main())
"""


def run(code, *arguments):
    command = [sys.executable, "-P", "-W", "ignore::DeprecationWarning", "-c", code, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def test_a_forked_child_follows_settings_and_leaves_the_rest_to_its_parent(lictor_agent):
    assert run(FORK, lictor_agent.address) == ""


def test_a_holder_whose_loop_was_blocked_sees_its_loss_at_once():
    import lictor.testing

    with lictor.testing.cluster(1) as cluster:
        assert run(BLOCKED, cluster.servers[0].address).startswith("WARNING")


def test_the_client_loads_no_server_code():
    loaded = set(run("import sys; from lictor.client import Client; print(*sys.modules)").split())
    packages = {name.split(".")[1] for name in loaded if name.startswith("lictor.")}
    assert packages == {"client", "runtime", "error_classifier", "error_codes", "phrases"}
    assert not loaded & {"asyncio", "aiohttp", "click", "cryptography", "structlog"}


def test_the_child_of_a_dead_holder_does_not_keep_its_successor_registered(tmp_path):
    assert run(ORPHAN, tmp_path) == "True True\n"
