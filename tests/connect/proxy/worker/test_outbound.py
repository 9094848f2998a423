"""The way to an upstream: which endpoint, who it must be, and what happens when it fails."""

from __future__ import annotations

from collections import Counter
from datetime import timedelta

import pytest
from support.mesh.authority import OTHER_DOMAIN, authority, uri
from support.mesh.worker import (
    LOCAL,
    WorkerHarness,
    another_root,
    bounds,
    endpoint,
    snapshot,
    upstream,
)

from lictor.connect.proxy.worker.stats_report import stats_report
from lictor.connect.proxycfg.snapshot import Address, Cluster, Ejection

CACHE = endpoint(1)


def world_of(*upstreams, **options):
    news = snapshot(authority().leaf(uri("web")), service="web", public=None, upstreams=upstreams)
    return WorkerHarness(news, **options)


@pytest.fixture
def world():
    return world_of(upstream(CACHE))


def cache(world, where=CACHE, **options):
    return world.sidecar(where, authority().leaf(uri("cache")), **options)


def outcome(world):
    access = world.access_entries[-1].access
    return access.outcome, access.reason, access.attempts


def test_the_upstream_sees_the_local_services_identity(world):
    callers = cache(world)
    app = world.call()
    app.send(b"question")
    (caller,) = callers
    assert caller.pump().received == b"question"
    (name,) = [value for kind, value in caller.tls.getpeercert()["subjectAltName"] if kind == "URI"]
    assert name == uri("web")
    caller.send(b"answer")
    assert app.read() == b"answer"


def test_a_server_first_protocol_works(world):
    callers = cache(world)
    app = world.call()
    callers[0].pump().send(b"220 hello")
    assert app.read() == b"220 hello"


def test_a_new_epoch_resets_only_the_earlier_connections(world):
    callers = cache(world)
    earlier = world.call()
    callers[0].pump()
    world.change(connection_epoch=1)
    later = world.call()
    callers[1].pump()
    world.pass_time(4)
    assert not earlier.was_reset
    world.pass_time(2)
    assert earlier.was_reset
    assert callers[0].pump().cut_off
    assert not later.was_reset


IMPOSTORS = {
    "another service": (lambda: authority().leaf(uri("other")), "other service"),
    "another datacenter": (
        lambda: authority().leaf(uri("cache", datacenter="dc2")), "other service"
    ),
    "another trust domain": (
        lambda: authority().leaf(uri("cache", domain=OTHER_DOMAIN)), "trust domain"
    ),
    "another root": (lambda: another_root().leaf(uri("cache")), "untrusted"),
    "expired": (lambda: authority().leaf(uri("cache"), until=-timedelta(hours=1)), "expired"),
}  # fmt: skip


@pytest.mark.parametrize("who", IMPOSTORS)
def test_no_data_is_sent_to_a_wrong_identity(who):
    make, kind = IMPOSTORS[who]
    world = world_of(upstream(CACHE))
    callers = world.sidecar(CACHE, make(), roots=[authority().pem, another_root().pem])
    app = world.call()
    app.send(b"secret")
    callers[0].pump()
    assert callers[0].received == b""
    assert app.was_reset
    assert outcome(world)[0] == "handshake"
    assert world.counts("lictor_proxy_handshakes_total") == {("outbound", kind): 1}


def test_an_unreachable_endpoint_is_skipped():
    world = world_of(upstream(CACHE, endpoint(2), endpoint(3)))
    callers = cache(world, endpoint(3))
    for _ in range(3):
        world.call().send(b"x")
        assert callers[-1].pump().received == b"x"
    assert len(callers) == 3


def test_another_endpoint_is_tried_after_an_identity_mismatch():
    world = world_of(upstream(CACHE, endpoint(2)))
    impostors = world.sidecar(CACHE, authority().leaf(uri("other")))
    callers = cache(world, endpoint(2))
    for _ in range(2):
        world.call().send(b"x")
        for impostor in impostors:
            impostor.pump()
        assert callers[-1].pump().received == b"x"
    assert all(impostor.received == b"" for impostor in impostors)


