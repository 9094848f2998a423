"""Lists in parts and filtered, asked of a client agent; and the route table says what is so."""

import asyncio
import json
import re
from contextlib import asynccontextmanager
from urllib.parse import quote

from support.cases.acl_login_cases import method
from support.host_records import adoption_body
from support.newer_api import ROOT, as_user

from lictor.registry.filter import selectors_of
from lictor.registry.filter.fields import Members, Scalar
from lictor.registry.http.api.table import GROUPS
from lictor.registry.http.routing.pagination import NEXT
from lictor.registry.http.routing.routes import Router

READS = {row.path: row for row in Router(GROUPS).rows if row.method == "GET"}

NAMES = {
    "key": "?recurse", "service": "web", "node": "c", "gateway": "way", "state": "any",
    "entry": "service-defaults", "datacenter": "dc1", "query": "q1",
}  # fmt: skip
"""What stands in the paths."""

ALONE = {
    "/v1/catalog/datacenters", "/v1/coordinate/datacenters", "/v1/status/peers",
    "/v1/internal/federation-states", "/v1/internal/federation-states/mesh-gateways",
}  # fmt: skip
"""Lists of one item, with one server."""

OF_ONE = {
    "/v1/coordinate/node/{node}", "/v1/session/info/{session}", "/v1/query/{query}",
}  # fmt: skip
"""What Consul answers as a list, though it is one thing."""

UNPAGED = {
    "/v1/lictor/audit", "/v1/lictor/history/kv/{key}", "/v1/lictor/history/config/{entry}",
    "/v1/lictor/history/health/{service}", "/v1/lictor/rollback/kv/{key}", "/v1/lictor/proxies",
    "/v1/lictor/xds", "/v1/lictor/audit/search",
}  # fmt: skip
"""Bounded lists of history and of status, which take neither ``?filter`` nor a cursor."""

CHANGES = {"/v1/lictor/health/service/{service}", "/v1/lictor/health/connect/{service}"}
"""They take ``?filter`` but no cursor; see ``test_instance_changes.py``."""

NOT_SIMULATED = {
    "/v1/agent/monitor", "/v1/agent/metrics/stream", "/v1/agent/host", "/debug/pprof/{profile}",
    "/v1/snapshot", "/v1/lictor/stream", "/v1/lictor/tap/{service}",
}  # fmt: skip
"""Streams, and what looks at the real machine."""

KEY = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="


@asynccontextmanager
async def asking(user, at="c", token=ROOT):
    """Gives what gets a path: its status, headers, and body, decoded where that is JSON."""

    async def get(path, **more):
        query = "&".join(f"{name}={quote(str(value))}" for name, value in more.items())
        async with session.get(f"{path}{'&' if '?' in path else '?'}{query}") as response:
            body = await response.read()
            is_json = response.content_type == "application/json"
            return response.status, response.headers, json.loads(body) if is_json else body

    async with user.cluster.session(at, token) as session:
        yield get


async def walk(get, path, limit=1):
    found, after = [], ""
    while after is not None:
        status, headers, body = await get(path, limit=limit, after=after)
        assert status == 200, (path, body)
        found.append(body)
        after = headers.get(NEXT)
    return found


@as_user()
async def test_keys_that_may_not_be_seen_neither_shorten_a_part_nor_answer_a_filter(user):
    for key in ("a", "b/open", "b/shut?flags=7", "c", "d", "e", "f", "g"):
        await user.put(f"/kv/{key}", b"")
    shut = " ".join(f'key "{key}" {{ policy = "deny" }}' for key in ("b/shut", "c", "d", "g"))
    guest = await user.guest(f'key_prefix "" {{ policy = "read" }} {shut}')
    async with asking(user, token=guest) as get:
        assert await walk(get, "/v1/kv/?keys", 2) == [["a", "b/open"], ["e", "f"]]
        assert await walk(get, "/v1/kv/?keys&separator=/", 3) == [["a", "b/", "e"], ["f"]]
        parts = await walk(get, "/v1/kv/?recurse&filter=Key!=a", 2)
        assert [[row["Key"] for row in part] for part in parts] == [["b/open", "e"], ["f"]]
        assert (await get("/v1/kv/?keys&separator=/", filter="Flags == 7"))[2] == []
    async with asking(user) as get:
        assert (await get("/v1/kv/?keys&separator=/", filter="Flags == 7"))[2] == ["b/"]


