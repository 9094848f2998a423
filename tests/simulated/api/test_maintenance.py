"""Maintenance from any agent: its routes, its rights, ``lictor maint`` and the doctor's advice."""

import asyncio
import io
import re
import shlex

import pytest
from support.doctor_findings import SAFE, findings
from support.held_formats import form_held
from support.polling import eventually
from support.simulated_acl import ROOT, with_acls
from support.simulated_cli import SimulatedCLI
from support.simulated_cluster import simulated

from lictor.registry.agent.sync import plan

PATH = "/v1/lictor/maintenance"


@pytest.fixture
def lictor(monkeypatch, capfd):
    return SimulatedCLI(monkeypatch, capfd)


async def healthy(cluster, name="web"):
    found = await cluster.get("s0", f"/v1/health/service/{name}?passing")
    return [each["Node"]["Node"] for each in found]


async def until_healthy(cluster, *nodes):
    async def matches():
        return sorted(await healthy(cluster)) == sorted(nodes)

    await eventually(matches)


async def with_web_on(cluster, *nodes, **fields):
    await cluster.start_client()
    await cluster.until_ready()
    for name in nodes:
        await cluster.call(name, "PUT", "/v1/agent/service/register", {"Name": "web", **fields})
    await until_healthy(cluster, *nodes)


@simulated(3)
async def test_a_node_that_is_down_returns_only_at_the_end(cluster):
    await with_web_on(cluster, "c", "s0")
    cluster.crash("c")
    body = {"Node": "c", "Reason": "disk", "Duration": "5m"}
    entry = await cluster.call(await cluster.follower(), "PUT", PATH, body)
    assert (entry["Reason"], bool(entry["Author"]), bool(entry["EndsAt"])) == ("disk", True, True)
    await cluster.call("s0", "PUT", "/v1/catalog/deregister", {"Node": "c"})  # as when it is reaped
    await cluster.restart(await cluster.leader())
    await cluster.restart("c")
    await asyncio.sleep(30)
    for _ in range(24):
        assert await healthy(cluster) == ["s0"]
        await asyncio.sleep(10)
    assert len(await cluster.get("s0", "/v1/health/service/web")) == 2
    await until_healthy(cluster, "c", "s0")
    assert await cluster.get("c", PATH) == []


@pytest.mark.parametrize("knows_it", [True, False], ids=["agent", "agent of the last release"])
@simulated(1)
async def test_a_sync_neither_ends_it_nor_keeps_trying(cluster, monkeypatch, knows_it):
    if not knows_it:
        monkeypatch.setattr(plan, "target_of", lambda _: None)
    check = {"TTL": "24h", "Status": "passing", "DeregisterCriticalServiceAfter": "1m"}
    await with_web_on(cluster, "c", "s0", Check=check)
    await cluster.call("c", "PUT", PATH, {"Node": "c", "ServiceID": "web"})
    writes, apply = [], cluster.servers["s0"].machine._apply

    def counted(entries, *, limit):
        writes.extend(data for _, data in entries if b"deregister" in data)
        return apply(entries, limit=limit)

    monkeypatch.setattr(cluster.servers["s0"].machine, "_apply", counted)
    await asyncio.sleep(300)
    assert await healthy(cluster) == ["s0"]
    assert len(writes) in ({0} if knows_it else range(1, 6))
    assert "web" in await cluster.get("c", "/v1/agent/services")


@simulated(1)
async def test_both_kinds_are_listed_and_each_ends_alone(cluster, lictor):
    await with_web_on(cluster, "c", "s0")
    own, kept = ("maint", "-service=web"), ("maint", "-node=c", "-service=web")
    for first, second in ((own, kept), (kept, own)):
        assert (await lictor(cluster, *own, "-enable", at="c")).code == 0
        assert (await lictor(cluster, *kept, "-enable", "-reason=slow")).code == 0
        await asyncio.sleep(3)
        for flags, at, count in ((["-all"], "s0", 2), ([], "c", 2), ([], "s0", 0)):
            assert (await lictor(cluster, "maint", *flags, at=at)).text.count("Reason:") == count
        ended = await lictor(cluster, *first, "-disable", at="c")
        assert (ended.code, " ".join(("-disable", *second[1:])) in ended.text) == (0, True)
        await asyncio.sleep(3)
        assert await healthy(cluster) == ["s0"]
        await lictor(cluster, *second, "-disable", at="c")
        await until_healthy(cluster, "c", "s0")
    assert (await lictor(cluster, *kept, "-disable")).code == 1


