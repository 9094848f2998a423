"""Which writes and reads from browsers are refused."""

from __future__ import annotations

import pytest
from multidict import CIMultiDict
from support.memory_server import MemoryAgent

from lictor.registry.http.api.table import GROUPS
from lictor.registry.http.routing.cross_origin import CROSS_ORIGIN, UNKNOWN_HOST, refusal
from lictor.registry.http.routing.interfaces import HTTPConfig
from lictor.registry.http.routing.message import Message
from lictor.registry.http.routing.routes import Router
from lictor.registry.http.server.headers import parse_headers
from lictor.registry.http.server.resolve import RouteResolver

ANYONE = {"access-control-allow-origin": "*"}
OTHER = "https://other.example"


def verdict(origin=None, site=None, host="127.0.0.1:8500", token="", **config):
    sent = {"origin": origin, "sec-fetch-site": site, "host": host}
    headers = CIMultiDict({name: value for name, value in sent.items() if value is not None})
    return refusal(headers, token, HTTPConfig(**config))


@pytest.mark.parametrize(
    ("origin", "site", "expected"),
    [
        (None, None, None),
        ("http://127.0.0.1:8500", "same-origin", None),
        ("http://127.0.0.1:8500", None, None),
        ("https://behind-a-proxy.example", "same-origin", None),
        ("chrome-extension://abc", "none", None),
        (OTHER, "cross-site", CROSS_ORIGIN),
        (OTHER, None, CROSS_ORIGIN),
        ("http://127.0.0.1:3000", "same-site", CROSS_ORIGIN),
        ("http://127.0.0.1:3000", None, CROSS_ORIGIN),
        ("null", "cross-site", CROSS_ORIGIN),
        ("null", None, CROSS_ORIGIN),
        ("", None, CROSS_ORIGIN),
        (None, "cross-site", CROSS_ORIGIN),
    ],
)
def test_only_programs_and_the_same_origin_write(origin, site, expected):
    assert verdict(origin, site) is expected


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        ("10.0.0.1:8500", None),
        ("[::1]:8500", None),
        ("localhost:8500", None),
        ("consul", None),
        ("consul.service.consul.:8500", None),
        ("lictor.default.svc.cluster.local", None),
        ("node.example.com:8500", None),
        ("rebound.example:8500", UNKNOWN_HOST),
        ("127.0.0.1.rebound.example", UNKNOWN_HOST),
        ("localhost.rebound.example", UNKNOWN_HOST),
        ("[", UNKNOWN_HOST),
    ],
)
def test_plain_http_needs_a_host_that_cannot_be_rebound(host, expected):
    assert verdict(f"http://{host}", host=host, node_name="node.example.com") is expected


def test_a_token_shows_that_a_page_was_not_rebound():
    page = {"origin": "http://ui.example", "host": "ui.example"}
    assert verdict(**page, token="secret", acl_enabled=True) is None
    assert verdict(**page, token="anonymous", acl_enabled=True) is UNKNOWN_HOST
    assert verdict(**page, token="anything") is UNKNOWN_HOST


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        ({"trusted_origins": ("https://Other.example",)}, None),
        ({"trusted_origins": ("http://other.example",)}, CROSS_ORIGIN),
        ({"response_headers": ANYONE}, CROSS_ORIGIN),
        ({"response_headers": ANYONE | {"Access-Control-Allow-Methods": "GET"}}, CROSS_ORIGIN),
        ({"response_headers": ANYONE | {"Access-Control-Allow-Methods": "GET, PUT"}}, None),
        ({"response_headers": ANYONE, "token": "secret", "acl_enabled": True}, None),
        ({"response_headers": {"Access-Control-Allow-Origin": OTHER}}, None),
        ({"response_headers": {"Access-Control-Allow-Origin": f"{OTHER}.org"}}, CROSS_ORIGIN),
    ],
)
def test_the_operator_can_trust_an_origin(config, expected):
    assert verdict(OTHER, "cross-site", **config) is expected


async def test_every_method_that_writes_is_refused_and_reads_are_not():
    async with MemoryAgent() as agent:
        await agent.put("/v1/kv/a", b"kept")
        for method, path in (("PUT", "kv/a"), ("DELETE", "kv/a"), ("POST", "query")):
            reply = await agent.request(method, f"/v1/{path}", b"{}", headers={"Origin": OTHER})
            assert (reply.status, reply.body) == (403, CROSS_ORIGIN.body)
        assert (await agent.get("/v1/kv/a?raw", Origin=OTHER)).body == b"kept"


PAGE = "page.example.com:8500"
LOOPBACK, LAN = "127.0.0.1", "10.0.0.1"
BROWSER = {"User-Agent": "Mozilla/5.0 (X11; Linux x86_64) Firefox/140.0"}
ACLS = {"acl_enabled": True}
ROUTER = Router(GROUPS)


