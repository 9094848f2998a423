"""The remarks of the dry run of config entries, and what it reads to make them."""

import asyncio
import json

import pytest
from support.canary import RESOLVER, SUBSETS
from support.rollout_team import secured, split, teams
from support.simulated_acl import ROOT
from support.simulated_cluster import simulated

from lictor.connect.intentions.gaps import ALL, SYNC, Gap
from lictor.connect.traffic.telemetry import REPORT_INTERVAL
from lictor.registry.review.facts import FactReader

DRY_RUN = "/v1/lictor/apply/dry-run"
MESH = {"connect.enabled": True}
GET_ROOT = {"Action": "allow", "HTTP": {"PathExact": "/", "Methods": ["GET"]}}
LOGS = {"AccessLogs": {"Enabled": True, "Type": "stderr"}}
TRACING = {"Tracing": {"Endpoint": "http://a:4318"}}
SOURCE_HASH = {"LoadBalancer": {"Policy": "maglev", "HashPolicies": [{"SourceIP": True}]}}


def entry(kind, name, **fields):
    return {"Kind": kind, "Name": name, **fields}


def defaults(name="api", **fields):
    return entry("service-defaults", name, **fields)


def shared(**fields):
    return entry("proxy-defaults", "global", **fields)


def resolver(name="api", **fields):
    return entry("service-resolver", name, **fields)


def intentions(name="api", **sources):
    rules = [
        {"Name": source, "Action" if isinstance(rule, str) else "Permissions": rule}
        for source, rule in sources.items()
    ]
    return entry("service-intentions", name, Sources=rules)


def route(service, name="shop", **rule):
    rules = [{"Services": [{"Name": service}], **rule}]
    return entry("http-route", name, Parents=[{"Name": "edge"}], Rules=rules)


def terminating(service):
    return entry("terminating-gateway", "exit", Services=[{"Name": service}])


HTTP = defaults(Protocol="http")
EDGE = entry("api-gateway", "edge", Listeners=[{"Name": "a", "Port": 80, "Protocol": "http"}])
SPLITTER = entry("service-splitter", "api", Splits=[split("v1", 50), split("v2", 50)])
PERMISSION = intentions(web=[GET_ROOT], cron="allow")
SLOW = route("api", Filters={"TimeoutFilter": {"RequestTimeout": "60s"}})


async def put(cluster, *entries):
    for each in entries:
        await cluster.call("s0", "PUT", "/v1/config", each, token=ROOT)


async def register(cluster, name, check=None, **fields):
    body = {"Node": "host-7", "Address": "::1", "Service": {"Service": name, "Port": 1, **fields}}
    await cluster.call("s0", "PUT", "/v1/catalog/register", body | {"Check": check}, token=ROOT)


async def dry_run(cluster, *writes, at="s0", query="", token=ROOT):
    """A write is an entry, or the ``kind/name`` of one to delete."""
    body = {
        "Entries": [each for each in writes if isinstance(each, dict)],
        "Delete": [each for each in writes if isinstance(each, str)],
    }
    return await cluster.call(at, "POST", DRY_RUN + query, body, token=token)


def texts(response, level):
    return [remark["Text"] for remark in response["Remarks"] if remark["Level"] == level]


WARNINGS = [
    ([], HTTP, ""),
    ([], defaults(EnvoyExtensions=[{"Name": "a", "Required": True}]), "required extension"),
    ([], shared(Config={"envoy_tracing_json": "{}"}), "envoy_tracing_json has no effect"),
    ([], defaults(Protocol="htpp"), '"htpp" has no effect'),
    ([], resolver(Redirect={"Service": "db", "Namespace": "x"}), '"x" has no'),
    ([], defaults(Protocol="grpc", Destination={"Addresses": ["a.test"], "Port": 80}), "a.test"),
    ([defaults(Protocol="grpc")], entry("service-router", "api"), "grpc has no effect"),
    ([shared(Config={"protocol": "http"})], defaults(), ""),
    ([HTTP, EDGE], route("api"), ""),
    ([EDGE], route("api"), "http-route/shop"),
    ([HTTP], route("api"), "http-route/shop"),
    ([HTTP, EDGE, route("api"), route("db", "other")], defaults(), "http-route/shop"),
    ([EDGE, route("api")], HTTP, ""),
    ([HTTP, route("api")], EDGE, ""),
    ([terminating("api")], resolver(**SOURCE_HASH), "SourceIP"),
    ([terminating("db")], resolver(**SOURCE_HASH), ""),
    ([resolver(**SOURCE_HASH)], terminating("*"), "SourceIP"),
    ([HTTP, EDGE], SLOW, "LocalRequestTimeoutMs"),
    ([HTTP | {"LocalRequestTimeoutMs": 60_000}, EDGE], SLOW, ""),
    ([], shared(**LOGS), "AccessLogs"),
    ([shared(**LOGS)], shared(**LOGS), ""),
    ([shared(**TRACING)], shared(), "Tracing"),
    ([], resolver(Redirect={"Service": "db"}), "--drain-time-s"),
    ([], resolver(Failover={"*": {"Service": "db"}}), ""),
    ([shared(Config={"protocol": "http"})], resolver(Redirect={"Service": "db"}), ""),
    ([HTTP, PERMISSION], defaults(Protocol="tcp"), "from web;"),
    ([shared(Config={"protocol": "http"}), PERMISSION], shared(), "from web;"),
]