@simulated(1)
async def test_an_external_instance_in_maintenance_can_change_its_tags(cluster):
    body = {"Node": "far", "Address": "10.9.0.1", "Service": {"Service": "web"}}
    await cluster.call("s0", "PUT", "/v1/catalog/register", body)
    await cluster.call("s0", "PUT", PATH, {"ServiceName": "web", "Force": True})
    await cluster.call("s0", "PUT", "/v1/lictor/catalog/service/web?node=far", {"AddTags": ["t"]})
    (check,) = await cluster.get("s0", "/v1/health/checks/web")
    assert (check["Status"], check["ServiceTags"]) == ("critical", ["t"])


class Terminal(io.TextIOWrapper):
    def isatty(self):
        return True


@simulated(1)
async def test_the_last_healthy_instance_asks_first(cluster, lictor, monkeypatch):
    await with_web_on(cluster, "c", "s0")
    both = [{"Node": name, "ServiceID": "web"} for name in ("c", "s0")]
    statuses = await asyncio.gather(*(cluster.status("c", "PUT", PATH, each) for each in both))
    assert sorted(statuses) == [200, 409]

    words = ("maint", "-enable", "-service-name=web")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"yes\n")))
    refused = await lictor(cluster, *words)
    assert (refused.code, "-yes" in refused.text) == (1, True)
    for answer, code in ((b"\n", 1), (b"yes\n", 0)):
        assert await healthy(cluster)
        monkeypatch.setattr("sys.stdin", Terminal(io.BytesIO(answer)))
        assert (await lictor(cluster, *words)).code == code
    assert not await healthy(cluster)


@simulated(1)
async def test_bad_requests_change_nothing(cluster, lictor):
    for body in (
        {},
        {"ServiceID": "consul"},
        {"Node": "s0", "ServiceName": "consul"},
        {"Node": "s0", "Until": "1h"},
        *({"Node": "s0", "Duration": each} for each in ("0", "-1h", "soon", "900000h")),
        *({"Node": "s0", "EndsAt": each} for each in ("2001-01-01T00:00:00Z", "2090-01-01")),
        *({"Node": "s0", "EndsAt": f"{year}-01-01T00:00:00Z"} for year in ("0001", "9999")),
        {"Node": "s0", "Duration": "1h", "EndsAt": "2030-01-01T00:00:00Z"},
    ):
        assert await cluster.status("s0", "PUT", PATH, body | {"Force": True}) == 400, body
    assert await cluster.status("s0", "PUT", PATH, {"Node": "s9"}) == 404
    assert await cluster.status("s0", "DELETE", PATH) == 400
    for flags in ("-node=", "-for=1h", "-all", "-datacenter=dc1", "-node=s0 -for= -yes"):
        assert (await lictor(cluster, "maint", "-enable", *flags.split())).code == 1, flags
    for flags in ("-service=", "-node=s0 -service= -yes"):
        assert (await lictor(cluster, "maint", "-enable", *flags.split())).code == 1, flags
    await asyncio.sleep(3)
    assert await cluster.get("s0", PATH) == []