def test_a_silent_endpoint_times_out_and_another_is_tried():
    world = world_of(upstream(CACHE, endpoint(2)))
    world.io.silent.add(Address(host="10.0.0.9", port=1))
    callers = cache(world, endpoint(2))
    app = world.call()
    app.send(b"x")
    if not callers:
        world.pass_time(5.1)
    assert callers[0].pump().received == b"x"


def test_an_endpoint_that_never_ends_its_handshake_is_given_up(world):
    mute = []
    world.io.outside[Address(host="10.0.0.9", port=1)] = mute.append
    app = world.call()
    world.pass_time(4.9)
    assert not app.was_reset
    world.pass_time(0.2)
    assert app.was_reset
    assert outcome(world) == ("handshake", "10.0.0.9:1: connect timeout", 1)


def test_an_endpoint_that_keeps_failing_is_reported_until_it_answers(world):
    mute = []
    world.io.outside[Address(host="10.0.0.9", port=1)] = mute.append
    for expected in ((), (("10.0.0.9", 1, "the TLS handshake timed out"),)):
        world.call()
        world.pass_time(5.1)
        assert (
            stats_report(world.worker.state, world.worker._upstreams.values(), 0).unreached
            == expected
        )
    callers = cache(world)
    world.call()
    callers[0].pump()
    assert stats_report(world.worker.state, world.worker._upstreams.values(), 0).unreached == ()


def test_the_last_failure_is_logged_when_all_endpoints_fail():
    world = world_of(upstream(CACHE, endpoint(2), endpoint(3), endpoint(4)))
    app = world.call()
    assert app.was_reset
    what, why, attempts = outcome(world)
    assert (what, attempts) == ("handshake", 3)
    assert why.endswith(": Connection refused")


def test_without_any_endpoint_the_application_is_turned_away_at_once():
    world = world_of(upstream())
    assert world.call().was_reset
    assert outcome(world) == ("no_endpoint", "no healthy endpoint", 0)


def test_an_endpoint_that_keeps_failing_is_ejected():
    ejecting = upstream(CACHE, endpoint(2), ejection=Ejection(max_failures=2, max_percent=50))
    world = world_of(ejecting)
    callers = cache(world, endpoint(2))
    for _ in range(8):
        world.call()
    assert len(callers) == 8
    assert world.counts("lictor_proxy_ejections_total") == {("cache",): 1}


@pytest.mark.parametrize("stopped", [(), (CACHE,), (CACHE, endpoint(2))])
def test_a_failover_cluster_is_used_if_the_first_has_no_endpoint_that_accepts(stopped):
    spare = endpoint(7, "spare")
    clusters = {
        "t": Cluster(name="t", sni="", endpoints=stopped),
        "u": Cluster(name="u", sni="", endpoints=(spare,)),
    }
    world = world_of(upstream(clusters=clusters, order=("t", "u")))
    callers = world.sidecar(spare, authority().leaf(uri("spare")))
    world.call().send(b"x")
    assert callers[0].pump().received == b"x"


def test_endpoints_are_used_round_robin():
    world = world_of(upstream(CACHE, endpoint(2)))
    callers = {port: cache(world, endpoint(port)) for port in (1, 2)}
    for _ in range(10):
        world.call()
    assert {port: len(each) for port, each in callers.items()} == {1: 5, 2: 5}


def test_more_connections_than_the_limit_are_refused_until_one_ends():
    world = world_of(upstream(CACHE, max_connections=1))
    callers = cache(world)
    first = world.call()
    assert world.call().was_reset
    assert outcome(world)[0] == "overflow"
    assert world.counts("lictor_proxy_overflows_total") == {("cache", "connections"): 1}
    first.close()
    callers[0].pump().goodbye()
    assert not world.call().was_reset


