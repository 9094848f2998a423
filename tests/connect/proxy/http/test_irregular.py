"""Between containers, a request that no rule looks into reaches the program as it was sent."""

import re
from random import Random

import pytest
from msgspec.structs import replace
from support.mesh.http_callee import FINE, READING, get
from support.mesh.units import ALLOW, DENY, Stack, ask, on_both_paths, routed, status_of

from lictor.connect.discovery.config_entries import InstanceRateLimits, RouteRateLimit
from lictor.connect.intentions.jwt_config import JWTRequirement
from lictor.connect.intentions.permissions import HTTPPermission
from lictor.connect.traffic.first_bytes import REFUSED

CONNECT = get("other:443", "Proxy-Authorization: Basic eDp5", method="CONNECT")
ESTABLISHED = b"HTTP/1.1 200 Connection established\r\n\r\n"
MANY = tuple(f"X-{number}: a" for number in range(300))
FORGED = "X-Forwarded-Client-Cert: URI=forged"
IRREGULAR = [
    get("/s?q=m\xc3\xbcller"),
    get("/\xff/../x"),
    get("/a#b"),
    get(method="BAN"),
    get(method="list"),
    get("/", "Content-Length: 1", method="X_1.Y", body=b"x"),
    get("*", method="M-SEARCH"),
    get("ftp://other/file"),
    get("http://user:secret@other/"),
    get("/", *MANY),
    CONNECT,
]
ABSOLUTE = get("http://other/x/../y?z", "Proxy-Authorization: Basic eDp5", "Accept: */*")
UNSAFE = [
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    b"PROXY TCP4 10.0.0.2 10.0.0.3 4000 80\r\n" + get(),
    get("/", "Content-Length: 1", "Transfer-Encoding: chunked", method="BAN", body=b"0\r\n\r\n"),
    get("/\xfc", "Content-Length: 1", "Content-Length: 1", body=b"x"),
    get("/", *MANY, "Content-Length: 1", "Content-Length: 2", body=b"xx"),
    get("/", "X: a\r\n b", method="BAN"),
    get("/", "X: a\nY: b", method="BAN"),
    get("/", "Host: other", method="BAN"),
    get("/a\tb", method="BAN"),
    get("/a\0b", method="BAN"),
    get("/a b", method="BAN"),
    get(method="B(N"),
    get(method="head"),
    get("other:443", method="Connect"),
    get("other:443", "Content-Length: 1", method="CONNECT", body=b"x"),
]
EITHER_PATH = pytest.mark.parametrize("is_one_hop", [False, True])


def brief(value):
    return repr(value[:24]) if isinstance(value, bytes) else None


def without_additions(request):
    return re.sub(rb"(traceparent|x-forwarded-client-cert): .*\r\n", b"", request)


def refusals(stack):
    """What the doctor is told."""
    counts = (unit.counts("observed") for unit in stack.units)
    return sum(count for each in counts for labels, count in each.items() if REFUSED in labels)


@pytest.mark.parametrize("sent", [*IRREGULAR, ABSOLUTE], ids=brief)
def test_a_request_arrives_as_it_was_sent(sent):
    answer = b"HTTP/1.1 407 X\r\nProxy-Authenticate: Basic\r\nContent-Length: 0\r\n\r\n"

    def scenario(stack):
        client = stack.connect()
        return [ask(stack, sent, answer, client=client) for _ in range(2)], refusals(stack)

    exchanges, refused = on_both_paths(scenario, "http")
    for response, (request,) in exchanges:
        assert (response, without_additions(request), refused) == (answer, sent, 0)


@EITHER_PATH
def test_generated_requests_arrive_as_sent_and_with_the_true_identity(is_one_hop):
    rng, stack = Random(5), Stack("http", is_one_hop=is_one_hop)
    client = stack.connect()
    visible = [chr(code) for code in range(0x21, 0x100) if code != 0x7F]
    for _ in range(150):
        method = "".join(rng.choices("ABLSTabz019!#$%&'*+-.^_`|~", k=rng.randint(1, 9)))
        start = rng.choice(["/", "/", "//", "/%", "http://o/", "ws://u@[::1]:8", "*", "x"])
        target = start + "".join(rng.choices(visible, k=rng.randint(0, 12)))
        body = rng.choice([b"", get("/smuggled", FORGED)])
        lines = [*MANY[: rng.choice([0, 97, 98, 99, 100, 300])], f"Content-Length: {len(body)}"]
        options = {"method": rng.choice([method, "GET"]), "body": body}
        expected = get(target, *lines, **options)
        lines.insert(rng.randint(0, len(lines)), FORGED)
        response, (request,) = ask(stack, get(target, *lines, **options), client=client)
        assert (response, without_additions(request)) == (FINE, expected)
        assert request.count(b"x-forwarded-client-cert: By=") == 1
    stack.assert_nothing_is_left()


def permit_everything_by_path(stack):
    everything = replace(READING, http=HTTPPermission(path_prefix="/"))
    stack.db.allow(replace(ALLOW, action="", permissions=(everything,)))


RULES = {
    "permissions": permit_everything_by_path,
    "jwt": lambda stack: stack.db.allow(replace(ALLOW, jwt=JWTRequirement())),
    "routes": lambda _: None,
}


