"""Credentials that the servers store are hidden from tokens that only read."""

from __future__ import annotations

import pytest
from support.simulated_acl import ROOT, with_acls

from lictor.registry.model.acl import AuthMethod
from lictor.registry.model.commands.acl import SetAuthMethod
from lictor.registry.model.questions.history import ReadChanges
from lictor.registry.model.questions.wrappers import WithToken

READS = 'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" } operator = "read"'
DEFINITION = {
    "HTTP": "https://user:SECRET@db.example/health?key=SECRET",
    "Header": {"Authorization": ["Bearer SECRET"], "Cookie": ["a=SECRET", "b=SECRET"]},
    "Body": "SECRET",
    "ScriptArgs": ["probe", "-p", "SECRET"],
    "Interval": "10s",
}
CHECK_LISTS = (
    "/v1/health/node/n0",
    "/v1/health/checks/db",
    "/v1/health/state/any",
    "/v1/health/service/db",
    "/v1/health/service/db?near=n0",
    "/v1/health/service/db?filter=Service.Port==1",
    "/v1/lictor/health/service/db",
    "/v1/internal/ui/nodes",
    "/v1/internal/ui/node/n0",
    "/v1/query/db/execute",
)


async def register_external(cluster, node, **service):
    instance = {"Service": "db", "Port": 1} | service
    check = {"CheckID": "probe", "ServiceID": instance["Service"], "Status": "passing"}
    entry = {"Node": node, "Address": "10.9.9.9", "Service": instance}
    await cluster.manage(
        "PUT", "/v1/catalog/register", entry | {"Check": check | {"Definition": DEFINITION}}
    )


@with_acls(1)
async def test_only_a_writer_reads_the_credentials_of_an_auth_method(cluster):
    config = {"Host": "https://a:SECRET@k8s.example", "serviceAccountJWT": "SECRET", "CACert": "ca"}
    method = AuthMethod(name="k", type="kubernetes", config=config, create_index=0, modify_index=0)
    await cluster.apply(SetAuthMethod(method, ""))
    reader = await cluster.create_token('acl = "read"')
    for name in ("s0", "c"):
        whole = await cluster.call(name, "GET", "/v1/acl/auth-method/k", token=ROOT)
        shown = await cluster.call(name, "GET", "/v1/acl/auth-method/k", token=reader)
        assert whole["Config"] == config
        assert ("SECRET" in str(shown), shown["Config"]["CACert"]) == (False, "ca")


@pytest.mark.parametrize("instances", [1, 20], ids=["evaluated", "materialized"])
@with_acls(1)
async def test_only_a_writer_reads_the_credentials_of_an_external_check(cluster, instances):
    for number in range(instances):
        await register_external(cluster, f"n{number}")
    await cluster.manage("POST", "/v1/query", {"Name": "db", "Service": {"Service": "db"}})
    get_check = [{"Check": {"Verb": "get", "Check": {"Node": "n0", "CheckID": "probe"}}}]
    set_key = [{"KV": {"Verb": "set", "Key": "k"}}]
    requests = [("GET", path, b"") for path in CHECK_LISTS]
    requests += [("PUT", "/v1/txn", get_check), ("PUT", "/v1/txn", get_check + set_key)]
    for rules, sees in (
        ('service "db" { policy = "write" }', True),
        ("", False),
        ('node "n0" { policy = "write" }', True),
        ('service "web" { policy = "write" } node "other" { policy = "write" }', False),
    ):
        token = await cluster.create_token(f'{READS} key "k" {{ policy = "write" }} {rules}')
        for name in ("s0", "c", "s0", "c"):
            for request in requests:
                response = await cluster.response(name, *request, token=token)
                assert (response.status, b"db.example/health" in response.body) == (200, True)
                assert (b"SECRET" in response.body) == sees, (rules, name, request)
                assert "X-Consul-Results-Filtered-By-ACLs" not in response.headers


@with_acls(1)
async def test_a_reader_gets_the_rest_of_a_definition_and_a_monitor_only_its_own_nodes(cluster):
    for number in range(20):
        await register_external(cluster, f"n{number:02}")
    token = await cluster.create_token(f'{READS} node "n00" {{ policy = "write" }}')
    for _ in range(3):
        whole, *others = await cluster.call("s0", "GET", "/v1/health/checks/db", token=token)
        assert DEFINITION.items() <= whole["Definition"].items()
        hidden = {
            "HTTP": "https://hidden@db.example/health?key=hidden",
            "Header": {"Authorization": ["hidden"], "Cookie": ["hidden", "hidden"]},
            "Body": "hidden",
            "ScriptArgs": ["probe", "hidden", "hidden"],
        }
        assert [each["Definition"] for each in others] == [whole["Definition"] | hidden] * 19


@with_acls(1)
async def test_no_indirect_read_gives_the_credentials_of_an_external_check(cluster):
    server = cluster.agents["s0"].server
    reader, before = await cluster.create_token(READS), server.machine.state.index
    await register_external(cluster, "n0")
    await register_external(cluster, "n1", Service="edge", Kind="mesh-gateway")
    query = {"Name": "db", "Token": ROOT, "Service": {"Service": "db"}}
    await cluster.manage("POST", "/v1/query", query)
    shown = [
        await cluster.call("s0", "GET", "/v1/query/db/execute", token=each) for each in ("", reader)
    ]
    for token in (ROOT, reader):
        states = await cluster.call("s0", "GET", "/v1/internal/federation-states", token=token)
    await cluster.manage("PUT", "/v1/catalog/deregister", {"Node": "n0"})
    changes = await server.read(WithToken(ReadChanges((), ("db",), before), reader))
    for each in map(repr, (*shown, states, changes.value)):
        assert ("db.example/health" in each, "SECRET" in each) == (True, False)


@with_acls(1)
async def test_a_placeholder_never_replaces_the_credential_that_it_stands_for(cluster):
    await register_external(cluster, "n0")
    path, reader = "/v1/health/checks/db", await cluster.create_token(READS)
    [whole] = await cluster.call("s0", "GET", path, token=ROOT)
    [copy] = await cluster.call("s0", "GET", path, token=reader)

    def writes(check):
        entry = {"Node": "n0", "SkipNodeUpdate": True, "Check": check}
        yield "/v1/catalog/register", entry
        yield "/v1/txn", [{"Check": {"Verb": "set", "Check": check}}]

    for field in ("HTTP", "Header", "Body", "ScriptArgs"):
        mixed = whole["Definition"] | {field: copy["Definition"][field], "Interval": "5s"}
        for name in ("s0", "c"):
            for request in writes(whole | {"Definition": mixed}):
                assert await cluster.status(name, "PUT", *request, token=ROOT) != 200, field
    assert await cluster.call("s0", "GET", path, token=ROOT) == [whole]
    for request in writes(whole | {"Definition": DEFINITION | {"Body": "new"}}):
        await cluster.manage("PUT", *request)
    await cluster.manage("PUT", "/v1/txn", [{"Check": {"Verb": "delete", "Check": copy}}])
    assert await cluster.call("s0", "GET", path, token=ROOT) == []
