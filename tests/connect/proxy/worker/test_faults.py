"""An unexpected exception ends one connection in any state, and is reported once."""

from __future__ import annotations

from contextlib import suppress

import pytest
from meshworld.authority import authority, uri
from meshworld.planting import Planted, Planting
from meshworld.world import APP, LOCAL, PUBLIC, World, endpoint, snapshot, upstream

from lictor.connect.proxy.ipc import Drain
from lictor.connect.proxy.policy.upstream import EndpointSelector
from lictor.connect.proxy.tcp.relay import Relay
from lictor.connect.proxy.tcp.worker_state import ConnectionStats
from lictor.connect.proxy.worker.inbound import Inbound
from lictor.connect.proxy.worker.main import Worker
from lictor.connect.proxycfg.snapshot import HTTP, TCP, Policy, Public, Rule

CACHE = endpoint(1)
QUESTION = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
ANSWER = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
FAULTS = "lictor_proxy_faults_total"


class Town:
    """``db`` with its application, ``web`` that calls it, and ``cache`` that it calls."""

    def __init__(self, protocol):
        public = Public(bind=PUBLIC, app=APP, protocol=protocol)
        self.world = World(
            snapshot(
                authority().leaf(uri("db")),
                public=public,
                upstreams=(upstream(CACHE, protocol=protocol),),
            )
        )
        self.world.io.contains = True
        self.web = authority().leaf(uri("web"))
        self.caches = self.world.sidecar(CACHE, authority().leaf(uri("cache")))

    def inbound(self):
        """A connection of ``web``: what asks, and what ends it."""
        peer = self.world.peer(self.web)

        def ask():
            peer.received = b""
            peer.say(QUESTION)
            self.answer()
            return peer.go_on().received == ANSWER

        return ask, peer.end.close

    def outbound(self):
        """A connection to ``cache``, likewise."""
        app = self.world.call()

        def ask():
            app.send(QUESTION)
            self.answer()
            return app.read() == ANSWER

        return ask, app.close

    def answer(self):
        """The upstream answers."""
        for _ in range(6):
            self.world.settle()
            for cache in self.caches:
                if not cache.end.was_reset:
                    cache.go_on(1)
        for cache in self.caches:
            if cache.received:
                cache.received = b""
                cache.say(ANSWER)
        for app in self.world.applications:
            if not app.closed and not app.was_reset and app.read():
                app.send(ANSWER)
        self.world.settle()


def play(town, direction):
    """A whole connection; both peers tolerate being cut off."""
    there = len(town.caches)
    with suppress(OSError):
        ask, end = getattr(town, direction)()
        with suppress(OSError):
            ask()
        end()
    for cache in town.caches[there:]:
        cache.end.close()
    town.world.pass_time(1)


@pytest.mark.parametrize("protocol", [TCP, HTTP])
@pytest.mark.parametrize("direction", ["inbound", "outbound"])
def test_a_fault_in_one_connection_closes_no_other(direction, protocol):
    town = Town(protocol)
    ask, _ = getattr(town, direction)()
    assert ask()
    with Planting(0) as counting:
        play(town, direction)
    for nth in range(1, counting.calls, counting.calls // 12):
        with Planting(nth) as planting:
            play(town, direction)
        town.world.pass_time(20)
        assert ask(), f"it went down with {planting.where}"
        assert town.world.worker.state.connection_count == 1, (
            f"something is left of {planting.where}"
        )
    another, _ = getattr(town, direction)()
    assert another()


def fail(*_, **__):
    raise Planted("odd")


def test_a_fault_is_reported_once_and_counted_each_time(monkeypatch):
    town = Town(TCP)
    monkeypatch.setattr(Inbound, "_authorize", fail)
    peers = [town.world.peer(town.web) for _ in range(3)]
    assert all(peer.cut_off for peer in peers)
    (fault,) = town.world.faulted
    assert fault.error == "unexpected Planted: odd"
    assert fault.traceback.endswith("Planted: odd\n")
    assert town.world.counts(FAULTS) == {(): 3}
    accesses = {(each.access.outcome, each.access.reason) for each in town.world.access_entries}
    assert accesses == {("fault", "unexpected Planted: odd")}


def test_a_connection_that_fails_to_abort_is_reset_on_both_sides(monkeypatch):
    town = Town(TCP)
    ask, _ = town.inbound()
    assert ask()
    (app,) = town.world.applications
    monkeypatch.setattr(Relay, "abort", fail)
    monkeypatch.setattr(Relay, "happened", fail)
    app.reset()
    town.world.settle()
    assert town.world.worker.state.connection_count == 0
    assert town.world.counts(FAULTS) == {(): 1}


def test_a_fault_while_closing_leaks_no_shared_limit(monkeypatch):
    town = Town(TCP)
    town.caches.clear()
    town.world.io.outside.clear()  # nobody is there
    with monkeypatch.context() as failing:
        failing.setattr(ConnectionStats, "closed", fail)
        for _ in range(100):
            assert town.world.call().was_reset
    town.caches = town.world.sidecar(CACHE, authority().leaf(uri("cache")))
    town.world.pass_time(60)
    ask, _ = town.outbound()
    assert ask()


def test_a_change_of_policy_reaches_everyone_although_one_fails(monkeypatch):
    """Else a connection that is denied now would go on."""
    town = Town(TCP)
    peers = [town.world.peer(town.web) for _ in range(5)]
    one, really = next(iter(town.world.worker.state.inbound)), Inbound.reauthorize
    monkeypatch.setattr(
        Inbound, "reauthorize", lambda self: fail() if self is one else really(self)
    )
    town.world.change(policy=Policy(rules=(Rule(source="web", destination="db", action="deny"),)))
    assert all(peer.go_on().cut_off for peer in peers)


def test_a_failed_upstream_update_affects_no_other(monkeypatch):
    town = Town(TCP)
    ask, _ = town.inbound()
    monkeypatch.setattr(EndpointSelector, "update", fail)
    town.world.change(access_log=True)
    assert town.world.heard[-1].failing == {"cache": "unexpected Planted: odd"}
    assert LOCAL not in town.world.heard[-1].listening.values()
    assert ask()
    monkeypatch.undo()
    town.world.change(access_log=False)
    assert town.world.heard[-1].failing == {}
    ask, _ = town.outbound()
    assert ask()


def test_a_fault_outside_any_connection_ends_the_worker(monkeypatch):
    town = Town(TCP)
    monkeypatch.setattr(Worker, "drain", fail)
    with pytest.raises(Planted):
        town.world.send(Drain())
