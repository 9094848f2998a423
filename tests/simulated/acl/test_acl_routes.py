"""The whole route table under default deny, and the rules that decide for the mesh."""

from __future__ import annotations

import asyncio
import json
import re
import sys

import pytest
from support.cases.acl_login_cases import method
from support.host_records import adoption_body
from support.simulated_acl import ROOT, form_with_acls, with_acls
from support.simulated_cluster import simulated

from lictor.registry.acl.authorizer import Grant, compile_rights
from lictor.registry.http.api.table import GROUPS
from lictor.registry.model.commands.ca import SetTrustDomains
from lictor.registry.model.commands.federation import InitializeIdentity, SetPrimary
from lictor.registry.model.commands.hosts import RemoveHost, SetHostStatuses
from lictor.registry.model.hosts import HostStatus
from lictor.registry.model.promotion import Promotion
from lictor.registry.model.questions.acl import IsBootstrapOpen, ResolveToken
from lictor.registry.model.questions.mesh import ReadCARoots
from lictor.registry.model.records import CADomains
from lictor.registry.queries.acl_filter import public
from lictor.registry.queries.declarations import QUERIES

ROUTES = [row for group in GROUPS for row in group.rows]
GOSSIP_KEY = "3lg9DxVfKNzI8O+IQ5Ek+Q=="
UNKNOWN = "cccccccc-0000-0000-0000-000000000001"
NAME = "private"
"""What every object is called."""
STREAM = "/v1/lictor/stream"
"""It never ends; ``test_change_stream.py`` checks what it shows."""
UNENFORCED = "Enforce acl= in the query or command, or by request.require() with local_acl=True."
FLAGS = {"enable_debug": True, "encrypt": GOSSIP_KEY, "connect.enabled": True}

PUBLIC = {
    "GET /v1/lictor/ready",
    "GET /v1/lictor/version",
    "GET /v1/lictor/xds/ports",
    "GET /v1/lictor/openapi.json",
    "GET /v1/agent/version",
    "GET /v1/status/leader",
    "GET /v1/status/peers",
    "GET /v1/catalog/datacenters",
    "GET /v1/coordinate/datacenters",
    "GET /v1/connect/ca/roots",
    "GET /v1/agent/connect/ca/roots",
    "GET /v1/acl/replication",
    "GET /v1/lictor/history",
    "GET /v1/lictor/doctor",  # it reads with the caller's token (test_doctor.py)
    # about the caller's own token, or one whose secret the caller has
    "GET /v1/acl/token/self",
    "GET /v1/lictor/acl/explain",
    "POST /v1/internal/acl/authorize",
    # these take a proof of their own
    "PUT /v1/acl/bootstrap",
    "POST /v1/acl/login",
    "POST /v1/acl/logout",
}
"""Routes that need no permission."""

INTENTION = {"SourceName": NAME, "DestinationName": NAME, "Action": "allow"}
QUERY = {"Name": NAME, "Service": {"Service": NAME}}
BINDING_RULE = {"AuthMethod": NAME, "BindType": "service", "BindName": NAME}
SPIFFE = f"spiffe://{UNKNOWN}.consul/ns/default/dc/dc1/svc/web"
BODIES = {
    "/v1/lictor/rotation": {"Secret": "agent-ca"},
    "/v1/catalog/register": {
        "Node": "c", "Address": "10.0.0.9", "SkipNodeUpdate": True,
        "Check": {"Name": "new", "ServiceID": "@"},
    },
    "/v1/catalog/deregister": {"Node": "c", "ServiceID": "@"},
    "/v1/coordinate/update": {"Node": "@", "Coord": {"Vec": [0.0] * 8}},
    "/v1/operator/keyring": {"Key": GOSSIP_KEY},
    "/v1/agent/service/register": {"Name": "@"},
    "/v1/lictor/agent/service/{service}": {"AddTags": ["t"]},
    "/v1/lictor/catalog/service/{service}": {"AddTags": ["t"]},
    "/v1/agent/check/register": {"Name": "new", "TTL": "1h", "ServiceID": "@"},
    "/v1/agent/check/update/{check}": {"Status": "passing"},
    "/v1/agent/connect/authorize": {"Target": "@", "ClientCertURI": SPIFFE},
    "/v1/connect/intentions": INTENTION,
    "/v1/connect/intentions/{id}": INTENTION,
    "/v1/connect/intentions/exact": {"Action": "deny"},
    "/v1/connect/ca/configuration": {"Provider": "consul", "Config": {}},
    "/v1/lictor/intentions/plan": {
        "Kind": "service-intentions", "Name": "@", "Sources": [{"Name": "web", "Action": "allow"}],
    },
    "/v1/lictor/maintenance": {"ServiceName": "@"},
    "/v1/lictor/flows": [],
    "/v1/lictor/listeners": {"ProxyID": "@", "Service": "@"},
    "/v1/lictor/proxies": {"ProxyID": "@", "Service": "@", "DataPlane": "builtin"},
    "/v1/lictor/proxies/taps": {"ProxyID": "@", "Service": "@"},
    "/v1/config": {"Kind": "service-defaults", "Name": "@"},
    "/v1/txn": [{"KV": {"Verb": "get", "Key": "@"}}],
    "/v1/query": QUERY,
    "/v1/query/{query}": QUERY,
}  # fmt: skip
"""``@`` stands for the name of an object."""
PARAMETERS = (
    "enable=true&source=@&destination=@&by=destination&name=@&address=10.0.0.9:8300&seconds=1"
    "&to=9&cas=9&host=@&service-name=@&resource=key&access=read"
)


