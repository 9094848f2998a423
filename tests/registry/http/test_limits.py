"""Request limits are named in their errors, and admit realistic inputs."""

from __future__ import annotations

import gzip
import json
import re
from dataclasses import replace
from urllib.parse import quote, unquote_to_bytes

import aiohttp
import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.memory_server import MemoryAgent

from lictor.registry.acl.authorizer import Grant, compile_rights
from lictor.registry.acl.policy import parse_rules
from lictor.registry.compat.url import decode_path
from lictor.registry.hcl import MalformedHCL, json_parser, parse, parse_json, scanner
from lictor.registry.http.api.table import GROUPS
from lictor.registry.http.server.large_bodies import may_be_allowed
from lictor.registry.limits import input_limits
from lictor.runtime.system import system_runtime
from lictor.testing import running_agent

ROUTES = {f"{row.method} {row.path}": row for group in GROUPS for row in group.rows}
NODE = {"Node": "n", "Address": "192.0.2.1"}
RULE = 'key "k{}" {{ policy = "read" }}\n'


def names(amount):
    return [f"n{number}" for number in range(amount)]


def sources(amount, name="db"):
    each = [{"Name": source, "Action": "allow"} for source in names(amount)]
    return {"Kind": "service-intentions", "Name": name, "Sources": each}


async def send(agent, request, body=None, **headers):
    payload = body if isinstance(body, bytes | None) else json.dumps(body).encode()
    return await agent.request(*request.split(" "), payload, headers=headers)


CHECKS = [{"CheckID": name} for name in names(1025)]
LISTENER = {"Protocol": "http", "Services": [{"Name": name} for name in names(1025)]}
CLASSES = quote("Node matches `" + "\\pL" * 65 + "`")
GATEWAY = {"Kind": "ingress-gateway", "Listeners": [LISTENER] * 2}
REFUSED = [
    ("PATH", 414, "GET /v1/kv/" + "a/" * 140_000, None),
    ("QUERY_PARAMETERS", 400, "GET /v1/catalog/nodes?" + "a&" * 2000 + "filter=x", None),
    ("NAME", 413, "GET /v1/kv/a?wait=" + "1s" * 600, None),
    ("NAME", 413, "PUT /v1/catalog/register", {**NODE, "Node": "n" * 1025}),
    ("NAME", 413, "PUT /v1/config", {"Kind": "service-defaults", "name": "n" * 1025}),
    ("JSON_VALUES", 413, "POST /v1/acl/login", b'{"x":[' + b"{}," * 300_000),
    ("JSON_VALUES", 413, "PUT /v1/txn", b"[" + b"0," * 200_001 + b"0]"),
    ("JSON_DEPTH", 400, "PUT /v1/session/create", b'{"x":' + b"[" * 200),
    ("ITEMS", 413, "PUT /v1/catalog/register", {**NODE, "Service": {"Tags": names(10_001)}}),
    ("CHECKS", 413, "PUT /v1/catalog/register", {**NODE, "Checks": CHECKS}),
    ("CHECKS", 413, "PUT /v1/catalog/register", {**NODE, "CHECKS": CHECKS}),
    ("CHECKS", 413, "PUT /v1/session/create", {"NodeChecks": names(1025)}),
    (
        "CHECK_COPIES", 413, "PUT /v1/catalog/register",
        {**NODE, "Checks": CHECKS[1:], "Service": {"Service": "s", "Tags": names(1000)}},
    ),
    ("LINKS", 413, "PUT /v1/acl/token", {"Policies": [{}] * 1025}),
    ("RULE_TOKENS", 413, "PUT /v1/acl/policy", {"Name": "p", "Rules": "a=[" + "1," * 30_000}),
    ("PREPARED_QUERY", 413, "POST /v1/query", {"Service": {"Tags": names(5000)}}),
    ("UNICODE_CLASSES", 500, f"GET /v1/catalog/nodes?filter={CLASSES}", None),
    ("SOURCES", 413, "PUT /v1/config", {"Kind": "service-intentions", "Sources": [{}] * 20_001}),
    ("GATEWAY_SERVICES", 413, "PUT /v1/config", GATEWAY),
]  # fmt: skip


@pytest.mark.parametrize(
    ("name", "status", "sent", "body"), REFUSED, ids=[row[0] for row in REFUSED]
)
async def test_a_request_above_a_limit_is_refused_by_its_name(name, status, sent, body):
    limit = getattr(input_limits, name)
    async with MemoryAgent(acl_enabled=True) as agent:
        received = await send(agent, sent, body)
    assert received.status == status
    assert limit.what in received.text
    assert f"limit of {limit.maximum} {limit.unit}" in received.text


