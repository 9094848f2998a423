"""HTTP requests that take one hop. The same requests over two proxies are the oracle."""

import re

import pytest
from msgspec import convert
from msgspec.structs import replace
from support.heap import dead_cycles
from support.jwt_issuer import Issuer
from support.mesh.http_callee import FINE, WEB, get
from support.mesh.http_caller import chain
from support.mesh.units import (
    ALLOW,
    DECLARED,
    DENY,
    HOSTS,
    Stack,
    ask,
    endpoint_at,
    on_both_paths,
    routed,
    status_of,
)

from lictor.connect.discovery.chain import ChainSplit, Node
from lictor.connect.discovery.config_entries import InstanceRateLimits
from lictor.connect.intentions.jwt_config import JWTRequirement
from lictor.connect.proxy.ipc import DrainInbound
from lictor.connect.proxycfg.snapshot import Address, Cluster
from lictor.registry.config_entries.validation import kind_of, read_entry

TRACED = "traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
UPGRADE = get("/chat", "Connection: upgrade", "Upgrade: websocket")
SWITCHED = b"HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
BROKEN = b"HTTP/1.1 500 X\r\nContent-Length: 0\r\n\r\n"
CHUNKED = "Transfer-Encoding: chunked"
ISSUER = Issuer()
PROGRAM = Address(host=HOSTS[0], port=DECLARED)


def post(body=b"order"):
    return get("/", f"Content-Length: {len(body)}", method="POST", body=body)


def compare(scenario, **options):
    return on_both_paths(scenario, "http", **options)


@pytest.mark.parametrize(
    ("sent", "answer"),
    [
        (get("/a/../b?c", TRACED), FINE),
        (get("/", "Connection: close, x-a", "X-A: 1", "TE: trailers"), FINE),
        (get(method="HEAD"), FINE[:-2]),
        (post(), BROKEN),
        (post(), b"HTTP/1.1 100 Continue\r\n\r\n" + FINE),
        (b"GET / HTTP/1.0\r\n\r\n", FINE),
        (
            get("/", CHUNKED, method="PUT", body=b"1\r\nx\r\n0\r\nA: b\r\nCookie: c\r\n\r\n"),
            f"HTTP/1.1 200 OK\r\n{CHUNKED}\r\n\r\n1\r\ny\r\n0\r\ngrpc-status: 14\r\n\r\n".encode(),
        ),
        (get(), b"HTTP/1.1 503 X\r\nproxy-authorization: lictor-unreached\r\n" + BROKEN[16:]),
        (get("/", TRACED), b"nonsense\r\n\r\n"),
    ],
)
def test_a_request_and_its_response(sent, answer):
    response, requests = compare(lambda stack: ask(stack, sent, answer))
    assert (bool(status_of(response)), len(requests)) == (True, 1)


def test_the_program_sees_the_true_caller():
    def scenario(stack):
        forged = ("X-Forwarded-Client-Cert: URI=forged", "x_forwarded_client_cert: URI=forged")
        return ask(stack, get("/", *forged))[1][0], stack.db.applications[0].source

    request, source = compare(scenario)
    assert (b"forged" in request, source) == (False, "127.128.0.2")
    assert re.search(rb"x-forwarded-client-cert: By=\S+/db;Hash=\w{64};URI=\S+/web\r", request)


@pytest.mark.parametrize("is_connected", [False, True])
@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (get("/x/../a", "X-Original-URL: /admin"), 200),
        (get("/x/../%61dmin", TRACED), 403),
        (get("/a%2Fb"), 400),
        (get(method="DELETE"), 403),
        (get("/admin", method="HEAD"), 403),
        (post(), 403),
    ],
)
def test_permissions_decide_each_request(sent, status, is_connected):
    def scenario(stack):
        stack.db.allow(WEB)
        client = stack.connect()
        if is_connected:
            ask(stack, get(), client=client)
        return *ask(stack, sent, client=client), len(stack.db.applications), client.other_ended

    response, requests, connections, _ = compare(scenario)
    assert (status_of(response), len(requests)) == (status, status == 200)
    assert connections == (is_connected or status == 200)


