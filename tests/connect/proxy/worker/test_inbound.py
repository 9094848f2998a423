"""Who is let in to the application, and who is not. A worker in memory, OpenSSL at both ends."""

from __future__ import annotations

import errno
import ssl
from datetime import timedelta

import pytest
from msgspec.structs import replace
from support.mesh.authority import DAY, OTHER_DOMAIN, authority, uri
from support.mesh.worker import (
    ALLOW_WEB,
    APP,
    PUBLIC,
    Peer,
    WorkerHarness,
    another_root,
    bounds,
    client_context,
    endpoint,
    snapshot,
    upstream,
)
from support.mesh.worker_io import End

from lictor.connect.intentions.permissions import HTTPPermission, Permission
from lictor.connect.proxy.ipc import HEARTBEAT_INTERVAL, Drain
from lictor.connect.proxycfg.snapshot import Address, Policy, Public, Rule

DENY_WEB = Rule(source="web", destination="db", action="deny")
ANY_PATH = Permission(action="allow", http=HTTPPermission(path_prefix="/"))
L7_WEB = Rule(source="web", destination="db", permissions=(ANY_PATH,))
HANDSHAKES = "lictor_proxy_handshakes_total"


@pytest.fixture
def world():
    return WorkerHarness()


def outcome(world):
    """The outcome of the last connection in the access log."""
    access = world.access_entries[-1].access
    return access.outcome, access.reason


def test_an_allowed_connection_is_relayed_in_both_directions(world):
    peer = world.web().send(b"question")
    (app,) = world.applications
    assert app.read() == b"question"
    app.send(b"answer")
    assert peer.pump().received == b"answer"


def test_nothing_is_dialled_before_the_verdict(world):
    peer = world.peer(authority().leaf(uri("api")))
    assert (peer.handshake_done, peer.cut_off, peer.received) == (True, True, b"")
    assert world.applications == []
    assert outcome(world) == ("denied", "no intention matches; the default policy denies it")
    assert world.counts("lictor_proxy_denials_total") == {("api", "default", "4"): 1}


def test_a_rule_that_denies_is_named(world):
    world.change(policy=Policy(rules=(DENY_WEB,), default_allow=True))
    world.web()
    assert world.applications == []
    assert outcome(world) == ("denied", "web => db (deny, precedence 9)")
    assert world.counts("lictor_proxy_denials_total") == {("web", "web => db", "4"): 1}


def test_a_rule_with_http_permissions_denies_a_bare_connection(world):
    world.change(policy=Policy(rules=(L7_WEB,), default_allow=True))
    world.web()
    assert world.applications == []
    assert outcome(world)[0] == "denied"


def test_l7_rules_for_grpc_deny_with_a_reason(world):
    world.change(
        policy=Policy(rules=(L7_WEB,), default_allow=True),
        public=Public(bind=PUBLIC, app=APP, protocol="grpc"),
    )
    world.web()
    assert world.applications == []
    assert outcome(world)[1].endswith("; only Envoy authorizes grpc requests")
    assert world.counts("lictor_proxy_denials_total") == {("web", "web => db", "7"): 1}


def test_certificate_expiry_is_exported(world):
    (seconds,) = world.counts("lictor_proxy_certificate_expiry_timestamp_seconds").values()
    assert seconds > world.io.wall()


def test_flows_are_reported_periodically(world):
    for _ in range(2):
        world.web()
    world.peer(authority().leaf(uri("api")))
    world.pass_time(HEARTBEAT_INTERVAL)
    world.settle()
    ((web, api),) = [noted.flows for noted in world.noted]
    assert (web.source, web.destination, web.allowed, web.count) == ("web", "db", True, 2)
    assert (api.source, api.allowed, api.count) == ("api", False, 1)
    assert api.rule == "no intention matches; the default policy denies it"
    world.pass_time(2 * HEARTBEAT_INTERVAL)
    world.settle()
    assert len(world.noted) == 1


def test_draining_reports_pending_flows(world):
    world.web()
    world.send(Drain())
    assert [flow.source for flow in world.noted[0].flows] == ["web"]