def test_without_descriptors_the_application_is_turned_away_and_no_endpoint_blamed():
    world = world_of(upstream(CACHE, ejection=Ejection(max_failures=1)))
    accepted = world.io.call(LOCAL)
    listener = world.io.listeners[LOCAL]
    real = world.io.connect
    world.io.connect = lambda _: (_ for _ in ()).throw(OSError(24, "Too many open files"))
    world.settle()
    assert accepted.was_reset
    assert not listener.waiting
    world.io.connect = real
    callers = cache(world)
    world.call().send(b"x")
    assert callers[0].pump().received == b"x"
    assert world.counts("lictor_proxy_ejections_total") == {}


def test_a_connection_is_pending_until_it_has_an_endpoint(world):
    world.change(bounds=bounds(max_handshakes=1))
    callers = cache(world)
    first, second = world.io.call(LOCAL), world.io.call(LOCAL)
    world.settle()
    assert len(callers) == 1
    callers[0].pump()
    world.settle()
    assert len(callers) == 2
    first.send(b"1")
    second.send(b"2")
    assert [caller.pump().received for caller in callers] == [b"1", b"2"]


def test_the_second_handshake_resumes_the_session_of_the_first(world):
    callers = cache(world)
    for _ in range(2):
        app = world.call()
        callers[-1].pump().send(b"x")
        app.close()
        callers[-1].pump().goodbye()
    assert [caller.tls.session_reused for caller in callers] == [False, True]


def test_new_credentials_mean_a_new_handshake_and_open_connections_go_on(world):
    callers = cache(world, roots=[authority().pem, another_root().pem])
    app = world.call()
    callers[-1].pump().send(b"x")
    app.close()
    callers[-1].pump().goodbye()
    kept = world.call()
    callers[-1].pump().send(b"y")
    world.change(
        leaf=another_root().leaf(uri("web")), roots_pem=(authority().pem, another_root().pem)
    )
    kept.send(b"still")
    assert callers[1].pump().received == b"still"
    world.call().send(b"new")
    assert callers[2].pump().received == b"new"
    assert [caller.tls.session_reused for caller in callers] == [False, True, False]
    serials = {caller.tls.getpeercert()["serialNumber"] for caller in callers[1:]}
    assert len(serials) == 2


def test_a_removed_root_is_not_trusted(world):
    callers = cache(world)
    world.change(leaf=another_root().leaf(uri("web")), roots_pem=(another_root().pem,))
    app = world.call()
    callers[0].pump()
    assert app.was_reset
    assert callers[0].received == b""


def test_endpoints_come_and_go_without_a_connection_ending(world):
    callers = cache(world)
    others = cache(world, endpoint(2))
    app = world.call()
    callers[0].pump()
    world.change(upstreams=(upstream(endpoint(2)),))
    app.send(b"old")
    assert callers[0].pump().received == b"old"
    world.call().send(b"new")
    assert others[0].pump().received == b"new"


def test_a_removed_upstream_is_no_longer_served(world):
    world.change(upstreams=())
    assert world.io.listeners[LOCAL].closed
    assert world.reports[-1].listening == {}


def test_a_half_closed_connection_waits_for_a_slow_answer(world):
    callers = cache(world)
    app = world.call()
    callers[0].pump()
    app.shutdown(1)
    assert callers[0].pump().closed
    world.pass_time(1000)
    callers[0].send(b"late")
    assert app.read() == b"late"
    assert not app.was_reset


def test_the_idle_timeout_applies_if_set(world):
    world.change(bounds=bounds(idle_timeout=30.0))
    callers = cache(world)
    app = world.call()
    callers[0].pump()
    world.pass_time(29)
    app.send(b"x")
    world.settle()
    world.pass_time(29)
    assert not app.was_reset
    world.pass_time(2)
    assert app.was_reset
    assert outcome(world)[:2] == ("reset", "idle for 30 seconds")


def test_load_is_spread_over_usable_endpoints():
    world = world_of(upstream(*(endpoint(port) for port in range(1, 6)), balance="least_request"))
    callers = {port: cache(world, endpoint(port)) for port in range(1, 6)}
    for _ in range(50):
        world.call()
    spread = Counter({port: len(each) for port, each in callers.items()})
    assert sum(spread.values()) == 50
    assert min(spread.values()) >= 7