def require_jwt(stack, jwks=ISSUER.jwks):
    remote = {"Remote": {"URI": "https://issuer.test/keys"}}
    entry = ISSUER.entry(Forwarding={"HeaderName": "x-claims"}, JSONWebKeySet=remote)
    requirement = convert({"Providers": [{"Name": "staff"}]}, JWTRequirement)
    providers = (read_entry(*kind_of(entry)),)
    stack.db.allow(
        replace(ALLOW, jwt=requirement), jwt_providers=providers, key_sets={"staff": jwks}
    )


@pytest.mark.parametrize("status", [200, 403])
def test_a_jwt_is_required_and_its_payload_cannot_be_forged(status):
    token = ISSUER.token() if status == 200 else "a.b.c"

    def scenario(stack):
        require_jwt(stack)
        lines = (f"Authorization: Bearer {token}", "X-Claims: forged", "Connection: close", CHUNKED)
        return ask(stack, get("/", *lines, method="POST", body=b"0\r\nX-Claims: forged\r\n\r\n"))

    response, requests = compare(scenario)
    assert (status_of(response), b"forged" in b"".join(requests)) == (status, False)


@pytest.mark.parametrize(("arrives", "status"), [(True, 200), (False, 403)])
def test_a_request_waits_for_a_new_key(arrives, status):
    rotated = Issuer(key_id="k2")
    token = rotated.token()

    def scenario(stack):
        require_jwt(stack)
        client = stack.send(stack.connect(), get("/", f"Authorization: Bearer {token}"))
        stack.pass_time(1)
        assert (client.read(), stack.db.applications) == (b"", [])
        if arrives:
            require_jwt(stack, rotated.jwks)
        stack.pass_time(1.1)
        return ask(stack, b"", client=client)

    assert status_of(compare(scenario)[0]) == status


def test_the_rate_limit_of_the_callee_applies():
    def scenario(stack):
        stack.db.change_public(rate_limits=InstanceRateLimits(requests_per_second=2))
        client = stack.connect()
        return [ask(stack, get(), client=client)[0] for _ in range(3)]

    assert list(map(status_of, compare(scenario))) == [200, 200, 429]


def test_the_head_limit_of_the_callee_applies():
    def scenario(stack):
        stack.db.change(max_request_headers_kb=1)
        answers = (ask(stack, get("/", "X: " + "a" * size)) for size in (900, 1100))
        return [(status_of(response), len(requests)) for response, requests in answers]

    unparsed = ("db paths", "db taps", "db series", "web series")
    assert compare(scenario, ignoring=unparsed) == [(200, 1), (431, 0)]


@pytest.mark.parametrize("failure", [BROKEN, b"nonsense\r\n\r\n", None])
def test_a_route_retries_with_the_body(failure):
    def scenario(stack):
        return ask(stack, post(), failure, FINE)

    response, requests = compare(scenario, **routed(RetryOn=["5xx"], NumRetries=2))
    assert (response, [request[-5:] for request in requests]) == (FINE, [b"order"] * 2)


@pytest.mark.parametrize(
    ("sent", "answers", "status"),
    [(get(), [None, FINE], 200), (get(), [None] * 3, 503), (post(), [None], 503)],
)
def test_a_reset_by_the_program_counts_as_one_request(sent, answers, status):
    def scenario(stack):
        stack.db.change_public(rate_limits=InstanceRateLimits(requests_per_second=1))
        return ask(stack, sent, *answers)

    response, requests = compare(scenario)
    assert (status_of(response), len(requests)) == (status, len(answers))


@pytest.mark.parametrize(("instances", "status"), [(1, 503), (2, 200)])
def test_a_program_that_does_not_listen(instances, status):
    def scenario(stack):
        stack.db.stop_listening()
        return [ask(stack, post())[0] for _ in range(2)]

    responses = compare(scenario, instances=instances, ignoring=["retries"])
    assert list(map(status_of, responses)) == [status] * 2


def test_a_split_reaches_both_instances():
    splits = (ChainSplit(weight=50, next_node="one"), ChainSplit(weight=50, next_node="two"))
    clusters = {
        name: Cluster(name=name, sni="", endpoints=(endpoint_at(host),))
        for name, host in zip(("one", "two"), HOSTS, strict=True)
    }

    def scenario(stack):
        client = stack.connect()
        responses = {ask(stack, get(), client=client)[0] for _ in range(12)}
        return responses, [len(callee.applications) for callee in stack.callees]

    splitter = chain("splitter", splitter=Node(type="splitter", name="db", splits=splits))
    seen = compare(scenario, instances=2, chain=splitter, clusters=clusters, order=())
    assert seen == ({FINE}, [1, 1])