@pytest.mark.parametrize(("stored", "written", "expected"), WARNINGS)
@simulated(1, **MESH)
async def test_the_dry_run_has_the_warnings_of_the_write(cluster, stored, written, expected):
    await put(cluster, *stored)
    found = texts(await dry_run(cluster, written), "warning")
    assert any(expected in text for text in found) if expected else not found
    response = await cluster.response("s0", "PUT", "/v1/config", written)
    assert found == json.loads(response.headers.get("x-lictor-warnings", "[]"))


@pytest.mark.parametrize(
    ("stored", "writes", "expected"),
    [
        ([], [PERMISSION], "from web;"),
        ([HTTP], [PERMISSION], ""),
        ([], [PERMISSION, HTTP], ""),
        ([], [PERMISSION, defaults()], "from web;"),
        ([HTTP, PERMISSION], ["service-defaults/api"], "from web;"),
        ([HTTP, PERMISSION], ["service-defaults/api", "service-intentions/api"], ""),
        ([shared(Config={"protocol": "http"}), PERMISSION], ["proxy-defaults/global"], "from web;"),
        ([shared(**LOGS)], ["proxy-defaults/global"], "AccessLogs"),
        ([], [HTTP, EDGE, route("api")], ""),
    ],
)
@simulated(1, **MESH)
async def test_warnings_describe_the_state_after_all_writes(cluster, stored, writes, expected):
    await put(cluster, *stored)
    found = texts(await dry_run(cluster, *writes), "warning")
    assert [expected in text for text in found] == [True] * bool(expected)


@simulated(1, **MESH)
async def test_a_config_with_which_envoy_cannot_start(cluster):
    for config, warns in (
        ({"envoy_fail_closed_after": "1d"}, True),
        ({"envoy_prometheus_bind_addr": "9102"}, True),
        ({"envoy_stats_tags": 5}, True),
        ({"envoy_tracing_json": {"http": {}}}, True),
        ({"envoy_fail_closed_after": "24h", "envoy_prometheus_bind_addr": "0.0.0.0:9102"}, False),
        ({"envoy_statsd_url": "$SINK", "envoy_dogstatsd_url": "udp://${HOST_IP}:8125"}, False),
    ):
        found = texts(await dry_run(cluster, shared(Config=config)), "warning")
        assert any("cannot start" in text for text in found) == warns, config


@simulated(1, **MESH)
async def test_what_the_write_refuses_is_a_refusal_with_the_same_reason(cluster):
    await put(cluster, HTTP, RESOLVER, SPLITTER)
    for write in (
        {"Name": "api"},
        entry("absent", "api"),
        defaults(Protocl="http"),
        defaults(Protocol="tcp"),
        intentions(**{"web ": "deny"}),
        intentions(web=[{"Action": "deny", "HTTP": {}}]),
        "absent/api",
        "proxy-defaults/other",
        "service-resolver/api",
    ):
        [remark] = (await dry_run(cluster, write))["Remarks"]
        real = (
            ("DELETE", f"/v1/config/{write}")
            if isinstance(write, str)
            else ("PUT", "/v1/config", write)
        )
        status, reason = await cluster.request("s0", *real)
        assert (remark["Level"], status != 200) == ("refusal", True)
        assert remark["Text"] in reason.decode()