async def fill(user):
    """At least two of everything, some in mixed case."""
    for name in ("a", "B"):
        proxy = {"Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "web"}}
        for service in (
            {"Name": "web", "Check": {"TTL": "1h", "Status": "passing"}},
            {"Name": "web-proxy", **proxy},
            {"Name": "way", "Kind": "ingress-gateway"},
            {"Name": "far", "Kind": "mesh-gateway"},
        ):
            own = {"ID": f"{name}-{service['Name']}", "Port": 1}
            await user.put("/agent/service/register", {**service, **own})
        await user.put(f"/kv/{name}", b"")
        await user.put(f"/event/fire/{name}", b"")
        await user.entry("service-defaults", name)
        await user.entry("service-resolver", f"routed-{name}")
        await user.ask("POST", "/connect/intentions", {
            "SourceName": name, "DestinationName": "web", "Action": "allow",
        })  # fmt: skip
        await user.put("/lictor/flows", [{
            "Source": name, "Destination": "web", "Protocol": "tcp", "Count": 1,
            "FirstSeen": 2**40, "LastSeen": 2**40,
        }])  # fmt: skip
        await user.put("/acl/role", {"Name": name, "ServiceIdentities": [{"ServiceName": "web"}]})
        await user.put("/acl/auth-method", method(f"m-{name.lower()}"))
        await user.put("/acl/binding-rule", {
            "AuthMethod": f"m-{name.lower()}", "BindType": "service", "BindName": "web",
        })  # fmt: skip
    listeners = [
        {"Port": 10, "Services": [{"Name": "web"}]},
        {"Port": 9, "Services": [{"Name": "a"}]},
    ]
    await user.entry("ingress-gateway", "way", Listeners=listeners)
    offered = [{"Name": name, "Consumers": [{"Peer": "p"}]} for name in ("web", "a")]
    await user.entry("exported-services", "default", Services=offered)
    await asyncio.sleep(40.0)  # until coordinates and flows are written
    now = user.cluster.world.host("s0").runtime.clock.wall()
    await user.put("/lictor/hosts/adopt", adoption_body(now, "a", "b"))
    for name in ("way", "consul"):
        await user.put("/lictor/maintenance", {"ServiceName": name, "Force": True})
    for name in ("q1", "q2"):
        await user.ask("POST", "/lictor/invitations", {})
        await user.put("/session/create", {})
        await user.ask("POST", "/query", {"Name": name, "Service": {"Service": "web"}})


def filled(path):
    return re.sub(r"{(\w+)}", lambda found: NAMES.get(found[1], ROOT), path)


def items(listing, body):
    inner = body[listing.within] if listing.within else body
    return list(inner.items()) if listing.is_map else inner


def a_text(fields):
    """A selector of ``fields`` that every row has one text for."""
    for name, (_, field) in fields.named.items():
        if isinstance(field, Scalar) and field.kind == "string":
            return name
        if isinstance(field, Members):
            return f"{name}.{a_text(field)}"
    raise AssertionError(fields)


async def pages(get, path, listing):
    whole = items(listing, (await get(filled(path)))[2])
    assert len(whole) >= (1 if path in ALONE else 2), path
    parts = [items(listing, body) for body in await walk(get, filled(path))]
    assert parts == [[item] for item in whole], path
    assert (await get(filled(path), limit="x"))[0] == 400, path


async def filters(get, path, listing):
    whole, text = (await get(filled(path)))[2], a_text(listing.fields)
    assert (await get(filled(path), filter=f"{text} != nothing"))[2] == whole, path
    status, _, none = await get(filled(path), filter=f"{text} == nothing")
    assert none != whole, path
    assert status == 404 or listing.order is None or not items(listing, none), path
    for selector in {each.partition(".")[0] for each in selectors_of(listing.fields)}:
        reply_text = (await get(filled(path), filter=f"{selector} is empty"))[2]
        assert "unknown selector" not in str(reply_text), (path, selector)
    assert b"unknown selector" in (await get(filled(path), filter="Bogus == 1"))[2], path


async def is_no_list(get, path):
    status, _, body = await get(filled(path))
    assert path in OF_ONE or not isinstance(body, list), f"{path} needs listing="
    assert (await get(filled(path), filter="Bogus == 1", after="!"))[0] == status, path


@as_user(encrypt=KEY)
async def test_every_list_has_parts_and_a_filter_and_the_table_knows_every_list(user):
    await fill(user)
    async with asking(user) as get:
        for path in sorted(READS.keys() - NOT_SIMULATED - UNPAGED - CHANGES):
            listing = READS[path].listing
            if listing is None:
                await is_no_list(get, path)
                continue
            await filters(get, path, listing)
            if listing.order is not None:
                await pages(get, path, listing)


@as_user(encrypt=KEY)
async def test_exactly_the_blocking_routes_are_documented_as_blocking(user):
    await fill(user)
    clock, waited = asyncio.get_running_loop(), {}
    async with asking(user) as get:
        for path in sorted(READS.keys() - NOT_SIMULATED):
            more = {"by": "destination", "name": "web"} if path.endswith("/match") else {}
            for _ in range(2):  # a background write, such as of coordinates, may end one wait
                status, headers, _ = await get(filled(path), index=0, **more)
                if status == 200 and not waited.get(path):
                    begun, index = clock.time(), headers.get("X-Consul-Index", 1)
                    # longer than the round of gossip that lists the keyring
                    await get(filled(path), index=index, wait="500ms", **more)
                    waited[path] = clock.time() - begun >= 0.5
    assert len(waited) > 60
    assert [path for path in waited if waited[path] != READS[path].reads.takes_index] == []


@as_user()
async def test_the_health_of_proxies_is_filtered_by_what_they_are_set_up_with(user):
    for port in (1, 2):
        proxy = {
            "DestinationServiceName": "web",
            "Config": {"any": [1, {"thing": None}]},
            "Upstreams": [{"DestinationName": "db", "LocalBindPort": port + 10}],
            "Expose": {"Paths": [{"Path": "/a", "LocalPathPort": 5, "ListenerPort": 6}]},
        }
        service = {"ID": f"p{port}", "Name": "p", "Kind": "connect-proxy", "Port": port}
        check = {"TTL": "1h"}
        await user.put("/agent/service/register", {**service, "Proxy": proxy, "Check": check})
    async with asking(user) as get:
        expression = "Service.Proxy.Upstreams.LocalBindPort == 12"
        status, _, found = await get("/v1/agent/health/service/name/p", filter=expression)
    assert (status, [row["Service"]["ID"] for row in found]) == (503, ["p2"])