UNTRUSTED = {
    "another root": (lambda: another_root().leaf(uri("web")), "untrusted"),
    "expired": (lambda: authority().leaf(uri("web"), until=-timedelta(hours=1)), "expired"),
    "not yet valid": (lambda: authority().leaf(uri("web"), since=DAY / 2), "expired"),
    "another trust domain": (
        lambda: authority().leaf(uri("web", domain=OTHER_DOMAIN)),
        "trust domain",
    ),
    "no URI": (lambda: authority().leaf(), "no identity"),
    "two URIs": (lambda: authority().leaf(uri("web"), uri("api")), "no identity"),
    "an agent": (
        lambda: authority().leaf(
            uri("x").partition("/ns/")[0] + "/agent/client/dc/dc1/id/web"
        ),
        "no identity",
    ),
    "no SPIFFE ID": (lambda: authority().leaf("https://example.com/svc/web"), "no identity"),
    "no certificate": (lambda: None, "no certificate"),
}  # fmt: skip


@pytest.mark.parametrize("who", UNTRUSTED)
def test_unverified_peers_are_refused(world, who):
    make, kind = UNTRUSTED[who]
    peer = world.peer(make())
    assert world.applications == []
    assert peer.received == b""
    assert peer.error is not None or peer.cut_off
    assert outcome(world)[0] == "handshake"
    assert world.counts(HANDSHAKES) == {("inbound", kind): 1}


@pytest.mark.parametrize("later", [60, 2 * DAY.total_seconds()])
def test_a_resumed_session_is_verified_like_a_new_one(world, later):
    """OpenSSL does not look at the certificate again: whether it is valid still, we do."""
    context = client_context(authority().leaf(uri("web")))
    first = Peer(world, world.io.call(PUBLIC), context).pump()
    world.applications[0].send(b"with the ticket")
    first.pump().goodbye()
    world.io.jump(later)
    second = Peer(world, world.io.call(PUBLIC), context, session=first.tls.session).pump()
    assert second.tls.session_reused
    allowed = later < DAY.total_seconds()
    assert (len(world.applications) == 2) is allowed
    assert second.cut_off is not allowed
    if not allowed:
        assert outcome(world) == ("handshake", "the certificate is not valid now")


def test_tickets_are_issued_while_a_client_lacks_one(monkeypatch):
    monkeypatch.setattr("lictor.connect.proxy.tls.contexts.RESUMED", 2)
    world = WorkerHarness()
    context = client_context(authority().leaf(uri("web")))

    def call(session=None):
        peer = Peer(world, world.io.call(PUBLIC), context, session=session).pump()
        world.applications[-1].send(b"with the ticket, if there is one")
        return peer.pump().tls

    last = call()
    for _ in range(4):
        last = call(last.session)
        assert last.session_reused
    assert [call().session.has_ticket for _ in range(2)] == [False, True]


def test_a_resumed_session_is_authorized_by_the_latest_policy(world):
    context = client_context(authority().leaf(uri("web")))
    first = Peer(world, world.io.call(PUBLIC), context).pump()
    world.applications[0].send(b"with the ticket")
    first.pump().goodbye()
    world.change(policy=Policy(rules=(DENY_WEB,)))
    second = Peer(world, world.io.call(PUBLIC), context, session=first.tls.session).pump()
    assert second.tls.session_reused
    assert second.cut_off
    assert len(world.applications) == 1


def test_plain_text_is_refused(world):
    end = world.io.call(PUBLIC)
    end.send(b"GET / HTTP/1.1\r\nHost: db\r\n\r\n")
    world.settle()
    assert end.other_ended or end.was_reset
    assert world.applications == []
    assert world.counts(HANDSHAKES) == {("inbound", "plain text"): 1}


def test_an_old_version_of_tls_is_refused():
    def adjust(context):
        context.set_ciphers("ALL:@SECLEVEL=0")
        context.minimum_version = ssl.TLSVersion.TLSv1_1
        context.maximum_version = ssl.TLSVersion.TLSv1_1

    world = WorkerHarness()
    with pytest.warns(DeprecationWarning, match="TLSVersion"):
        peer = world.peer(authority().leaf(uri("web")), adjust=adjust)
    assert not peer.handshake_done
    assert world.applications == []