@pytest.mark.parametrize(
    "user",
    [
        SPLITTER,
        entry("service-splitter", "web", Splits=[split("v2", 100, Service="api")]),
        entry("service-router", "api", Routes=[{"Destination": {"ServiceSubset": "v2"}}]),
        resolver("web", Redirect={"Service": "api", "ServiceSubset": "v2"}),
        resolver("web", Failover={"*": {"Service": "api", "ServiceSubset": "v2"}}),
    ],
)
@simulated(1, **MESH)
async def test_removing_a_subset_names_the_entry_that_uses_it(cluster, user):
    await put(cluster, shared(Config={"protocol": "http"}))
    name = f"{user['Kind']}/{user['Name']}"
    [too_early] = texts(await dry_run(cluster, user), "refusal")
    assert (name in too_early, "Subsets = " in too_early) == (True, True)
    await put(cluster, RESOLVER, user)
    for write in ("service-resolver/api", RESOLVER | {"Subsets": {"v1": SUBSETS["v1"]}}):
        [refusal] = texts(await dry_run(cluster, write), "refusal")
        assert (name in refusal, "Subsets = " in refusal) == (True, False)


@secured()
async def test_a_filter_that_fails_served_calls_is_an_objection(cluster, monkeypatch, capfd):
    async with teams(monkeypatch, capfd)(cluster) as team:
        await put(cluster, SPLITTER)
        await asyncio.sleep(REPORT_INTERVAL + 1)
        edited = RESOLVER | {"Subsets": SUBSETS | {"v2": SUBSETS["v3"]}}
        reader = await cluster.create_token('service "api" { policy = "read" }', "p0")
        for token in (team.token, reader):
            found = await dry_run(cluster, edited, at="c", token=token)
            [objection] = texts(found, "objection")
            assert ("50%" in objection, found["Traffic"]) == (True, None)
        blind = await cluster.create_token('service "api" { policy = "write" }')
        [remark] = (await dry_run(cluster, edited, token=blind))["Remarks"]
        assert (remark["Level"], "not fully checked" in remark["Text"]) == ("warning", True)


@secured()
async def test_a_token_that_may_write_gets_no_refusal_and_learns_nothing_hidden(cluster):
    await put(cluster, HTTP, intentions("secret", hidden=[GET_ROOT]))
    for rules, write in (
        ('mesh = "write"', terminating("api")),
        ('mesh = "write"', EDGE),
        ('mesh = "write"', route("api")),
        ('operator = "write"', shared()),
        ('service "api" { policy = "write" }', defaults()),
        ('service "api" { policy = "deny"  intentions = "write" }', intentions(web="deny")),
        ('service "api" { policy = "read"  intentions = "write" }', intentions(web="deny")),
        ('service "api" { policy = "read" }', defaults()),
        ('service "db" { policy = "write" }', defaults()),
    ):
        token = await cluster.create_token(rules)
        status, body = await cluster.request(
            "s0", "POST", DRY_RUN, {"Entries": [write]}, token=token
        )
        is_accepted = status == 200 and not texts(json.loads(body), "refusal")
        written = await cluster.status("s0", "PUT", "/v1/config", write, token=token)
        assert is_accepted == (written == 200), (rules, body)
        assert b"secret" not in body
        assert b"hidden" not in body


async def see(cluster, *sources):
    flow = {"Protocol": "tcp", "Allowed": True, "Count": 1, "FirstSeen": 2**40, "LastSeen": 2**40}
    flows = [flow | {"Source": source, "Destination": "api"} for source in sources]
    await cluster.call("s0", "PUT", "/v1/lictor/flows", flows)
    await asyncio.sleep(11)


@simulated(1, **MESH)
async def test_calls_that_break_are_warnings_and_those_that_open_are_notes(cluster):
    await register(cluster, "api")
    await put(cluster, intentions(cron="deny"))
    await see(cluster, "web", "cron")
    draft = intentions(web="deny", wbe="deny")
    found = await dry_run(cluster, draft)
    [broken], [opened, unknown] = texts(found, "warning"), texts(found, "note")
    assert ("web => api" in broken, "cron => api" in opened, "wbe" in unknown) == (True,) * 3
    plan = await cluster.call("s0", "POST", "/v1/lictor/intentions/plan?since=1h", [draft])
    assert found["Traffic"] == plan


@simulated(1, **MESH)
async def test_the_remarks_on_pairs_are_bounded(cluster):
    await see(cluster, *(f"caller-{number}" for number in range(50)))
    found = await dry_run(cluster, intentions(**{"*": "deny"}))
    *pairs, rest = texts(found, "warning")
    assert (len(pairs), "30 more" in rest, len(found["Traffic"]["Changes"])) == (20, True, 50)


