"""An unexpected exception ends one connection in any state, and is reported once."""

from __future__ import annotations

from contextlib import suppress

import pytest
from support.mesh.authority import authority, uri
from support.mesh.fault_injection import FaultInjector, InjectedFault
from support.mesh.worker import APP, LOCAL, PUBLIC, WorkerHarness, endpoint, snapshot, upstream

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


class Sidecar:
    """``db`` with its application, ``web`` that calls it, and ``cache`` that it calls."""

    def __init__(self, protocol):
        public = Public(bind=PUBLIC, app=APP, protocol=protocol)
        self.world = WorkerHarness(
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
            peer.send(QUESTION)
            self.answer()
            return peer.pump().received == ANSWER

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
                    cache.pump(1)
        for cache in self.caches:
            if cache.received:
                cache.received = b""
                cache.send(ANSWER)
        for app in self.world.applications:
            if not app.closed and not app.was_reset and app.read():
                app.send(ANSWER)
        self.world.settle()


def play(sidecar, direction):
    """A whole connection; both peers tolerate being cut off."""
    there = len(sidecar.caches)
    with suppress(OSError):
        ask, end = getattr(sidecar, direction)()
        with suppress(OSError):
            ask()
        end()
    for cache in sidecar.caches[there:]:
        cache.end.close()
    sidecar.world.pass_time(1)


@pytest.mark.parametrize("protocol", [TCP, HTTP])
@pytest.mark.parametrize("direction", ["inbound", "outbound"])
def test_a_fault_in_one_connection_closes_no_other(direction, protocol):
    sidecar = Sidecar(protocol)
    ask, _ = getattr(sidecar, direction)()
    assert ask()
    with FaultInjector(0) as counting:
        play(sidecar, direction)
    for nth in range(1, counting.calls, counting.calls // 12):
        with FaultInjector(nth) as injector:
            play(sidecar, direction)
        sidecar.world.pass_time(20)
        assert ask(), f"it went down with {injector.where}"
        assert sidecar.world.worker.state.connection_count == 1, (
            f"something is left of {injector.where}"
        )
    another, _ = getattr(sidecar, direction)()
    assert another()


def fail(*_, **__):
    raise InjectedFault("odd")


def test_a_fault_is_reported_once_and_counted_each_time(monkeypatch):
    sidecar = Sidecar(TCP)
    monkeypatch.setattr(Inbound, "_authorize", fail)
    peers = [sidecar.world.peer(sidecar.web) for _ in range(3)]
    assert all(peer.cut_off for peer in peers)
    (fault,) = sidecar.world.faulted
    assert fault.error == "unexpected InjectedFault: odd"
    assert fault.traceback.endswith("InjectedFault: odd\n")
    assert sidecar.world.counts(FAULTS) == {(): 3}
    accesses = {(each.access.outcome, each.access.reason) for each in sidecar.world.access_entries}
    assert accesses == {("fault", "unexpected InjectedFault: odd")}


def test_a_connection_that_fails_to_abort_is_reset_on_both_sides(monkeypatch):
    sidecar = Sidecar(TCP)
    ask, _ = sidecar.inbound()
    assert ask()
    (app,) = sidecar.world.applications
    monkeypatch.setattr(Relay, "abort", fail)
    monkeypatch.setattr(Relay, "on_events", fail)
    app.reset()
    sidecar.world.settle()
    assert sidecar.world.worker.state.connection_count == 0
    assert sidecar.world.counts(FAULTS) == {(): 1}


def test_a_fault_while_closing_leaks_no_shared_limit(monkeypatch):
    sidecar = Sidecar(TCP)
    sidecar.caches.clear()
    sidecar.world.io.outside.clear()  # nobody is there
    with monkeypatch.context() as failing:
        failing.setattr(ConnectionStats, "closed", fail)
        for _ in range(100):
            assert sidecar.world.call().was_reset
    sidecar.caches = sidecar.world.sidecar(CACHE, authority().leaf(uri("cache")))
    sidecar.world.pass_time(60)
    ask, _ = sidecar.outbound()
    assert ask()


def test_a_change_of_policy_reaches_everyone_although_one_fails(monkeypatch):
    """Else a connection that is denied now would go on."""
    sidecar = Sidecar(TCP)
    peers = [sidecar.world.peer(sidecar.web) for _ in range(5)]
    one, really = next(iter(sidecar.world.worker.state.inbound)), Inbound.reauthorize
    monkeypatch.setattr(
        Inbound, "reauthorize", lambda self: fail() if self is one else really(self)
    )
    sidecar.world.change(
        policy=Policy(rules=(Rule(source="web", destination="db", action="deny"),))
    )
    assert all(peer.pump().cut_off for peer in peers)


def test_a_failed_upstream_update_affects_no_other(monkeypatch):
    sidecar = Sidecar(TCP)
    ask, _ = sidecar.inbound()
    monkeypatch.setattr(EndpointSelector, "update", fail)
    sidecar.world.change(access_log=True)
    assert sidecar.world.reports[-1].failing == {"cache": "unexpected InjectedFault: odd"}
    assert LOCAL not in sidecar.world.reports[-1].listening.values()
    assert ask()
    monkeypatch.undo()
    sidecar.world.change(access_log=False)
    assert sidecar.world.reports[-1].failing == {}
    ask, _ = sidecar.outbound()
    assert ask()


def test_a_fault_outside_any_connection_ends_the_worker(monkeypatch):
    sidecar = Sidecar(TCP)
    monkeypatch.setattr(Worker, "drain", fail)
    with pytest.raises(InjectedFault):
        sidecar.world.send(Drain())