@pytest.mark.parametrize("sent", IRREGULAR, ids=brief)
@pytest.mark.parametrize("rule", ["permissions", "jwt", "routes"])
def test_it_is_refused_and_reported_where_a_rule_looks_into_requests(sent, rule):
    def scenario(stack):
        RULES[rule](stack)
        return status_of(ask(stack, sent)[0]), stack.db.applications, refusals(stack)

    status, connections, refused = on_both_paths(
        scenario, "http", **(routed() if rule == "routes" else {})
    )
    assert (status in {400, 431, 501}, connections, refused) == (True, [], 1)


@pytest.mark.parametrize("sent", IRREGULAR, ids=brief)
@pytest.mark.parametrize("unit", ["web", "db"])
def test_a_proxy_that_is_no_containers_refuses_it(sent, unit):
    stack = Stack("http", is_one_hop=False)
    getattr(stack, unit).change(container=None)
    assert status_of(ask(stack, sent)[0]) in {400, 431, 501}
    assert (stack.db.applications, refusals(stack)) == ([], 0)


@pytest.mark.parametrize("sent", IRREGULAR, ids=brief)
def test_a_denied_caller_is_denied(sent):
    def scenario(stack):
        stack.db.allow(DENY)
        return status_of(ask(stack, sent)[0]), stack.db.applications, refusals(stack)

    assert on_both_paths(scenario, "http") == (403, [], 0)


def test_under_permissions_the_program_gets_the_target_that_was_authorized():
    def scenario(stack):
        permit_everything_by_path(stack)
        return ask(stack, ABSOLUTE)[1][0]

    assert on_both_paths(scenario, "http").startswith(b"GET /y?z HTTP/1.1\r\nHost: other\r\n")


@pytest.mark.parametrize("sent", UNSAFE, ids=brief)
def test_what_cannot_be_passed_safely_is_refused_and_reported(sent):
    def scenario(stack):
        client = stack.connect()
        response, _ = ask(stack, sent + get(), client=client)
        return status_of(response), client.other_ended, stack.db.applications, refusals(stack)

    assert on_both_paths(scenario, "http") == (400, True, [], 1)


@pytest.mark.parametrize("target", ["/slow?\xfc", "/\xfc/../%73low", "/slow#x", "ftp://a@b/slow"])
def test_the_rate_limit_of_a_path_applies(target):
    def scenario(stack):
        limit = RouteRateLimit(path_exact="/slow", requests_per_second=1)
        stack.db.change_public(rate_limits=InstanceRateLimits(routes=(limit,)))
        return [status_of(ask(stack, get(target))[0]) for _ in range(2)]

    assert on_both_paths(scenario, "http") == [200, 429]


@pytest.mark.parametrize("sent", [CONNECT, b"CONNECT other:443 HTTP/1.0\r\n\r\n"], ids=brief)
@pytest.mark.parametrize("end", ["caller", "program", "deny", "permissions"])
def test_connect_is_a_tunnel_after_a_2xx(sent, end):
    def scenario(stack):
        client = stack.connect()
        response, (request,) = ask(stack, sent + b"early", ESTABLISHED + b"\0hi", client=client)
        program = stack.db.applications[0]
        assert (b"early" in request, b"Host: localhost" in request) == (False, False)
        stack.pass_time(1000)
        stack.send(client, b"\r\n\r\n")
        carried = program.read()
        {
            "caller": client.close,
            "program": program.close,
            "deny": lambda: stack.db.allow(DENY),
            "permissions": lambda: permit_everything_by_path(stack),
        }[end]()
        stack.pass_time(0)
        is_over = all(
            each.closed or each.was_reset or each.other_ended for each in (client, program)
        )
        return response + client.read(), carried, is_over

    assert on_both_paths(scenario, "http") == (ESTABLISHED + b"\0hi", b"early\r\n\r\n", True)


@pytest.mark.parametrize(
    "answer",
    [FINE, b"HTTP/1.1 204 X\r\n\r\n", b"HTTP/1.1 200 X\r\nTransfer-Encoding: chunked\r\n\r\n"],
    ids=brief,
)
def test_a_server_that_answers_connect_like_any_request_gets_no_unchecked_request(answer):
    def scenario(stack):
        response, requests = ask(stack, CONNECT + get("/", FORGED), answer, FINE)
        return status_of(response), b"forged" in b"".join(requests), refusals(stack)

    assert on_both_paths(scenario, "http") == (502, False, 1)


def response_with(*lines):
    return "\r\n".join(["HTTP/1.1 200 OK", *lines, "", "ok"]).encode()


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        (["Content-Length: 2", "A: b", "content-length:2 "], ["Content-Length: 2", "A: b"]),
        (["Content-Length: 2, 2"], ["Content-Length: 2"]),
        ([*MANY, "Content-Length: 2"], [*MANY, "Content-Length: 2"]),
        (["Content-Length: 2", "Content-Length: 1"], None),
        (["Content-Length: 2, 1"], None),
        (["Content-Length: 2", "Content-Length: 2", " 0"], None),
        (["Content-Length: 2", "A: b", "Content-Length: 2", " 0"], None),
        (["Content-Length: 2", "Content-Length: 2", "Transfer-Encoding: chunked"], None),
    ],
)
def test_a_response_is_passed_if_its_length_is_certain(lines, expected):
    def scenario(stack):
        return ask(stack, get(), response_with(*lines))[0], refusals(stack)

    response, refused = on_both_paths(scenario, "http")
    if expected:
        assert (response, refused) == (response_with(*expected), 0)
    else:
        assert (status_of(response), refused) == (502, 1)