def message(method, target, host, headers, at):
    lines = "".join(f"{name}: {value}\r\n" for name, value in ({"Host": host} | headers).items())
    return Message(method, target, parse_headers(b"1", lines.encode()), LAN, None, plain_address=at)


def may_read(target="/v1/kv/a", host=PAGE, headers=BROWSER, at=LOOPBACK, **config):
    resolver = RouteResolver(ROUTER, HTTPConfig(**config))
    return resolver.rebinding_refusal(message("GET", target, host, headers, at)) is None


@pytest.mark.parametrize(
    "host",
    [
        "127.0.0.1:8500", "10.42.0.7:8500", "[::1]:8500", "[::ffff:127.0.0.1]", "localhost",
        "LOCALHOST.:8500", "localhost.localdomain", "client-1:8500", "consul.service.consul:8500",
        "consul.service.dc1.corp.example", "consul.service.other.example", "node.example.com",
        "lictor.default.svc:8500", "lictor.default.svc.cluster.local", "host.docker.internal", "",
    ],
)  # fmt: skip
def test_names_that_no_outsider_controls_are_read(host):
    own = {"domain": "corp.example.", "alt_domain": "other.example"}
    assert may_read(host=host, node_name="node.example.com", **own)


@pytest.mark.parametrize(
    "host", [PAGE, "PAGE.example.com.", "127.0.0.1.page.example", "consul.page.example", "a.b.."]
)
@pytest.mark.parametrize("at", [LOOPBACK, "127.0.1.1", "::1", "::ffff:127.0.0.1"])
def test_no_client_reads_by_a_public_name_at_loopback(host, at):
    assert not may_read(host=host, headers={}, at=at)


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        (BROWSER, False),
        (BROWSER | {"Sec-Fetch-Site": "same-origin", "Sec-Fetch-Mode": "cors"}, False),
        (BROWSER | {"X-Forwarded-Proto": "https"}, False),
        (BROWSER | {"X-Forwarded-Proto": "https", "Sec-Fetch-Site": "same-origin"}, True),
        ({"User-Agent": "curl/8", "Accept-Language": ""}, False),
        ({"User-Agent": "node", "Accept-Language": "*", "Sec-Fetch-Mode": "cors"}, True),
        ({"User-Agent": "Mozilla/5.0 (Windows NT 10.0) PowerShell/7.4"}, True),
        ({"User-Agent": "Go-http-client/1.1"}, True),
        ({"User-Agent": "kube-probe/1.31"}, True),
    ],
)
def test_at_other_addresses_only_browsers_are_refused(headers, expected):
    assert may_read(headers=headers, at=LAN) == expected


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({"at": ""}, True),
        ({"trusted_origins": ("https://Page.example.com",)}, True),
        ({"trusted_origins": ("http://example.com:8500",)}, False),
        ({"response_headers": ANYONE}, True),
        ({"response_headers": {"Access-Control-Allow-Origin": OTHER}}, False),
        ({"headers": {"X-Consul-Token": "secret"}}, False),
        ({"headers": {"X-Consul-Token": "secret"}, **ACLS}, True),
        ({"headers": {"Authorization": "Bearer secret"}, **ACLS}, True),
        ({"target": "/v1/kv/a?token=secret", **ACLS}, True),
        ({"headers": {"X-Consul-Token": "anonymous"}, **ACLS}, False),
        ({"target": "/v1/kv/a?token=anonymous", "headers": {"X-Consul-Token": "x"}, **ACLS}, False),
        ({"target": "/ui/", "ui": True}, True),
        ({"target": "/v1/lictor/ready"}, True),
        ({"target": "/v1/status/peers"}, False),
        ({"target": "/v1/status/leader", **ACLS}, True),
        ({"target": "/v1/%6bv/a"}, False),
        ({"target": "/consul/v1/kv/a", "path_prefix": "/consul"}, False),
    ],
)
def test_which_reads_by_a_public_name_are_allowed(given, expected):
    assert may_read(**given) == expected


def test_a_made_up_token_does_not_cover_an_anonymous_write():
    headers = {"Origin": f"http://{PAGE}", "X-Consul-Token": "x"}
    sent = message("PUT", "/v1/kv/a?token=anonymous", PAGE, headers, LOOPBACK)
    assert RouteResolver(ROUTER, HTTPConfig(**ACLS)).refusal(sent, "/v1/kv/a") is UNKNOWN_HOST


async def test_a_rebound_page_reads_nothing_even_from_the_cache():
    async with MemoryAgent() as agent:
        await agent.put("/v1/kv/a", b"secret")
        client = await agent.connect()
        for host, status in (("localhost", 200),) * 3 + ((PAGE, 403), ("localhost", 200)):
            client.send(f"GET /v1/kv/a?raw HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
            assert (await client.receive()).status == status
        await client.close()