def test_tls_1_2_is_accepted():
    def adjust(context):
        context.maximum_version = ssl.TLSVersion.TLSv1_2

    world = WorkerHarness()
    peer = world.peer(authority().leaf(uri("web")), adjust=adjust).send(b"x")
    assert peer.tls.version() == "TLSv1.2"
    assert world.applications[0].read() == b"x"


def test_a_health_check_is_not_logged(world):
    world.io.call(PUBLIC).close()
    world.settle()
    assert world.access_entries == []
    assert world.counts("lictor_proxy_connections_total") == {("inbound", "unknown", "silent"): 1}


def test_a_slow_handshake_times_out(world):
    end = world.io.call(PUBLIC)
    end.send(b"\x16\x03\x01")  # the first bytes of a record, and then nothing
    world.settle()
    world.pass_time(9.9)
    assert not end.other_ended
    world.pass_time(0.2)
    assert end.other_ended
    assert outcome(world) == ("timeout", "the handshake took too long")


def test_a_policy_change_closes_only_denied_connections(world):
    both = (ALLOW_WEB, Rule(source="api", destination="db", action="allow"))
    world.change(policy=Policy(rules=both))
    web, api = world.web(), world.peer(authority().leaf(uri("api")))
    first, second = world.applications
    world.change(policy=Policy(rules=(DENY_WEB, both[1])))
    assert web.pump().cut_off
    assert first.was_reset
    assert outcome(world) == ("denied", "web => db (deny, precedence 9)")
    api.send(b"still here")
    assert second.read() == b"still here"


def test_a_handshake_in_progress_is_authorized_by_the_latest_policy(world):
    end = world.io.call(PUBLIC)
    world.settle()
    world.change(policy=Policy(rules=(DENY_WEB,)))
    Peer(world, end, client_context(authority().leaf(uri("web")))).pump()
    assert world.applications == []


def test_a_stale_policy_denies_new_and_open_connections(world):
    peer = world.web()
    world.change(policy=Policy(rules=(ALLOW_WEB,), default_allow=True, closed="too old"))
    assert peer.pump().cut_off
    world.web()
    assert len(world.applications) == 1
    assert outcome(world) == ("denied", "too old")


def test_a_downstream_that_leaves_early_sends_the_application_nothing(world):
    world.io.silent.add(APP)
    peer = world.web()
    peer.end.close()
    world.pass_time(6)
    assert world.worker.state.connection_count == 0


def test_a_downstream_that_sends_and_leaves_early_is_authorized_once(world):
    watched = len(world.io.watched)
    world.io.silent.add(APP)
    peer = world.web()
    peer.tls.write(b"question")
    peer.end.send(peer.outgoing.read())
    peer.end.reset()
    world.settle()
    assert world.counts(HANDSHAKES) == {("inbound", "ok"): 1}
    assert outcome(world) == ("reset", "the downstream closed while connecting to the application")
    assert len(world.io.watched) == watched


def test_an_unreachable_application_closes_the_downstream(world):
    del world.io.outside[APP]
    assert world.web().cut_off
    assert outcome(world) == ("no_endpoint", "the application: Connection refused")


def test_a_silent_application_times_out(world):
    world.io.silent.add(APP)
    peer = world.web()
    world.pass_time(5.1)
    assert peer.pump().cut_off
    assert outcome(world)[0] == "timeout"


def test_connections_over_the_inbound_limit_are_refused(world):
    world.change(public=Public(bind=PUBLIC, app=APP, max_connections=2))
    kept = [world.web(), world.web()]
    assert world.web().cut_off
    assert outcome(world) == ("overflow", "more than 2 connections")
    kept[0].goodbye()
    world.applications[0].close()
    kept[0].pump()
    assert not world.web().cut_off


def test_excess_connections_wait_in_the_accept_queue(world):
    world.change(bounds=bounds(max_connections=1))
    first = world.web()
    second = world.web()
    assert not second.handshake_done
    first.goodbye()
    world.applications[0].close()
    first.pump()
    world.pass_time(0.2)
    assert second.pump().handshake_done


