"""Plans of intentions, ``intention suggest``, and the warnings of writes that deny calls."""

from __future__ import annotations

import asyncio
import json
import re
from itertools import product

import pytest
from support.simulated_acl import ROOT, with_acls
from support.simulated_cli import SimulatedCLI
from support.simulated_cluster import simulated

from lictor.cli.console.documents import parse_entries

MESH = {"connect.enabled": True}
HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}


@pytest.fixture
def lictor(monkeypatch, capfd):
    return SimulatedCLI(monkeypatch, capfd)


@pytest.fixture
def file(tmp_path):
    def save(content):
        path = tmp_path / "entries.hcl"
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return path

    return save


def entry(name, sources, **more):
    rules = [
        {"Name": source, "Action" if isinstance(rule, str) else "Permissions": rule}
        for source, rule in sources.items()
    ]
    return {"Kind": "service-intentions", "Name": name, "Sources": rules, **more}


DENY_ALL, ALLOW_ALL = entry("*", {"*": "deny"}), entry("*", {"*": "allow"})


async def put(cluster, path, *bodies, at="s0"):
    for body in bodies:
        status, text = await cluster.request(at, "PUT", path, json.dumps(body).encode(), token=ROOT)
        assert status == 200, text


async def seen(cluster, *pairs, **more):
    flow = {"Protocol": "tcp", "Allowed": True, "Count": 1, "FirstSeen": 2**40, "LastSeen": 2**40}
    flows = [flow | {"Source": source, "Destination": to} | more for source, to in pairs]
    await put(cluster, "/v1/lictor/flows", flows)
    await asyncio.sleep(11)


async def report(cluster, service, at="s0", **more):
    body = {"ProxyID": f"{service}-proxy", "Service": service, "DataPlane": "builtin", **more}
    await put(cluster, "/v1/lictor/proxies", body, at=at)


