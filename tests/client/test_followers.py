"""Background work after the end of its event loop, a crash, and forks of every kind."""

import asyncio
import os
import subprocess
import sys
import threading
from dataclasses import dataclass
from unittest import mock

import pytest
from support.polling import wait_for

from lictor.client import AsyncClient, Client

pytestmark = pytest.mark.slow


@dataclass
class Pool:
    size: int = 1

    def __post_init__(self):
        self.share = 1 / self.size


def test_an_async_client_follows_when_each_call_has_its_own_loop(lictor_agent):
    c, changes, before = AsyncClient(lictor_agent.address), [], set(threading.enumerate())
    try:
        asyncio.run(c.agent.register("api"))
        settings = asyncio.run(c.settings("app", Pool, on_change=changes.append))
        wait_for("the instance", lambda: asyncio.run(c.balancer.choose("api")))
        asyncio.run(c.agent.deregister("api"))
        asyncio.run(c.kv.put("app/size", "2"))
        assert wait_for("the change", lambda: changes) == [settings.current] == [Pool(2)]
        wait_for("no instance", lambda: not asyncio.run(c.balancer.choose("api")))
    finally:
        asyncio.run(c.close())
    ours = [each for each in set(threading.enumerate()) - before if each.name == "lictor-client"]
    wait_for("the end of its threads", lambda: not any(each.is_alive() for each in ours))


@pytest.mark.parametrize("shared", [False, True])
def test_a_registration_outlives_its_loop_or_says_so(lictor_agent, caplog, shared):
    c = AsyncClient(lictor_agent.address)
    try:
        asyncio.run(c.register("web", ttl=1, shared=shared, retry=True).start())
        assert ("event loop" in caplog.text) != shared
        if shared:
            asyncio.run(c.agent.deregister("web"))
            wait_for("its return", lambda: asyncio.run(c.health.service("web")))
    finally:
        asyncio.run(c.close())


def test_a_test_agent_accepts_short_sessions(lictor_agent):
    with Client(lictor_agent.address) as c:
        assert c.sessions.create(ttl=2)


def test_a_watch_goes_on_in_the_next_loop(lictor_agent):
    async def next_entry(timeout):
        return await asyncio.wait_for(anext(watch), timeout)

    c = AsyncClient(lictor_agent.address)
    watch = c.kv.watch("a")
    assert asyncio.run(next_entry(40)) is None
    with pytest.raises(TimeoutError):
        asyncio.run(next_entry(0.05))
    asyncio.run(c.kv.put("a", "1"))
    assert asyncio.run(next_entry(40)).text == "1"
    asyncio.run(c.close())


def test_settings_outlast_any_exception_of_their_model(lictor_agent, connect):
    c = connect(lictor_agent.address)
    settings = c.settings("app", Pool)
    c.kv.put("app/size", "0")
    wait_for("the error", lambda: settings.error)
    c.kv.put("app/size", "2")
    wait_for("the change", lambda: (settings.current, settings.error) == (Pool(2), None))
    with mock.patch.object(settings, "current", Pool(9)):
        assert settings.current == Pool(9)
    assert settings.current == Pool(2)


def test_a_lock_names_its_holder(lictor_agent, connect):
    c = connect(lictor_agent.address)
    with c.lock("job") as held:
        assert str(os.getpid()) in c.kv.get(held.key).text


def test_a_shared_registration_needs_a_ttl():
    with pytest.raises(ValueError, match="ttl"):
        Client("unix:///nonexistent").register("web", ttl=None, shared=True)


PRELUDE = """
import dataclasses, os, sys, time
from lictor.client import Client

@dataclasses.dataclass
class Pool:
    size: int = 1

def wait_for(condition):
    assert any(condition() or time.sleep(0.02) for _ in range(2000))

def follows(settings, size):
    c.kv.put("app/size", str(size))
    wait_for(lambda: settings.current.size == size)

c = Client(sys.argv[1])
"""
PATCH = "from gevent import monkey; monkey.patch_all()\n"
GUNICORN_MASTER = "from gevent import hub, monkey, pool, socket\n"
"""What the master imports for its gevent workers, which apply the patches themselves."""

CALLBACK_EXITS = """
settings = c.settings("app", Pool, on_change=lambda _: sys.exit())
follows(settings, 2)
follows(settings, 3)
"""

LOOP_CLOSED_WITHOUT_SHUTDOWN = """
import asyncio, gc
from lictor.client import AsyncClient

def run(coroutine):
    loop = asyncio.new_event_loop()
    result = loop.run_until_complete(coroutine)
    loop.close()
    return result

gc.disable()
other = AsyncClient(sys.argv[1])
follows(run(other.settings("app", Pool)), 2)
before = len(os.listdir("/proc/self/fd"))
for _ in range(20):
    run(other.kv.get("a"))
assert len(os.listdir("/proc/self/fd")) < before + 5
"""

NO_HOOKS = "import os, threading; os.register_at_fork = lambda **_: None\n"

FORK = """
settings = c.settings("app", Pool)
c.register("web", ttl=0.3, shared=True, retry=True).start()
with c.lock("job", ttl=40) as held:
    follows(settings, 2)
    time.sleep(0.2)  # so that its next query is probably under way
    if not (child := os.fork()):
        {in_child}
        paths, request = [], c.http.request
        c.http.request = lambda *given, **named: paths.append(given[1]) or request(*given, **named)
        assert held.lost.is_set()
        for size in range(3, 6):
            follows(settings, size)
        c.kv.put(held.key, "wakes the monitor", flags=c.kv.get(held.key).flags)
        paths.clear()
        wait_for(lambda: sum("/check/pass/" in path for path in paths) > 3)
        c.close()
        assert not [path for path in paths if "/session/" in path or held.key in path]
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    follows(settings, 6)
    assert c.kv.get(held.key).session == held.session
c.close()
"""

OUTDATED_MASTER = """
import types
from lictor.client import threads

threads.CATCH_UP_TIMEOUT, master = 40, os.getpid()
sys.modules["uwsgi"] = types.SimpleNamespace(worker_id=lambda: 0, masterpid=lambda: master)
settings = c.settings("app", Pool)
assert not c.balancer.choose("api")
c.kv.put("app/size", "2")
c.agent.register("api")
wait_for(lambda: c.instances("api"))
if not (child := os.fork()):
    assert c.balancer.choose("api") and settings.current.size == 2
    os._exit(0)
assert (os.waitpid(child, 0)[1], settings.current.size) == (0, 1)
"""

SCRIPTS = {
    "a fork of a master with outdated values": PRELUDE + OUTDATED_MASTER,
    "a callback ends the thread": PRELUDE + CALLBACK_EXITS,
    "a loop is closed without a shutdown": PRELUDE + LOOP_CLOSED_WITHOUT_SHUTDOWN,
    "a fork without hooks": NO_HOOKS + PRELUDE + FORK.format(in_child=""),
    "a fork of green threads": PATCH + PRELUDE + FORK.format(in_child=""),
    "green threads after a fork": GUNICORN_MASTER + PRELUDE + FORK.format(in_child=PATCH),
}


@pytest.mark.parametrize("case", SCRIPTS)
def test_followers_go_on_after(lictor_agent, case, tmp_path):
    command = [sys.executable, "-P", "-c", SCRIPTS[case], lictor_agent.address]
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    done = subprocess.run(command, capture_output=True, text=True, timeout=150, env=environment)
    assert done.returncode == 0, done.stderr