def test_a_handshake_counts_until_authorization(world):
    world.change(bounds=bounds(max_handshakes=1))
    slow = world.io.call(PUBLIC)
    world.settle()
    peer = world.web()
    assert not peer.handshake_done
    slow.close()
    world.pass_time(0.2)
    assert peer.pump().handshake_done


def fill_slots(world, count):
    """Connect so often, and begin to say hello."""
    idle = [world.io.call(PUBLIC) for _ in range(count)]
    for end in idle:
        end.send(b"\x16\x03\x01\x02\x00\x01")
    return idle


def test_idle_handshakes_yield_to_waiting_ones(world):
    world.change(bounds=bounds(max_handshakes=3))
    idle = fill_slots(world, 20)
    peer = world.web()
    assert not peer.handshake_done
    for _ in range(10):
        world.pass_time(0.11)
    assert peer.pump().handshake_done
    assert not any(end.other_ended for end in idle)
    world.pass_time(10)
    assert all(end.other_ended for end in idle)
    assert outcome(world) == ("timeout", "the handshake took too long")


def test_a_parked_connection_resumes_on_its_client_hello(world):
    world.change(bounds=bounds(max_handshakes=1))
    late = world.io.call(PUBLIC)
    peer = world.web()
    for _ in range(3):
        world.pass_time(0.11)
    assert peer.pump().handshake_done
    Peer(world, late, client_context(authority().leaf(uri("web")))).pump()
    assert len(world.applications) == 2


def test_parked_connections_are_closed_at_the_limit(world):
    world.change(bounds=bounds(max_handshakes=1, max_connections=4))
    idle = fill_slots(world, 6)
    peer = world.web()
    for _ in range(12):
        world.pass_time(0.11)
    assert peer.pump().handshake_done
    assert sum(end.other_ended for end in idle) >= 3
    assert ("timeout", "shed under load") in {
        (record.access.outcome, record.access.reason) for record in world.access_entries
    }


def test_parked_connections_leave_descriptors_for_the_application(world):
    """Who has no certificate must not keep the service from what it calls."""
    there = endpoint(1)
    callers = world.sidecar(there, authority().leaf(uri("cache")))
    world.change(bounds=bounds(max_handshakes=1, max_connections=4), upstreams=(upstream(there),))
    idle = fill_slots(world, 3)
    for _ in range(6):
        world.pass_time(0.11)
    assert not any(end.other_ended for end in idle)
    for calls in range(1, 4):
        world.call()
        world.pass_time(0.11)
        assert len(callers) == calls
        callers[-1].pump()


def test_descriptor_exhaustion_loses_no_connection(world):
    world.io.exhausted = True
    peer = world.web()
    world.pass_time(1)
    assert not peer.cut_off
    world.io.exhausted = False
    world.pass_time(0.2)
    assert peer.pump().handshake_done
    assert len(world.applications) == 1


def test_unauthenticated_peers_leave_descriptors_for_authorized_ones(world):
    """A caller takes two: with the last one it would be let in, and reach no application."""
    world.io.files = 80
    fill_slots(world, world.io.files - 1)
    peer = world.web()
    for _ in range(20):
        world.pass_time(0.11)
    assert peer.pump().handshake_done
    assert not peer.cut_off
    assert len(world.applications) == 1


def test_a_changed_public_address_replaces_the_listener(world):
    other = Address(host="10.0.0.1", port=21999)
    peer = world.web()
    world.change(public=Public(bind=other, app=APP))
    assert world.reports[-1].listening == {"public": other}
    assert world.io.listeners[PUBLIC].closed
    peer.send(b"goes on")
    assert world.applications[0].read() == b"goes on"


def test_a_failed_bind_is_reported_and_retried(world):
    taken = world.io.listen(Address(host="10.0.0.1", port=1), shared=False)
    world.change(public=Public(bind=taken.address, app=APP))
    assert world.reports[-1].failing == {"public": "listen 10.0.0.1:1: Address already in use"}
    taken.close()
    world.pass_time(2.1)
    assert world.reports[-1].listening == {"public": taken.address}
    assert world.reports[-1].failing == {}