@with_acls(1)
async def test_maintenance_needs_the_right_to_write_its_target(cluster):
    for name in ("web", "db"):
        body = {"Node": "far", "Address": "10.9.0.1", "Service": {"Service": name}}
        await cluster.manage("PUT", "/v1/catalog/register", body)
    team = await cluster.create_token('service "web" { policy = "write" }')
    admin = await cluster.create_token('node "far" { policy = "write" }')
    cases = (
        (admin, team, {"Node": "far"}, "node=far"),
        (team, admin, {"Node": "far", "ServiceID": "web"}, "node=far&service-id=web"),
        (team, admin, {"ServiceName": "web"}, "service-name=web"),
        (ROOT, team, {"Node": "far", "ServiceID": "db"}, "node=far&service-id=db"),
        (ROOT, team, {"ServiceName": "db"}, "service-name=db"),
    )
    status, text = await cluster.request("c", "PUT", PATH, {"Node": "far"}, token=admin)
    assert (status, b"db" in text, b"rpc" in text) == (409, False, False)
    for owner, other, body, _ in cases:
        forced = body | {"Force": True}
        assert await cluster.status("c", "PUT", PATH, forced, token=other) == 403
        entry = await cluster.call("c", "PUT", PATH, forced, token=owner)
        assert owner == ROOT or entry["Author"] == cluster.accessors[owner]
    for token, scopes in ((team, ["service"]), (admin, ["node"]), ("", [])):
        assert [each["Scope"] for each in await cluster.get("c", PATH, token=token)] == scopes
    assert await cluster.get("c", f"{PATH}?node=far", token=team) == []

    await cluster.manage("PUT", "/v1/catalog/deregister", {"Node": "far"})
    for owner, other, _, query in cases:
        assert await cluster.status("c", "DELETE", f"{PATH}?{query}", token=other) == 403
        assert await cluster.call("c", "DELETE", f"{PATH}?{query}", token=owner) is True


@simulated()
async def test_it_waits_for_the_format(cluster):
    await form_held(cluster, 13)
    response = await cluster.response("s0", "PUT", PATH, {"Node": "s0", "Force": True})
    assert (response.status, b"format" in response.body) == (500, True)


@simulated(1, **SAFE)
async def test_the_doctors_command_ends_each_maintenance(cluster, lictor):
    await with_web_on(cluster, "c")
    await cluster.add_datacenter()
    own = ["-service=web", ""]
    kept = ["-node=c", "-node=c -service=web", "-service-name=web"]

    async def advice(at):
        checks = (await cluster.get(at, "/v1/lictor/doctor?dc=dc1"))["Checks"]
        found = next(it for it in checks if it["Code"] == "service-no-healthy-instance")
        return [each["Fix"] for each in found["Findings"]]

    for ways, at in (*(([each], "s0") for each in own + kept), (own + kept, "far")):
        for flags in ways:
            force = ["-yes"] if flags in kept else []
            started = await lictor(cluster, "maint", "-enable", *flags.split(), *force, at="c")
            assert started.code == 0, started.text
        await asyncio.sleep(3)
        (fix,) = await advice(at)
        for line, host in re.findall(r"`lictor ([^`]*)`(?: on (\w+))?", fix):
            ended = await lictor(cluster, *shlex.split(line), at=host or at)
            assert ended.code == 0, ended.text
        await asyncio.sleep(3)
        assert not await advice(at), fix
    assert "service-no-healthy-instance" not in await findings(cluster)


@simulated(1, **SAFE)
async def test_the_doctor_names_a_maintenance_as_the_cause_of_a_dead_end(cluster):
    upstreams = [{"DestinationName": "db", "LocalBindPort": 9000}]
    for name, proxy in (("db", {}), ("web", {"Upstreams": upstreams})):
        service = {
            "Service": f"{name}-proxy",
            "Kind": "connect-proxy",
            "Port": 21000,
            "Proxy": {"DestinationServiceName": name, **proxy},
        }
        body = {"Node": name, "Address": "10.9.0.1", "Service": service}
        await cluster.call("s0", "PUT", "/v1/catalog/register", body)
    await cluster.call("s0", "PUT", PATH, {"Node": "db", "Force": True})
    checks = (await cluster.get("s0", "/v1/lictor/doctor"))["Checks"]
    (found,) = next(it for it in checks if it["Code"] == "upstream-dead-end")["Findings"]
    assert "`lictor maint" in found["Fix"]