@pytest.mark.parametrize(
    ("draft", "service", "plane", "warns"),
    [
        (intentions(web="deny"), "api", "envoy", True),
        (intentions(web="allow"), "api", "envoy", False),
        (intentions(web="allow", old="deny"), "api", "envoy", False),
        (intentions(web="deny"), "api", "builtin", False),
        (intentions(web="deny"), "other", "envoy", False),
        (intentions(web="deny"), "exit", "envoy", True),
        (intentions("*", web="deny"), "other", "envoy", True),
    ],
)
@simulated(1, **MESH)
async def test_a_new_deny_warns_if_its_service_has_an_envoy(cluster, draft, service, plane, warns):
    await register(cluster, "exit", Kind="terminating-gateway")
    await put(cluster, terminating("api"), intentions(old="deny"))
    report = {"ProxyID": "p", "Service": service, "DataPlane": plane}
    await cluster.call("s0", "PUT", "/v1/lictor/proxies", report)
    found = texts(await dry_run(cluster, draft), "warning")
    assert any("--drain-time-s" in text for text in found) == warns


@simulated(1, **MESH)
async def test_a_deny_that_a_docker_mesh_does_not_enforce_gets_a_warning(cluster):
    for status, notes, warns in (
        ("warning", f"api-1: {Gap('', 'api', 'no image').reason}", True),
        ("warning", f"{SYNC}: {Gap('', ALL, 'no engine').reason}", True),
        ("critical", "", True),
        ("warning", f"db-1: {Gap('', 'db', 'no image').reason}", False),
        ("warning", "api-1: a label is unknown", False),
    ):
        name = "lictor-docker-mesh"
        check = {"Name": "mesh", "ServiceID": name, "Status": status, "Notes": notes}
        await register(cluster, name, check)
        found = texts(await dry_run(cluster, intentions(web="deny")), "warning")
        assert any("host-7" in text for text in found) == warns


@simulated(1, **MESH)
async def test_a_slow_check_becomes_a_warning_and_does_not_hold_up_a_deny(cluster, monkeypatch):
    monkeypatch.setattr(FactReader, "_read", lambda *_: asyncio.sleep(3600))
    began = asyncio.get_running_loop().time()
    found = await dry_run(cluster, intentions(web="deny"))
    assert asyncio.get_running_loop().time() - began < 4
    assert {remark["Level"] for remark in found["Remarks"]} == {"warning"}
    assert all("not checked" in text for text in texts(found, "warning"))


@simulated(1, **MESH)
async def test_a_write_of_defaults_reads_only_what_concerns_its_service(cluster, monkeypatch):
    await put(cluster, HTTP, defaults("db"), resolver("db"))
    requests, read = [], FactReader._read

    def recorded(reader, need):
        requests.append(need.request)
        return read(reader, need)

    monkeypatch.setattr(FactReader, "_read", recorded)
    await dry_run(cluster, HTTP | {"Meta": {"a": "b"}})
    assert {getattr(it, "name", None) or it.kind for it in requests} == {
        "api",
        "global",
        "http-route",
    }


@simulated(1, primary_datacenter="dc1", **MESH)
async def test_entries_are_tried_in_the_primary_and_traffic_where_it_was_asked(cluster):
    await cluster.add_datacenter()
    await asyncio.sleep(10)
    await see(cluster, "web")
    for number, (at, query) in enumerate((("far", ""), ("s0", "?dc=dc2"), ("far", "?dc=dc1"))):
        name = f"new-{number}"
        await put(cluster, defaults(name, Protocol="http"))  # and not yet replicated
        writes = (entry("service-router", name), intentions(web="deny"))
        found = await dry_run(cluster, *writes, at=at, query=query)
        assert not found["Problems"]
        assert len(found["Traffic"]["Changes"]) == (query == "?dc=dc1")
    cluster.crash("s0")
    assert await cluster.status("far", "POST", DRY_RUN, {"Entries": [HTTP]}) != 200
    assert await cluster.status("far", "POST", DRY_RUN, {"Keys": [{"Key": "a"}]}) == 200
    assert await cluster.status("far", "POST", f"{DRY_RUN}?dc=absent", {}) != 200


@simulated(1, **MESH)
async def test_permissions_allow_only_what_they_name(cluster):
    async def allowed(method, path):
        query = f"source=web&destination=api&method={method}&path={path}"
        return (await cluster.get("s0", f"/v1/lictor/intentions/explain?{query}"))["Allowed"]

    deny_rest = {"Action": "deny", "HTTP": {"PathPrefix": "/"}}
    for others in ({}, {"*": "deny"}):
        for permissions in ([GET_ROOT], [GET_ROOT, deny_rest]):
            await put(cluster, HTTP, intentions(web=permissions, **others))
            verdicts = [await allowed(*it) for it in (("GET", "/"), ("POST", "/"), ("GET", "/a"))]
            assert verdicts == [True, False, False]