async def sidecar(cluster, service, *names):
    upstreams = [{"DestinationName": it, "LocalBindPort": at} for at, it in enumerate(names, 9000)]
    proxy = {"DestinationServiceName": service, "Upstreams": upstreams}
    fields = {"Service": f"{service}-proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
    await put(cluster, "/v1/catalog/register", {"Node": "n", "Address": "::1", "Service": fields})
    await report(cluster, service)


async def allowed(cluster, sources, destinations):
    path = "/v1/connect/intentions/check?source={}&destination={}"
    pairs = product(sources.split(), destinations.split())
    return {it for it in pairs if (await cluster.get("s0", path.format(*it)))["Allowed"]}


async def suggest(lictor, cluster, *flags, **options):
    """The exit code and stdout, without the agents' log lines before it."""
    code, text = await lictor(cluster, "intention", "suggest", *flags, **options)
    assert code != 1, text
    return code, re.search(r"(?ms)^([#\[].*?)^Note: ", text)[1]


OPEN = {"Protocol": "tcp", "Open": 1}
AT_CALLEE = {"Edges": [{"Source": "web", "Destination": "db", "Direction": "inbound"} | OPEN]}
AT_CALLER = {"Routes": [{"Destination": "alias", "Service": "db"} | OPEN]}


@pytest.mark.parametrize(("service", "counts"), [("db", AT_CALLEE), ("web", AT_CALLER)])
@simulated(3, **MESH)
async def test_an_open_connection_is_seen_now(cluster, lictor, file, service, counts):
    async def plan(since):
        return await lictor(cluster, "intention", "plan", since, file(DENY_ALL), at=follower)

    leader, follower = await cluster.leader(), await cluster.follower()
    await seen(cluster, ("web", "db"), Rule="why")
    for _ in range(20):
        await report(cluster, service, **counts)
        await asyncio.sleep(5)
    cluster.crash(leader)
    await cluster.leader()
    assert (await plan("-since=1s")).code == 2
    await asyncio.sleep(50)
    assert [(await plan(it)).code for it in ("-since=45s", "-since=90s")] == [0, 2]
    [flow] = await cluster.get(follower, "/v1/lictor/flows")
    assert (flow["Count"], flow["Rule"]) == (1, "why")


@simulated(1, **MESH)
async def test_a_stream_counts_while_its_path_is_unknown(cluster, lictor, file):
    draft = file(entry("db", {"web": [{"Action": "deny", "HTTP": {"PathExact": "/admin"}}]}))
    await put(cluster, "/v1/config", HTTP)
    await report(cluster, "web", **AT_CALLER)
    await asyncio.sleep(1)
    assert "may break" in (await lictor(cluster, "intention", "plan", draft)).text
    await seen(cluster, ("web", "db"), Protocol="http", Method="GET", Path="/events")
    await asyncio.sleep(30)
    assert (await lictor(cluster, "intention", "plan", draft)).code == 0


@simulated(1, **MESH)
async def test_a_connection_that_only_the_callee_reads_as_http_is_no_tcp_flow(
    cluster, lictor, file
):
    await report(cluster, "web", **AT_CALLER)
    await seen(cluster, ("web", "db"), Protocol="http", Method="GET", Path="/")
    draft = file(entry("db", {"web": [{"Action": "allow", "HTTP": {"PathExact": "/"}}]}))
    assert (await lictor(cluster, "intention", "plan", draft)).code == 0


@simulated(1, **MESH)
async def test_connections_from_before_http_count_as_tcp_only_while_open(cluster, lictor, file):
    async def plan(rule):
        return await lictor(cluster, "intention", "plan", file(entry("db", {"web": rule})))

    only_get = [
        {"Action": "allow", "HTTP": {"Methods": ["GET"]}},
        {"Action": "deny", "HTTP": {"PathPrefix": "/"}},
    ]
    await seen(cluster, ("web", "db"))
    await put(cluster, "/v1/config", HTTP)
    assert (await plan("deny")).code == 2
    assert "may break" in (await plan(only_get)).text
    await seen(cluster, ("web", "db"), Protocol="http", Method="GET", Path="/")
    assert (await plan(only_get)).code == 0
    await report(cluster, "db", **AT_CALLEE)
    await asyncio.sleep(5)
    assert (await plan(only_get)).code == 2
    await report(cluster, "db")
    await asyncio.sleep(5)
    assert (await plan(only_get)).code == 0


@simulated(1, **MESH)
async def test_an_old_file_names_the_calls_that_it_allows_again(cluster, lictor, file):
    await seen(cluster, ("web", "db"), ("job", "db"))
    await put(cluster, "/v1/config", DENY_ALL, entry("db", {"job": "allow"}))
    code, text = await lictor(cluster, "apply", file(entry("db", {"job": "allow", "web": "allow"})))
    assert (code, "opens: web => db" in text, "job => db" in text) == (0, True, False)


@simulated(1, **MESH)
async def test_a_plan_names_declared_upstreams(cluster, lictor, file):
    failover = {"Kind": "service-resolver", "Name": "db", "Failover": {"*": {"Service": "spare"}}}
    await put(cluster, "/v1/config", failover)
    await sidecar(cluster, "web", "db")
    on_tcp = [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]
    for name, rule in (("db", "deny"), ("db", on_tcp), ("spare", "deny")):
        code, text = await lictor(cluster, "intention", "plan", file(entry(name, {"*": rule})))
        assert (code, text.count(f"web => {name}")) == (2, 1)
        assert ("could not start" in text) == (name == "db")


@pytest.mark.parametrize("origin", ["default", "create", "apply"])
@simulated(1, **MESH)
async def test_two_commands_lead_to_least_privilege(cluster, lictor, file, tmp_path, origin):
    if origin == "create":
        await lictor(cluster, "intention", "create", "*", "*")
    elif origin == "apply":
        await lictor(cluster, "apply", file([ALLOW_ALL, HTTP]).parent)
    routes = [{"Match": {"HTTP": {"PathPrefix": "/a"}}, "Destination": {"Service": "a"}}]
    splits = [{"Weight": 50, "Service": "b"}, {"Weight": 50, "Service": "alias"}]
    listener = {"Name": "l", "Port": 80, "Protocol": "http"}
    route = {"Parents": [{"Name": "edge"}], "Rules": [{"Services": [{"Name": "web"}]}]}
    await put(
        cluster,
        "/v1/config",
        HTTP,
        {"Kind": "service-resolver", "Name": "alias", "Redirect": {"Service": "c"}},
        {"Kind": "service-resolver", "Name": "c", "Failover": {"*": {"Service": "d"}}},
        {"Kind": "service-splitter", "Name": "api", "Splits": splits},
        {"Kind": "service-router", "Name": "api", "Routes": routes},
        {"Kind": "api-gateway", "Name": "edge", "Listeners": [listener]},
        {"Kind": "http-route", "Name": "r", **route},
    )
    await seen(cluster, ("job", "c"))
    await sidecar(cluster, "web", "api")
    names = ("web job edge other", "a b c d api alias web")
    needed = {("edge", "web"), ("job", "c"), ("job", "d"), *product(["web"], "abcd")}
    keys = await cluster.request("s0", "GET", "/v1/kv/?recurse")

    async def watching(send, method, target):
        answer = await send()
        assert method != "PUT" or await allowed(cluster, *names) >= needed
        return answer

    code, text = await suggest(lictor, cluster)
    applied = await lictor(cluster, "apply", file(text), through=watching)
    assert (code, applied.code) == (0, 0), applied.text
    assert ("Warning" in applied.text) == (tmp_path.name in applied.text) == (origin == "apply")
    assert await allowed(cluster, *names) == needed
    assert await cluster.request("s0", "GET", "/v1/kv/?recurse") == keys
    again = file((await suggest(lictor, cluster))[1])
    assert (await lictor(cluster, "plan", again)).code == 0
    assert (await lictor(cluster, "apply", "-prune", again)).code == 1


PROVIDER = {"Kind": "jwt-provider", "Name": "p", "JSONWebKeySet": {"Local": {"Filename": "k"}}}
JWT = {"Providers": [{"Name": "p", "VerifyClaims": [{"Path": ["role"], "Value": "x"}]}]}


@simulated(1, **MESH)
async def test_a_suggestion_never_widens_access(cluster, lictor, file):
    http = {"PathRegex": r"/\d+${1}", "Header": [{"Name": "x", "Present": True}]}
    kept = [
        entry("a", {"web": "deny"}, Meta={"team-name": "x"}),
        entry("b", {"*": [{"Action": "allow", "HTTP": http, "JWT": JWT}]}),
        entry("c", {"*": "deny"}),
        entry("d", {"web": "allow"}, JWT=JWT),
    ]
    wildcard = entry("*", {"banned": "deny", "*": "allow"}, JWT=JWT)
    await put(cluster, "/v1/config", HTTP, PROVIDER, *kept, wildcard)
    await seen(cluster, *product(["web", "banned", "*"], [*"Abcde", "*", "x*"]))
    await seen(cluster, ("scanner", "e"), Allowed=False)
    await sidecar(cluster, "banned", *"abcdef")
    code, text = await suggest(lictor, cluster)
    closed = entry("*", {"banned": "deny", "*": "deny"}, JWT=JWT)
    assert parse_entries(text) == [*kept, entry("e", {"web": "allow"}, JWT=JWT), closed]
    assert (code, (await lictor(cluster, "apply", file(text))).code) == (0, 0)


@pytest.mark.parametrize("name", ['a" }, { Name = "b', "${a", "a\\n", "é😀", "a\n]", "a/b", "#"])
@simulated(1, **MESH)
async def test_names_are_quoted(cluster, lictor, file, name):
    await seen(cluster, (name, name))
    for flags in ((), ("-format=json",)):
        _, text = await suggest(lictor, cluster, *flags)
        assert parse_entries(text) == [entry(name, {name: "allow"}), DENY_ALL]
        applied = await lictor(cluster, "apply", file(text))
        assert applied.code == 0, applied.text


@pytest.mark.parametrize("gap", ["nothing", "silent", "full", "datacenter", "jwt", "case"])
@simulated(1, **MESH, **{"connect.flows.max_count": 3})
async def test_other_calls_are_not_denied_if_some_may_be_missing(cluster, lictor, gap):
    callers = {"nothing": [], "full": "abcd", "case": "aA"}.get(gap, "a")
    await seen(cluster, *product(callers, ["db"]))
    if gap == "silent":
        await sidecar(cluster, "db")
        await asyncio.sleep(60)
    elif gap == "datacenter":
        await cluster.add_datacenter()
    elif gap == "jwt":
        await put(
            cluster,
            "/v1/config",
            PROVIDER,
            entry("db", {"b": "allow"}),
            entry("*", {"a": "allow"}, JWT=JWT),
        )
    for flags, expected in (((), (2, False)), (("-force",), (0, True))):
        code, text = await suggest(lictor, cluster, *flags)
        wildcard = [each for each in parse_entries(text) if each["Name"] == "*"]
        denies_all = any(DENY_ALL["Sources"][0] in each["Sources"] for each in wildcard)
        assert (code, denies_all) == expected
        assert "Warning" in text


@with_acls(1, **MESH)
async def test_a_token_gets_only_the_entries_that_it_reads_whole(cluster, lictor):
    await put(cluster, "/v1/config", ALLOW_ALL, entry("db", {"*": "deny", "secret": "allow"}))
    await seen(cluster, ("web", "api"), ("api", "db"), ("secret", "db"))
    token = await cluster.create_token('service "api" { policy = "read" intentions = "write" }')
    code, text = await suggest(lictor, cluster, at="c", token=token)
    assert (code, parse_entries(text)) == (2, [entry("api", {"web": "allow"}), ALLOW_ALL])
    code, text = await lictor(cluster, "intention", "create", "-deny", "*", "api", token=token)
    assert (code, "breaks: web => api" in text) == (0, True)


ENTRY = "-kind=service-intentions -name=db"


@pytest.mark.parametrize(
    "command",
    [
        "intention create -replace -deny web db",
        "intention delete web db",
        "intention delete {id}",
        "config write {file}",
        f"config delete {ENTRY}",
        f"config rollback {ENTRY} -to={{index}}",
        f"config rollback {ENTRY} -to={{index}} -dry-run",
        "apply {file}",
        "apply {file.parent}",
    ],
)
@simulated(1, **MESH)
async def test_a_write_names_the_calls_that_it_denies(cluster, lictor, file, command):
    await put(cluster, "/v1/config", DENY_ALL)
    await seen(cluster, ("web", "db"), ("scanner", "db"))
    await sidecar(cluster, "web", "db")
    index = cluster.agents["s0"].server.machine.state.index
    rule = json.dumps({"SourceName": "web", "DestinationName": "db", "Action": "allow"}).encode()
    made = json.loads((await cluster.request("s0", "POST", "/v1/connect/intentions", rule))[1])
    words = command.format(id=made["ID"], index=index, file=file(entry("db", {"x": "allow"})))
    code, text = await lictor(cluster, *words.split())
    [warning] = [line for line in text.splitlines() if line.startswith("Warning")]
    assert (code, "breaks: web => db" in warning, "could not start" in warning) == (0, True, True)
    undone = await lictor(cluster, "intention", "create", "-replace", "web", "db")
    assert "Warning" not in undone.text


@pytest.mark.parametrize("answer", [None, (403, b"Permission denied"), (404, b"")])
@simulated(1, **MESH)
async def test_a_deny_does_not_depend_on_its_dry_run(cluster, lictor, answer):
    async def failing(send, method, target):
        return answer if "/dry-run" in target else await send()

    code, text = await lictor(cluster, "intention", "create", "-deny", "web", "db", through=failing)
    assert (code, "Warning" in text) == (0, answer != (404, b""))
    assert not await allowed(cluster, "web", "db")


@simulated(1, **MESH)
async def test_a_plan_has_old_flows_too_and_names_each_pair_once(cluster, lictor, file):
    now = int(cluster.world.host("s0").runtime.clock.wall())
    await seen(cluster, ("web", "db"), FirstSeen=now, LastSeen=now)
    await asyncio.sleep(2 * 3600)
    draft = file(entry("db", {"web": "deny"}))
    code, text = await lictor(cluster, "plan", draft)
    assert (code, text.count("breaks: web => db")) == (2, 1)
    code, text = await lictor(cluster, "apply", draft)
    assert (code, "breaks" in text) == (0, False)
