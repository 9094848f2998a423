"""Both clients while servers crash, freeze and are cut off."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest
from support.polling import wait_for

import lictor.testing
from lictor import client as lc

pytestmark = [pytest.mark.acceptance, pytest.mark.slow]

TTL = 1.0


@dataclass
class Pool:
    size: int = 1


@pytest.fixture
def cluster():
    with lictor.testing.cluster(3) as running:
        yield running


def others(cluster, server):
    return [each for each in cluster.servers if each is not server]


def test_watches_and_settings_survive_a_restart_an_election_and_a_restore(cluster, connect):
    leader = cluster.leader
    c, direct = connect(leader.address), lc.Client(others(cluster, leader)[0].address)
    c.kv.put("app/size", "1")
    snapshot = direct.http.get("/v1/snapshot").body
    watch, settings = c.kv.watch("app/size"), c.settings("app", Pool)
    with c.register("web", port=80, ttl=0.6), ThreadPoolExecutor() as pool, direct:
        assert next(watch).value == b"1"
        waiting = pool.submit(next, watch)
        cluster.kill(leader)
        wait_for("the outage to be reported", lambda: settings.error)
        assert cluster.leader is not leader
        direct.kv.put("app/size", "2")
        cluster.restart(leader)
        assert waiting.result(30).value == b"2"
        wait_for("the change", lambda: (settings.current, settings.error) == (Pool(2), None))
        waiting = pool.submit(next, watch)
        direct.http.put("/v1/snapshot", body=snapshot)
        assert waiting.result(30).value == b"1"
        wait_for("the restored value", lambda: settings.current == Pool(1))
        wait_for("the service", lambda: direct.instances("web"), seconds=30)


def cut_off(cluster, server, _other, _held):
    cluster.partition(server)


def frozen(cluster, server, _other, _held):
    cluster.freeze(server)


def frozen_and_destroyed(cluster, server, other, held):
    cluster.freeze(server)
    other.sessions.destroy(held.session)


@pytest.mark.parametrize(
    ("fault", "at_leader"),
    [
        (cut_off, True),
        (frozen_and_destroyed, False),
        (cut_off, False),
        (frozen, True),
        (frozen, False),
    ],
)
def test_a_holder_knows_of_its_loss_before_another_acquires(cluster, connect, fault, at_leader):
    server = cluster.leader if at_leader else others(cluster, cluster.leader)[0]
    c, other = connect(server.address), connect(others(cluster, server)[0].address)
    with c.lock("job", ttl=TTL) as first, ThreadPoolExecutor() as pool:
        woken = pool.submit(lambda: first.lost.wait(30) and time.perf_counter())
        fault(cluster, server, other, first)
        with other.lock("job", ttl=TTL, timeout=40) as second:
            acquired = time.perf_counter()
            assert first.lost.is_set()
            assert 0 < woken.result() < acquired
            assert second.fencing_token > first.fencing_token
        cluster.kill(server)  # so that the first holder's release fails at once


def test_a_lock_outlasts_a_restart_of_its_agent(cluster, connect):
    server = others(cluster, cluster.leader)[0]
    c = connect(server.address)
    with c.lock("job") as held:
        cluster.restart(server)
        assert c.kv.get(held.key).session == held.session
        assert not held.lost.is_set()
    assert c.kv.get(held.key) is None


def test_a_waiter_whose_session_ended_makes_a_new_one(lictor_agent, connect):
    c = connect(lictor_agent.address)

    def wait():
        with c.lock("job", timeout=20):
            return True

    with ThreadPoolExecutor() as pool:
        with c.lock("job") as held:
            waiter = pool.submit(wait)
            wait_for("its session", lambda: len(c.sessions.list()) == 2)
            c.sessions.destroy(next(it.id for it in c.sessions.list() if it.id != held.session))
        assert waiter.result()


def test_threads_share_a_client_and_take_turns_at_a_lock(lictor_agent, connect):
    c, tokens = connect(lictor_agent.address), []
    c.kv.put("count", "0")

    def count(_):
        with c.lock("count", timeout=60) as held:
            c.kv.put("count", str(int(c.kv.get("count").value) + 1))
            tokens.append(held.fencing_token)

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(count, range(18)))
    assert (c.kv.get("count").value, tokens) == (b"18", sorted(set(tokens)))


def test_closing_a_client_ends_all_that_it_holds(lictor_agent, connect):
    earlier = set(threading.enumerate())
    c, other = connect(lictor_agent.address), connect(lictor_agent.address)
    watch = c.kv.watch("a")
    next(watch)
    c.settings("app", Pool)
    with c.register("web"), c.lock("job") as held, ThreadPoolExecutor() as pool:
        waiting = pool.submit(list, watch)
        waiter = pool.submit(c.lock("job").__enter__)
        wait_for("a waiter", lambda: len(other.sessions.list()) == 2)
        c.close()
        assert (held.lost.is_set(), waiting.result(5)) == (True, [])
        assert isinstance(waiter.exception(5), lc.ClientClosed)
    assert other.instances("web") == other.kv.keys() == []
    assert "lictor-client" not in [thread.name for thread in set(threading.enumerate()) - earlier]
    with pytest.raises(lc.ClientClosed):
        c.kv.get("a")


def test_settings_start_from_their_file_while_the_cluster_is_down(connect, tmp_path):
    cache = tmp_path / "state" / "settings.json"
    with lictor.testing.cluster(1) as cluster:
        (server,) = cluster.servers
        c = connect(server.address)
        c.kv.put("app/size", "5")
        c.settings("app", Pool, cache=cache).close()
        assert cache.stat().st_mode & 0o777 == 0o600
        c.kv.put("app/size", "bad")
        with c.settings("app", Pool, cache=cache) as settings:
            assert (settings.current, settings.error.key) == (Pool(5), "app/size")
        cluster.kill(server)
        for unusable in ({}, {"cache": tmp_path / "none"}):
            with pytest.raises(lc.Unreachable):
                c.settings("app", Pool, **unusable)
        with pytest.raises(lc.Unreachable):
            c.settings("another", Pool, cache=cache)
        settings = c.settings("app", Pool, cache=cache)
        assert (settings.current, type(settings.error)) == (Pool(5), lc.Unreachable)
        cluster.restart(server)
        c.kv.put("app/size", "6")
        wait_for("the change", lambda: settings.current == Pool(6))
        (tmp_path / "app.conf").write_text("size = 1")
        with pytest.raises(ValueError, match=r"app\.conf"):
            c.settings("app", Pool, cache=tmp_path / "app.conf")
        c.close()


async def test_a_task_that_is_cancelled_again_and_again_gives_up_what_it_holds(
    lictor_agent, monkeypatch
):
    async def hold():
        async with lc.AsyncClient(lictor_agent.address) as c, c.lock("job"), c.register("web"):
            holding.set()
            await asyncio.Event().wait()

    holding = asyncio.Event()
    task = asyncio.create_task(hold())
    await holding.wait()
    for _ in range(1000):
        if task.cancel():
            await asyncio.sleep(0)
    if rest := asyncio.all_tasks() - {asyncio.current_task()}:
        await asyncio.wait(rest, timeout=10)
    monkeypatch.setattr("lictor.client.core.lock_holder.GRACE", 20.0)  # for the single attempt
    async with lc.AsyncClient(lictor_agent.address) as other, other.lock("job", timeout=0):
        assert await other.instances("web") == []