async def test_ten_thousand_sources_are_written_and_read_beside_the_loop():
    calls = []

    async def offload(action):
        calls.append(action)
        return action(lambda: None)

    async with MemoryAgent(runtime=replace(system_runtime(), offload=offload)) as agent:
        assert (await send(agent, "PUT /v1/config", sources(10_000))).text == "true"
        assert len(calls) == 1
        listed = await send(agent, "GET /v1/connect/intentions", **{"Accept-Encoding": "gzip"})
        assert len(json.loads(gzip.decompress(listed.body))) == 10_000
        assert len(calls) == 2, "one job puts it together and compresses it"


async def test_a_wildcard_is_not_repeated_for_any_number_of_names():
    async with MemoryAgent() as agent:
        await send(agent, "PUT /v1/config", sources(100, "*"))
        query = "&".join(f"name={name}" for name in names(201))
        received = await send(agent, f"GET /v1/connect/intentions/match?by=destination&{query}")
    assert (received.status, received.text) == (413, input_limits.MATCHED.exceeded())


async def test_an_error_repeats_only_the_beginning_of_a_long_input():
    async with MemoryAgent() as agent:
        received = await send(agent, "PUT /v1/catalog/register", {"a" * 100_000: 1})
    assert (received.status, len(received.body)) == (400, 16 * 1024)


async def test_a_large_body_is_denied_before_it_is_decoded_and_a_small_one_after():

    acl = {"acl.enabled": True, "acl.default_policy": "deny"}
    async with running_agent(acl) as agent, aiohttp.ClientSession(agent.http_url) as client:
        for path in ("config", "catalog/register", "agent/service/register", "acl/role"):
            for padding, status in ((0, 400), (20_000, 403)):
                async with client.put(f"/v1/{path}", data=b"{" + b" " * padding) as response:
                    assert response.status == status, path


@pytest.mark.parametrize(
    ("rules", "route", "is_possible"),
    [
        ('service_prefix "" { policy = "read" }', "PUT /v1/catalog/register", False),
        ('service "web" { policy = "write" }', "PUT /v1/catalog/register", True),
        ('service "db" { policy = "read" intentions = "write" }', "PUT /v1/config", True),
        ('mesh = "write"', "PUT /v1/config", True),
        ('operator = "write"', "PUT /v1/acl/policy", False),
        ("", "PUT /v1/txn", True),
        ("", "POST /v1/query", True),
        ("", "POST /v1/acl/login", True),
    ],
)
def test_only_a_token_that_no_body_would_help_is_denied_early(rules, route, is_possible):
    authorizer = compile_rights((Grant("p", rules),), "deny")
    assert may_be_allowed(ROUTES[route], authorizer) is is_possible


async def test_a_policy_may_have_thousands_of_usual_rules():
    rules = "".join(RULE.format(number) for number in range(10_000))
    async with MemoryAgent(acl_enabled=True) as agent:
        made = await send(agent, "PUT /v1/acl/policy", {"Name": "p", "Rules": rules})
    assert made.status == 200
    assert len(parse_rules(rules)) == 10_000


def outcome(read, text):
    try:
        return read(text)
    except MalformedHCL as error:
        return str(error)


@pytest.mark.parametrize(
    ("read", "module", "pattern", "start", "chunks"),
    [
        (parse, scanner, "_SIMPLE_BLOCK", "",
         ['key "a" { p = "r" }', 'key "a" {', 'x = "y"', "}", ",", " ", "# c\n", "true", "="]),
        (parse_json, json_parser, "_SIMPLE_MEMBER", "{",
         ['"a":{"b":"c"}', '"a":[{"b":"c","":"d"}]', '"k":{', '"b":"c"', "}", ",", "[", "]", " "]),
    ],
)  # fmt: skip
@given(data=st.data())
def test_usual_rules_read_at_once_are_as_read_by_tokens(read, module, pattern, start, chunks, data):
    text = start + "".join(data.draw(st.lists(st.sampled_from(chunks), max_size=8)))
    at_once = outcome(read, text)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, pattern, re.compile("(?!)"))
        assert at_once == outcome(read, text)


@given(st.lists(st.sampled_from(["%5C", "%ff", "%C3%A9", "\\", "x41", "é", "n", "%25", "\n"])))
def test_percent_escapes_are_resolved_as_urllib_does(chunks):
    raw = "".join(chunks)
    assert decode_path(raw) == unquote_to_bytes(raw).decode("utf-8", "surrogateescape")