def test_a_late_bind_does_not_hide_other_failures(world):
    first, second = (
        world.io.listen(Address(host="10.0.0.1", port=port), shared=False) for port in (1, 2)
    )
    world.change(
        public=Public(bind=first.address, app=APP),
        upstreams=(upstream(endpoint(1), bind=second.address),),
    )
    assert set(world.reports[-1].failing) == {"public", "cache"}
    first.close()
    world.pass_time(2.1)
    assert set(world.reports[-1].listening) == {"public"}
    assert set(world.reports[-1].failing) == {"cache"}


def test_upstreams_of_one_name_and_one_called_public_are_all_served():
    world, there = WorkerHarness(), endpoint(1)
    binds = [Address(host="127.0.0.1", port=port) for port in (1, 2, 3)]
    names = ("public", "cache", "cache")
    world.change(
        upstreams=tuple(
            upstream(there, name=name, bind=bind) for name, bind in zip(names, binds, strict=True)
        )
    )
    assert sorted(map(str, world.reports[-1].listening.values())) == sorted(
        map(str, [PUBLIC, *binds])
    )
    assert not world.web().cut_off


def test_credentials_that_cannot_be_used_leave_the_old_ones_in_force(world):
    world.change(leaf=replace(world.snapshot.leaf, cert_pem="nonsense", serial="77"))
    assert world.reports[-1].failing["leaf"].startswith("leaf 77 cannot be used: ")
    assert not world.web().cut_off


def test_a_leaf_that_came_while_no_file_could_be_opened_is_tried_again(monkeypatch):
    world, expiry = WorkerHarness(), "lictor_proxy_certificate_expiry_timestamp_seconds"
    before = world.counts(expiry)

    def full(_):
        raise OSError(errno.EMFILE, "Too many open files")

    with monkeypatch.context() as patch:
        patch.setattr(world.io, "private_file", full)
        world.change(leaf=authority().leaf(uri("db"), until=DAY * 2))
        assert "Too many open files" in world.reports[-1].failing["leaf"]
    world.pass_time(2.1)
    assert world.reports[-1].failing == {}
    assert world.counts(expiry) != before


def test_draining_stops_accepting_and_lets_connections_finish(world):
    peer = world.web()
    world.send(Drain())
    assert world.io.listeners[PUBLIC].closed
    assert not world.worker.done
    peer.send(b"last words")
    (app,) = world.applications
    assert app.read() == b"last words"
    peer.goodbye()
    app.close()
    peer.pump()
    assert world.worker.done


def test_the_drain_timeout_resets_connections(world):
    peer = world.web()
    world.send(Drain())
    world.pass_time(10.1)
    assert peer.pump().cut_off
    assert world.worker.done


def test_a_new_epoch_resets_only_the_earlier_connections(world):
    earlier = world.web()
    world.change(connection_epoch=1)
    later = world.web()
    world.pass_time(4)
    assert not earlier.pump().cut_off
    world.pass_time(2)
    assert earlier.pump().cut_off
    assert not later.pump().cut_off


def test_a_worker_without_a_parent_ends(world):
    world.orphan()
    assert world.worker.done


def test_an_unconfigured_worker_exits_too():
    world = WorkerHarness(snapshot(authority().leaf(uri("db")), public=None))
    assert world.reports[-1].listening == {}
    world.orphan()
    assert world.worker.done


def test_no_descriptor_is_watched_after_all_connections_close(world):
    watched = len(world.io.watched)
    for _ in range(3):
        peer = world.web()
        peer.send(b"x").goodbye()
        world.applications[-1].close()
        peer.pump()
    assert len(world.io.watched) == watched
    assert all(isinstance(one, End) and one.other.closed for one in world.applications)


def test_memory_is_released_after_a_peak(monkeypatch):
    monkeypatch.setattr("lictor.connect.proxy.worker.main.TRIM_THRESHOLD", 8)
    world = WorkerHarness()
    connection_count = fill_slots(world, 10)
    world.settle()
    world.pass_time(HEARTBEAT_INTERVAL)
    assert world.io.tidied == 0
    for end in connection_count:
        end.close()
    for _ in range(3):
        world.pass_time(HEARTBEAT_INTERVAL)
    assert world.io.tidied == 1
