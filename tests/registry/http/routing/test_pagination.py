"""Pagination neither loses nor repeats items, whatever changes between pages."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.memory_server import MemoryAgent

from lictor.registry.compat.url import parse_query
from lictor.registry.http.api.catalog import internal_ui
from lictor.registry.http.api.table import GROUPS
from lictor.registry.http.routing import pagination
from lictor.registry.http.routing.errors import StatusError
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.pagination import NEXT, SplitList, parse_part, token

LISTS = {row.path: row.listing for group in GROUPS for row in group.rows if row.listing}
QUERIES, SERVICES = "/v1/query", "/v1/catalog/services"
PEERS, DATACENTERS = "/v1/status/peers", "/v1/catalog/datacenters"


def part(reply, path, query):
    return SplitList(reply, LISTS[path], query).part(parse_part(query))


def parts(value, path, limit):
    """Every page of ``value``, in order."""
    after = ""
    while True:
        reply = part(Reply.of(value), path, parse_query(f"limit={limit}&after={after}"))
        yield json.loads(reply.body)
        after = reply.headers.get(NEXT, "")
        if not after:
            return


@given(st.sets(st.text(max_size=3)), st.integers(1, 5))
def test_the_pages_of_a_list_add_up_to_the_list(names, limit):
    rows = [{"ID": name} for name in sorted(names)]
    found = list(parts(rows, QUERIES, limit))
    assert [row for some in found for row in some] == rows
    assert all(len(some) <= limit for some in found)


@given(st.dictionaries(st.text(max_size=3), st.integers()), st.integers(1, 5))
def test_the_pages_of_a_map_add_up_to_the_map(value, limit):
    whole = {}
    for some in parts(value, SERVICES, limit):
        whole |= some
    assert whole == value


@given(st.sets(st.text(max_size=2), min_size=2), st.data())
def test_a_deleted_item_does_not_shift_pages(names, data):
    ordered = sorted(names)
    gone = data.draw(st.sampled_from(ordered))
    left = [name for name in ordered if name != gone]
    reply = part(Reply.of(left), PEERS, parse_query(f"after={token((gone,))}"))
    assert json.loads(reply.body) == [name for name in ordered if name > gone]


def test_a_list_by_distance_continues_after_the_cursor():
    rows = ["c", "a", "b"]
    reply = part(Reply.of(rows), DATACENTERS, parse_query(f"after={token(('a',))}"))
    assert json.loads(reply.body) == ["b"]
    with pytest.raises(StatusError, match="Invalid after: the cursor's item no longer exists"):
        part(Reply.of(rows), DATACENTERS, parse_query(f"after={token(('d',))}"))


@pytest.mark.parametrize("query", ["limit=x", "limit=-1", "after=%21", "after=e30", "after=WzFd"])
def test_malformed_parameters_are_rejected(query):
    with pytest.raises(StatusError, match=r"limit|after"):
        part(Reply.of(["a"]), PEERS, parse_query(query))


def test_numbers_stay_as_they_are_written():
    body = b'[{"ID":"a","x":1e-05,"y":18446744073709551615}]'
    reply = part(Reply(200, body, "application/json"), QUERIES, parse_query("limit=5"))
    assert reply.body == body


@pytest.fixture
async def agent():
    async with MemoryAgent() as made:
        for name in "edcba":
            await made.put(f"/v1/kv/p/{name}", b"x")
        yield made


async def test_keys_are_paginated_with_their_index(agent):
    first = await agent.get("/v1/kv/p?recurse&limit=2")
    assert [row["Key"] for row in json.loads(first.body)] == ["p/a", "p/b"]
    assert (
        first.headers["X-Consul-Index"]
        == (await agent.get("/v1/kv/p?recurse")).headers["X-Consul-Index"]
    )
    await agent.request("DELETE", "/v1/kv/p/b")
    after = first.headers[NEXT]
    rest = await agent.get(f"/v1/kv/p?recurse&after={after}")
    assert [row["Key"] for row in json.loads(rest.body)] == ["p/c", "p/d", "p/e"]
    assert NEXT not in rest.headers
    names = await agent.get("/v1/kv/p?keys&limit=1")
    assert json.loads(names.body) == ["p/a"]


async def test_an_unpaginated_request_has_no_next_header(agent):
    whole = await agent.get("/v1/kv/p?recurse")
    assert NEXT not in whole.headers
    assert len(json.loads(whole.body)) == 5


async def test_a_bad_limit_is_a_bad_request(agent):
    refused = await agent.get("/v1/catalog/nodes?limit=x")
    assert refused.status == 400
    assert "?limit" in refused.text


@pytest.mark.parametrize(
    ("path", "found"),
    [
        ("/v1/kv/p?recurse&filter=Key==`p/a`", ["p/a"]),
        ("/v1/catalog/services?filter=ServiceName==consul", ["consul"]),
        ("/v1/catalog/services?filter=ServiceName==nobody", []),
        ("/v1/catalog/services?filter=ServicePort==8300", ["consul"]),
    ],
)
async def test_lists_that_consul_does_not_filter(agent, path, found):
    shown = json.loads((await agent.get(path)).body)
    assert [row["Key"] if isinstance(row, dict) else row for row in shown] == found


async def test_a_filter_that_does_not_fit_is_refused(agent):
    refused = await agent.get("/v1/session/list?filter=Bogus==1")
    assert refused.status == 500
    assert 'selector "Bogus"' in refused.text


async def register(agent, *names):
    for name in names:
        body = {"Node": name, "Address": "10.0.0.1", "Service": {"Service": name}}
        await agent.put("/v1/catalog/register", json.dumps(body).encode())


async def test_mixed_case_names_are_not_lost_after_a_deleted_cursor(agent):
    await register(agent, "a", "B", "C")
    first = await agent.get("/v1/catalog/nodes?limit=1")
    await agent.put("/v1/catalog/deregister", b'{"Node": "a"}')
    rest = await agent.get(f"/v1/catalog/nodes?after={first.headers[NEXT]}")
    assert [row["Node"] for row in json.loads(rest.body)] == ["B", "C", "n1"]


async def test_intentions_continue_after_a_deleted_cursor(agent):
    exact = "/v1/connect/intentions/exact?source={}&destination={}".format
    for ends in ("az", "by", "*x", "c*"):
        await agent.put(exact(*ends), b'{"Action": "allow"}')
    first = await agent.get("/v1/connect/intentions?limit=1")
    await agent.request("DELETE", exact(*"az"))
    rest = await agent.get(f"/v1/connect/intentions?after={first.headers[NEXT]}")
    assert [row["SourceName"] for row in json.loads(rest.body)] == ["b", "*", "c"]


async def test_an_unchanged_list_is_split_once(agent, monkeypatch):
    async def names():
        found, after = [], ""
        while after is not None:
            received = await agent.get(f"/v1/internal/ui/services?limit=1&after={after}")
            found += [row["Name"] for row in json.loads(received.body)]
            after = received.headers.get(NEXT)
        return found

    calls, rows, summaries = [], pagination._rows, internal_ui.summaries
    monkeypatch.setattr(pagination, "_rows", lambda *given: calls.append("read") or rows(*given))
    monkeypatch.setattr(
        internal_ui,
        "summaries",
        lambda found, **how: calls.append("shown") or summaries(found, **how),
    )
    await register(agent, "a", "b")
    assert (await names(), calls) == (["a", "b", "consul"], ["shown", "read"])
    await register(agent, "bb")
    assert await names() == ["a", "b", "bb", "consul"]


async def test_one_config_entry_is_no_list(agent):
    await agent.put("/v1/config", b'{"Kind": "service-defaults", "Name": "web"}')
    path = "/v1/config/service-defaults/web"
    assert json.loads((await agent.get(f"{path}?limit=1")).body)["Name"] == "web"


async def test_a_bad_limit_is_refused_before_the_wait(agent):
    assert (await agent.get("/v1/catalog/nodes?limit=x&index=999&wait=5m")).status == 400