async def create_objects(cluster):
    """One object of each kind; returns what names it, by the start of its routes."""
    check = {"CheckID": NAME, "TTL": "1h"}
    await cluster.call(
        "c", "PUT", "/v1/agent/service/register", {"Name": NAME, "Check": check}, token=ROOT
    )
    await cluster.manage("PUT", "/v1/agent/service/register", {"Name": NAME, "Check": check})
    await cluster.call("c", "PUT", f"/v1/kv/{NAME}", NAME.encode(), token=ROOT)
    await cluster.call("c", "PUT", f"/v1/event/fire/{NAME}", token=ROOT)
    await cluster.call(
        "c", "PUT", "/v1/config", {"Kind": "service-defaults", "Name": NAME}, token=ROOT
    )

    await cluster.manage("PUT", "/v1/acl/auth-method", method(NAME))
    proxy = {"DestinationServiceName": NAME, "Mode": "transparent"}  # it gets a virtual address
    sidecar = {"Name": "proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
    await cluster.manage("PUT", "/v1/agent/service/register", sidecar)
    await cluster.manage("PUT", "/v1/coordinate/update", {"Node": "c", "Coord": {"Vec": [0.0] * 8}})
    flow = {"Source": NAME, "Destination": NAME, "Protocol": "tcp", "Count": 1}
    await cluster.manage(
        "PUT", "/v1/lictor/flows", [flow | {"FirstSeen": 2**40, "LastSeen": 2**40}]
    )
    await asyncio.sleep(40.0)  # until coordinates and flows are written

    maintenance = {"ServiceName": "consul", "Reason": NAME, "Force": True}
    await cluster.manage("PUT", "/v1/lictor/maintenance", maintenance)
    adoption = adoption_body(cluster.world.host("s0").runtime.clock.wall(), NAME, "former")
    await cluster.manage("PUT", "/v1/lictor/hosts/adopt", adoption)
    await cluster.apply(SetHostStatuses("dc1", (HostStatus(name=NAME),)))
    await cluster.apply(RemoveHost("dc1", "former"))

    async def id_of(path, body, method="PUT"):
        return (await cluster.call("c", method, path, body, token=ROOT))["ID"]

    return {
        "/v1/session/": await id_of("/v1/session/create", {"Name": NAME, "Node": "c"}),
        "/v1/connect/intentions/": await id_of("/v1/connect/intentions", INTENTION, "POST"),
        "/v1/lictor/invitations/": await id_of("/v1/lictor/invitations", {}, "POST"),
        "/v1/query/": await id_of("/v1/query", QUERY, "POST"),
        "/v1/acl/policy/{": await id_of("/v1/acl/policy", {"Name": NAME}),
        "/v1/acl/role/{": await id_of("/v1/acl/role", {"Name": NAME}),
        "/v1/acl/binding-rule/": await id_of("/v1/acl/binding-rule", BINDING_RULE),
        "/v1/acl/token/": (await cluster.manage("PUT", "/v1/acl/token", {}))["AccessorID"],
    }


async def request(cluster, token, route, ids, *, exists, at, query=""):
    """Call ``route`` for an object that exists, or for one that does not."""
    name = part = NAME if exists else "missing"
    id_ = next((id_ for start, id_ in ids.items() if route.path.startswith(start)), None)
    if "{node}" in route.path:
        part = "c" if exists else name
    elif id_ is not None and "{name}" not in route.path:
        part = id_ if exists else UNKNOWN
    special = {"entry": f"service-defaults/{name}", "profile": "cmdline", "state": "any"}
    path = re.sub(r"\{(\w+)\}", lambda found: special.get(found[1], part), route.path)
    body = b"" if route.method == "GET" else json.dumps(BODIES.get(route.path, {})).encode()
    if route.path == "/v1/lictor/catalog/service/{service}":
        query += "&node=c"
    path = f"{path}?{PARAMETERS.replace('@', name)}{query}"
    return await cluster.request(
        at, route.method, path, body.replace(b"@", name.encode()), token=token
    )


def is_empty(value):
    """Whether a JSON value holds nothing but names of fields, zeros and nulls."""
    if isinstance(value, dict):
        value = list(value.values())
    return all(map(is_empty, value)) if isinstance(value, list) else not value


def shows_nothing(status, body):
    if status == 404:
        return NAME.encode() not in body
    body = body.replace(b'"Version":"0000000000000000"', b'"Version":""')  # that of an empty list
    return status == 200 and is_empty(json.loads(body.replace(b'"Window":60.0', b'"Window":0')))


def is_denied(status, body):
    return status == 403 or (status == 409 and b"Permission denied" in body)


def test_only_the_expected_queries_are_public():
    found = {kind for kind, declared in QUERIES.items() if declared.acl is public}
    # ``ReadOwnToken`` needs only the secret too, but its rule also decides where it is read
    assert found == {ReadCARoots, ResolveToken, IsBootstrapOpen}


def test_every_route_names_its_permission_or_is_public():
    assert {f"{row.method} {row.path}" for row in ROUTES if not row.acl} == PUBLIC


@pytest.mark.parametrize("at", ["s0", "c"])
@with_acls(1, **FLAGS, **{"history.audit_max_bytes": 0})
async def test_without_a_token_no_route_shows_or_changes_anything_or_says_what_exists(cluster, at):
    ids = await create_objects(cluster)
    raft = cluster.agents["s0"].server.raft
    state = cluster.agents["s0"].server.machine.state
    await cluster.apply(InitializeIdentity(NAME))
    former = {"former_names": (NAME,), "former_identities": (), "streams": ()}
    promotion = Promotion(primary="dc1", epoch=1, identity=NAME, recorded_in="dc1", **former)
    await cluster.apply(SetPrimary(promotion))
    await cluster.apply(SetTrustDomains(CADomains(first="former")))  # it is public, with the roots
    of_secondaries = (state.cursors, state.staged_parts, state.token_versions)  # never shown
    exempt = (*of_secondaries, state.migration, state.node_owners)  # these need a Consul
    exempt += (state.staged_sessions, state.host_baselines)  # no query reads them
    exempt += (state.cluster_format,)  # it has no name
    empty = [each.name for each in state.tables if not each.rows and each not in exempt]
    assert not empty, "create a record in create_objects(), or a read of it cannot show anything"
    for agent in cluster.agents.values():
        await agent.host.retire()  # anti-entropy writes to the log, too
    wrong = []
    for route in ROUTES:
        if not route.acl or route.path == STREAM:
            continue
        label, before = f"{route.method} {route.path}", raft.last_index
        status, body = await request(cluster, "", route, ids, exists=True, at=at)
        if raft.last_index != before:
            wrong.append(f"{label} wrote to the log")
        if route.path.endswith("/execute"):  # anybody may; the instances are filtered
            assert json.loads(body)["Nodes"] == []
            continue
        is_filtered = route.method == "GET" and shows_nothing(status, body)
        if not is_denied(status, body) and not is_filtered:
            wrong.append(f"{label} answered {status} {body[:100]}")
        if route.path.startswith("/v1/query/"):  # knowing the id of a query is a permission
            continue
        other, _ = await request(cluster, "", route, ids, exists=False, at=at)
        if other != status or raft.last_index != before:
            wrong.append(f"{label} answered {status} for what exists, and {other} otherwise")
    assert not wrong, "\n".join([*wrong, UNENFORCED])


@simulated()
async def test_a_token_that_reads_everything_finds_no_secret_and_writes_nothing(
    cluster, monkeypatch
):
    hcl = f'acl {{ tokens {{ initial_management = "{ROOT}" }} }}'
    argv = ["lictor", f"-encrypt={GOSSIP_KEY}", "--encrypt", GOSSIP_KEY, "-hcl", hcl, "-node=s0"]
    monkeypatch.setattr(sys, "argv", argv)
    prefixes = ("agent", "event", "key", "node", "query", "service", "session")
    rules = "".join(f'{kind}_prefix "" {{ policy = "read" }}\n' for kind in prefixes)
    endless = {"/v1/agent/monitor", "/v1/agent/metrics/stream", STREAM}
    service = {"name": "own", "token": ROOT, "check": {"ttl": "1h", "token": ROOT}}
    await form_with_acls(cluster, 1, **FLAGS, services=[service], **{"acl.tokens.agent": ROOT})
    ids = await create_objects(cluster)
    token = await cluster.create_token(f'{rules}operator = "read"\nacl = "read"')
    wrong = []
    for route in sorted(ROUTES, key=lambda row: row.method == "GET"):  # reads see what writes left
        if not route.acl or route.path in endless:
            continue
        status, body = await request(cluster, token, route, ids, exists=True, at="s0")
        is_write = route.acl.endswith(":write") and route.path != "/v1/txn"
        leaks = any(secret.encode() in body for secret in (ROOT, GOSSIP_KEY))
        if leaks or (is_write and not is_denied(status, body)):
            wrong.append(f"{route.method} {route.path} answered {status} {body[:100]}")
    assert not wrong, "\n".join(wrong)
    _, shown = await cluster.request("s0", "GET", "/debug/pprof/cmdline", token=token)
    assert shown == b"lictor\0-encrypt=hidden\0--encrypt\0hidden\0-hcl\0hidden\0-node=s0"


@pytest.mark.parametrize(
    ("rules", "policies", "allowed"),
    [
        ('mesh = "write"', (), True),
        ('operator = "write"', (), True),
        ('operator = "write" mesh = "deny"', (), False),
        ('operator = "write" mesh = "read"', (), False),
        ('peering = "write"', (), False),
        ('mesh = "read"', ("global-management",), True),
        ('mesh = "deny"', ("global-management",), False),
    ],
)
@with_acls(1)
async def test_the_mesh_rule_decides_for_mesh_entries_and_every_explanation_agrees(
    cluster, rules, policies, allowed
):
    token = await cluster.create_token(rules, *policies)
    expected = 200 if allowed else 403
    for kind, name in (("proxy-defaults", "global"), ("terminating-gateway", "out")):
        entry = {"Kind": kind, "Name": name}
        assert await cluster.status("c", "PUT", "/v1/config", entry, token=token) == expected
        assert (
            await cluster.status("c", "DELETE", f"/v1/config/{kind}/{name}", token=token)
            == expected
        )
    asked = [{"Resource": "mesh", "Access": "write"}]
    (answer,) = await cluster.call("c", "POST", "/v1/internal/acl/authorize", asked, token=token)
    path = "/v1/lictor/acl/explain?resource=mesh&access=write"
    explained = await cluster.call("c", "GET", path, token=token)
    assert answer["Allow"] is explained["Allowed"] is allowed


@pytest.mark.parametrize("resource", ["mesh", "peering"])
@pytest.mark.parametrize(
    ("texts", "default", "rule"),
    [
        (['operator = "read"'], "deny", "operator read"),
        (['operator = "deny"'], "allow", "operator deny"),
        (['operator = "write"', '@ = "read"'], "deny", "@ read"),
        (['@ = "write"', '@ = "deny"'], "allow", "@ deny"),
        (['operator = "write" @ = "stored before validation"'], "deny", "@ deny"),
        ([], "allow", "default allow"),
    ],
)
def test_mesh_and_peering_fall_back_to_operator_when_unset(resource, texts, default, rule):
    grants = tuple(Grant("p", text.replace("@", resource)) for text in texts)
    decision = compile_rights(grants, default).decide(resource, "", "read")
    assert decision.rule == rule.replace("@", resource)
    assert decision.allowed == ("deny" not in rule)


@with_acls(1)
async def test_a_policy_with_an_invalid_mesh_level_is_refused(cluster):
    body = {"Name": "p", "Rules": 'mesh = "list"'}
    status, text = await cluster.request("s0", "PUT", "/v1/acl/policy", body, token=ROOT)
    assert status == 500
    assert b'mesh is "list"' in text


async def start_waits(cluster, at, token):
    """Blocking queries and a stream that outlast an outage."""
    health, waits = f"/v1/health/service/{NAME}", {}
    local = (f"/v1/agent/connect/ca/leaf/{NAME}?", "/v1/event/list?", f"/v1/agent/service/{NAME}?")
    for path in (f"{health}?stale", f"{health}?cached", *local):
        for _ in range(3):  # into the response cache
            seen = await cluster.response(at, "GET", path, token=token)
            assert seen.status == 200
        index, hash_ = (seen.headers.get(f"x-consul-{it}") for it in ("index", "contenthash"))
        waits[path] = f"{path}&wait=5m&" + (f"hash={hash_}" if hash_ else f"index={index}")
    waits[f"{STREAM}?kv=a"] = f"{STREAM}?kv=a"
    return {
        path: asyncio.ensure_future(cluster.request(at, "GET", wait, token=token, timeout=400))
        for path, wait in waits.items()
    }


@pytest.mark.parametrize(
    ("at", "servers", "case"),
    [
        ("c", 1, "expired"),
        ("c", 1, "deleted"),
        ("c", 1, "expired with a leader"),
        ("c", 2, "expired"),
        ("s0", 2, "expired"),
    ],
)
@simulated()
async def test_a_token_ends_on_every_route_at_once(cluster, at, servers, case):
    settings = {"acl.tokens.agent": ROOT, "dns_config.use_cache": servers == 1}
    await form_with_acls(cluster, servers, **FLAGS, **settings)
    ids, clock = await create_objects(cluster), asyncio.get_running_loop().time
    await cluster.call(at, "PUT", f"/v1/agent/check/pass/{NAME}", token=ROOT)
    body = {"Policies": [{"Name": "global-management"}], "ExpirationTTL": "1m"}
    made, end = await cluster.manage("PUT", "/v1/acl/token", body), clock() + 60
    token = made["SecretID"]
    await cluster.call(at, "PUT", "/v1/agent/token/dns", {"Token": token}, token=ROOT)
    await asyncio.sleep(5)
    waits = await start_waits(cluster, at, token)

    async def resolves():
        return bool((await cluster.dns(at, f"{NAME}.service.consul")).rr)

    assert await resolves()
    await asyncio.sleep(1)
    if case == "deleted":
        await cluster.manage("DELETE", f"/v1/acl/token/{made['AccessorID']}")
        await asyncio.sleep(0.1)
        assert all(wait.done() for wait in waits.values())
        cluster.crash("s0")
        await asyncio.sleep(3)
    else:
        if "leader" not in case:
            cluster.crash(f"s{servers - 1}")
        await asyncio.sleep(end - 3 - clock())
        assert await cluster.status(at, "GET", "/v1/agent/services", token=token) == 200
        assert all([await resolves() for _ in range(4)])
        assert not [path for path, wait in waits.items() if wait.done()]
        await asyncio.sleep(end + 0.1 - clock())
    assert not [path for path, wait in waits.items() if not wait.done()]
    assert not await resolves()
    for path, wait in waits.items():
        assert b"ACL not found" in wait.result()[1], path
        assert await cluster.status(at, "GET", path, token=token) == 403
    wrong = []
    for route in filter(lambda it: it.needs_token, ROUTES):
        for query in ("", "&stale", "&cached") if route.method == "GET" else ("",):
            if route.path != STREAM and "metrics-proxy" not in route.path:  # none is configured
                status, body = await request(
                    cluster, token, route, ids, exists=True, at=at, query=query
                )
                if status != 403:
                    wrong.append(f"{route.method} {route.path} {query}: {status} {body[:100]}")
    assert not wrong, "\n".join(wrong)


@with_acls(1, **FLAGS)
async def test_no_route_gives_more_for_another_spelling_of_a_denied_name(cluster):
    ids = await create_objects(cluster)
    rules = [f'{kind}_prefix "" {{ policy = "write" }}' for kind in ("node", "session", "query")]
    rules += ['service_prefix "" { policy = "write" intentions = "write" }']
    rules += [f'{kind} "{NAME}" {{ policy = "deny" }}' for kind in ("service", "query")]
    rules += [f'{kind} "c" {{ policy = "deny" }}' for kind in ("node", "session")]
    token, wrong = await cluster.create_token("\n".join(rules)), []

    class Capitals:
        @staticmethod
        def request(at, verb, path, body, **options):
            path = path.replace(NAME, NAME.upper()).replace("/c?", "/C?")
            body = body.replace(NAME.encode(), NAME.upper().encode()).replace(b'"c"', b'"C"')
            return cluster.request(at, verb, path, body, **options)

    for route in filter(lambda it: it.acl and it.path != STREAM, ROUTES):
        usual = await request(cluster, token, route, ids, exists=True, at="s0")
        status, body = await request(Capitals, token, route, ids, exists=True, at="s0")
        if status == 200 and (usual[0] != 200 or len(body) > len(usual[1])):
            wrong.append(f"{route.method} {route.path}: {body[:100]}, not {usual}")
    assert not wrong, "\n".join(wrong)