@pytest.mark.parametrize(("rule", "copies"), [(ALLOW, 1), (DENY, 0)])
def test_a_mirrored_copy_is_authorized(rule, copies):
    def scenario(stack):
        stack.callees[1].allow(rule)
        return ask(stack, post(), FINE, FINE)

    response, requests = compare(scenario, instances=2, **routed(Mirror={}))
    assert (response, sum(b"db-shadow" in request for request in requests)) == (FINE, copies)


@pytest.mark.parametrize("retries", [0, 1])
@pytest.mark.parametrize("timeout", ["request_timeout", "idle_timeout", "connect_timeout"])
def test_the_timeouts_of_the_callee_apply(timeout, retries):
    def scenario(stack):
        stack.db.change_public(**{timeout: 2.0})
        if timeout == "connect_timeout":
            stack.loop.silent.add(PROGRAM)
        client = stack.send(stack.connect(), get("/", TRACED))
        stack.pass_time(1.9 + 2 * retries)
        early = client.read()
        stack.pass_time(0.3)
        return early, client.read()

    routes = routed(RetryOn=["5xx"], NumRetries=1) if retries else {}
    early, response = compare(scenario, ignoring=["retries"], **routes)
    assert (early, status_of(response)) == (b"", 504)


def test_the_request_timeout_of_the_callee_ends_with_the_head_of_the_response():
    def scenario(stack):
        stack.db.change_public(request_timeout=2.0)
        client = stack.connect()
        head, _ = ask(stack, get(), FINE[:-1], client=client)
        stack.pass_time(5)
        stack.send(stack.db.applications[0], FINE[-1:])
        return head + client.read()

    assert compare(scenario) == FINE


@pytest.mark.parametrize("leaver", ["caller", "program"])
def test_a_response_that_is_cut_short(leaver):
    def scenario(stack):
        client = stack.connect()
        ask(stack, get(), FINE[:-1], client=client)
        ends = [client, stack.db.applications[0]]
        ends.pop(leaver == "program").reset()
        stack.settle()
        return ends[0].was_reset

    assert compare(scenario)


def test_the_connection_limit_of_the_callee_applies():
    stack = Stack("http")
    stack.db.change_public(max_connections=1)
    first = stack.send(stack.connect(), get())
    assert status_of(stack.send(stack.connect(), post()).read()) == 503
    assert ask(stack, b"", client=first)[0] == FINE
    stack.close_all()
    assert ask(stack, get())[0] == FINE
    stack.assert_nothing_is_left()


def test_requests_queue_for_the_connection_limit_of_the_caller():
    def scenario(stack):
        clients = [stack.send(stack.connect(), get()) for _ in range(3)]
        assert len(stack.db.applications) == 1
        return [ask(stack, b"", client=client)[0] for client in clients]

    assert compare(scenario, max_connections=1) == [FINE] * 3


@pytest.mark.parametrize("end", ["deny", "close"])
def test_an_upgrade_is_a_tunnel_until_a_deny(end):
    def scenario(stack):
        client = stack.connect()
        response, _ = ask(stack, UPGRADE, SWITCHED + b"hello", client=client)
        program = stack.db.applications[0]
        stack.db.allow(ALLOW, index=2)
        stack.pass_time(2)
        stack.send(client, b"\0ping")
        stack.db.allow(DENY) if end == "deny" else client.close()
        stack.pass_time(0)
        return response, program.read(), client.was_reset, program.was_reset

    is_denied = end == "deny"
    assert compare(scenario) == (SWITCHED + b"hello", b"\0ping", is_denied, is_denied)


@pytest.mark.parametrize("answer", [b"", FINE[:-1]])
def test_a_deny_ends_a_long_request(answer):
    def scenario(stack):
        client = stack.connect()
        ask(stack, get(), answer, client=client)
        stack.db.allow(DENY)
        stack.pass_time(1.1)
        return client.read(), client.was_reset, stack.db.applications[0].was_reset

    response, is_reset, is_program_reset = compare(scenario)
    assert is_program_reset
    assert is_reset if answer else status_of(response) == 403


