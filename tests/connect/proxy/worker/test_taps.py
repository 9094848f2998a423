"""What a worker collects for a tap."""

from support.mesh.authority import authority, uri
from support.mesh.http_callee import FINE, WEB, answered, forwarded_request, get, serving
from support.mesh.http_caller import ONE, Calling
from support.mesh.worker import WorkerHarness

from lictor.connect.discovery.route_header import ROUTE_HEADER
from lictor.connect.proxy.ipc import CollectTaps, TapRecords
from lictor.connect.proxycfg.snapshot import Policy, Rule
from lictor.connect.traffic.tap import CALLER_LEFT, Tap, TapFilter

ALL = Tap(id="all", service="db")
OUTGOING = Tap(id="out", service="web", filter=TapFilter(outgoing=True))


def collect(world, *taps):
    world.counted.clear()
    world.send(CollectTaps(taps))
    return [each.batch for each in world.counted if isinstance(each, TapRecords)]


def test_a_tap_starts_and_stops_on_an_open_connection_without_logging():
    world = serving(WEB, access_log=False)
    peer = world.web()
    collect(world, ALL)
    peer.send(get("/orders/1?key=secret", f"{ROUTE_HEADER}: GET /orders*"))
    assert ROUTE_HEADER.encode() not in forwarded_request(world)
    assert answered(world, peer) == FINE
    (seen,) = collect(world)[0].requests
    assert (seen.source, seen.path, seen.status) == ("web", "/orders/1", 200)
    assert (seen.route, seen.intention) == ("GET /orders*", "web => db (allow)")
    assert answered(world, peer.send(get())) == FINE
    assert collect(world) == world.access_entries == []


def test_refused_requests_are_shown_but_not_their_connection():
    world = serving(WEB)
    collect(world, ALL)
    world.web().send(get("/admin")).send(b"?\r\n\r\n").goodbye()
    denied, malformed = collect(world)[0].requests
    assert (denied.outcome, denied.intention) == ("denied", "web => db (deny)")
    assert (malformed.status, malformed.intention) == (400, "")


def test_the_worker_filters_and_limits_records_and_counts_all_matches():
    world = serving()
    peer = world.web()
    collect(world, Tap(id="a", service="db", filter=TapFilter(path="/a"), limit=2))
    for path in ("/a", "/b") * 5:
        answered(world, peer.send(get(path)))
    assert [(batch.matched, len(batch.requests)) for batch in collect(world)] == [(5, 2)]


def test_a_tcp_connection_is_shown_once_when_it_ends():
    world = WorkerHarness()
    world.change(policy=Policy(rules=(Rule(source="web", destination="db", action="allow"),)))
    peer = world.web()
    collect(world, ALL)
    world.peer(authority().leaf(uri("other")))
    world.applications[0].close()
    peer.goodbye()
    assert [(it.source, it.outcome, it.intention) for it in collect(world)[0].requests] == [
        ("other", "denied", "default (deny)"),
        ("web", "ok", "web => db (allow)"),
    ]


def test_outbound_requests_are_not_shown():
    calling = Calling(ONE)
    collect(calling.world, ALL)
    calling.ask(calling.open(), get("/", "Connection: close"))
    assert collect(calling.world) == []


def test_an_outgoing_tap_shows_the_reason_and_the_trace():
    calling = Calling()
    collect(calling.world, OUTGOING)
    app = calling.open()
    calling.ask(app, get("/", f"Traceparent: 00-{'a' * 32}-{'b' * 16}-01"))
    calling.ask(app, get("/", "Traceparent: secret", "Connection: close"))
    traced, plain = collect(calling.world)[0].requests
    assert (traced.source, traced.destination, traced.status) == ("web", "cache", 503)
    assert "no healthy" in traced.reason
    assert (traced.trace_id, plain.trace_id) == ("a" * 32, "")


def test_a_request_whose_caller_gave_up_says_so():
    world = serving(WEB)
    collect(world, ALL, OUTGOING)
    peer = world.web()
    answered(world, peer.send(get()))
    peer.send(get()).goodbye()
    answered(world, peer)
    (batch,) = collect(world)
    assert [each.reason[: len(CALLER_LEFT)] for each in batch.requests] == ["", CALLER_LEFT]


def test_the_reason_for_a_malformed_request_has_none_of_its_text():
    world = serving(WEB)
    collect(world, ALL)
    for raw in (get("secret?secret"), get("/", "secret"), get("/", "Content-Length: secret")):
        world.web().send(raw)
    assert [bool(it.reason) and "secret" not in it.reason for it in collect(world)[0].requests] == [
        True
    ] * 3