def test_a_drain_finishes_the_request_in_flight_and_closes_idle_connections():
    def scenario(stack):
        busy = stack.send(stack.connect(), get())
        stack.db.applications[0].read()
        ask(stack, get())
        stack.db.send(DrainInbound())
        stack.pass_time(3)
        was_drained = stack.db.is_inbound_drained
        stack.send(stack.db.applications[0], FINE)
        stack.pass_time(3)
        is_closed = all(end.other_ended for end in stack.db.applications)
        return was_drained, busy.read(), stack.db.is_inbound_drained, is_closed

    assert compare(scenario) == (False, FINE, True, True)


def test_a_drain_does_not_wait_for_a_request_that_went_elsewhere():
    stack = Stack("http", instances=2, max_connections=1)
    clients = [stack.connect() for _ in range(4)]
    for client in clients * 2:
        ask(stack, get(), client=client)
    for client in clients:
        stack.send(client, get())
    stack.db.send(DrainInbound())
    stack.web.change_container(local_peers={})
    for client in clients:
        assert ask(stack, b"", client=client)[0] == FINE
    assert stack.db.is_inbound_drained
    stack.assert_nothing_is_left()


def test_each_connection_of_a_caller_has_its_own_connection_to_the_program():
    stack = Stack("http")
    clients = [stack.connect(), stack.connect()]
    for number in (0, 1, 1, 0):
        stack.send(clients[number], get(f"/{number}"))
        program = stack.db.applications[number]
        assert program.read().startswith(b"GET /%d " % number)
        stack.send(program, FINE)
    clients[0].close()
    stack.settle()
    assert [end.other_ended for end in stack.db.applications] == [True, False]
    stack.db.applications[1].close()
    stack.settle()
    clients[1].read()
    assert ask(stack, post(), client=clients[1])[0] == FINE
    stack.assert_nothing_is_left()


def test_requests_and_tunnels_end_within_two_seconds_of_the_loss_of_their_path():
    stack = Stack("http")
    idle, tunnel = stack.connect(), stack.connect()
    ask(stack, get(), client=idle)
    ask(stack, UPGRADE, SWITCHED, client=tunnel)
    waiting = stack.send(stack.connect(), post())
    stack.unreachable.add(HOSTS[0])
    stack.pass_time(2)
    assert (tunnel.was_reset, status_of(waiting.read())) == (True, 503)
    assert [end.was_reset for end in stack.db.applications] == [True] * 3
    stack.send(idle, get())
    stack.pass_time(6)
    assert (status_of(idle.read()), len(stack.db.applications)) == (504, 3)
    stack.assert_nothing_is_left()


@pytest.mark.parametrize(("rule", "status"), [(ALLOW, 200), (DENY, 403)])
def test_a_request_waits_for_a_callee_that_is_configured_late(rule, status):
    stack = Stack("http", is_late=True)
    client = stack.send(stack.connect(), post())
    stack.send(stack.connect(), get()).reset()
    stack.pass_time(3)
    stack.db.allow(rule)
    stack.pass_time(0.05)
    response, requests = ask(stack, b"", client=client)
    assert (status_of(response), len(requests)) == (status, status == 200)
    stack.assert_nothing_is_left()


def test_requests_leave_no_cycle():
    def made_by(scenario, is_one_hop):
        with dead_cycles() as cycles:
            stack = Stack("http", is_one_hop=is_one_hop, instances=2, **routed(Mirror={}))
            scenario(stack)
            stack.assert_nothing_is_left()
        return {cycle for cycle in cycles if "lictor.connect.proxy." in cycle}

    def scenario(stack):
        stack.db.change_public(request_timeout=1.0, idle_timeout=9.0)
        ask(stack, post(), FINE, FINE)
        ask(stack, get(), None, FINE, FINE)
        ask(stack, get(), b"", b"")
        ask(stack, UPGRADE, SWITCHED)
        stack.pass_time(2)
        stack.db.allow(DENY)
        ask(stack, get())

    assert made_by(scenario, is_one_hop=True) <= made_by(scenario, is_one_hop=False)
