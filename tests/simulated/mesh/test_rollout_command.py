"""``lictor rollout`` against whole agents, with a team's token: what it writes and restores."""

import asyncio

import pytest
from support.canary import RESOLVER, SUBSETS, Version
from support.rollout_team import BAD, GOOD, HEADERS, START, TEAM, secured, split, teams

from lictor.connect.discovery.rollout_state import META_KEY

pytestmark = pytest.mark.slow


@pytest.fixture
def team_of(monkeypatch, capfd):
    return teams(monkeypatch, capfd)


@secured(3)
async def test_it_outlasts_an_election_and_a_restart_of_its_agent(cluster, team_of):
    async def crash_leader():
        cluster.crash(await cluster.leader())

    async with team_of(cluster) as team:
        done = await team.run(*START, at={1: lambda: cluster.restart("c"), 2: crash_leader})
        assert done.code == 0, done.text
        assert (await team.splitter(), await team.serving()) == (None, {"v2"})
        final = await team.resolver()
        assert (await team.run(*START)).code == 0
        assert (await team.run("-abort")).code == 1
        assert (await team.splitter(), await team.resolver()) == (None, final)


@pytest.mark.parametrize(
    ("splits", "first"),
    [
        (None, [90, 10]),
        ([split("v1", 100)], [90, 10]),
        ([split("", 100, Service="api")], [90, 10]),
        ([split("v2", 0, **HEADERS), split("v1", 100, **HEADERS)], [10, 90]),
        ([split("v3", 33.34), split("v1", 66.01), split("v2", 0.65)], [33.34, 59.99, 6.67]),
        ([split("", 50, Service="legacy"), split("", 50)], [50, 45, 5]),
    ],
)
@secured()
async def test_a_rollback_and_an_abort_restore_the_entry(cluster, team_of, splits, first):
    async with team_of(cluster) as team:
        team.token = await cluster.create_token(TEAM + ' service "legacy" { policy = "read" }')
        await team.write("defaults", "legacy", Protocol="http")
        if splits:
            await team.write("splitter", Splits=splits, Meta={"owner": "shop"})
        before = await team.splitter()
        team.traffic.versions["v2"] = BAD
        done = await team.run(*START, "-from=v1")
        assert (done.code, await team.splitter()) == (2, before), done.text

        await team.run(*START, "-from=v1", at={1: team.kill})
        assert await team.weights() == first
        assert ((await team.run("-abort")).code, await team.splitter()) == (0, before)


@pytest.mark.parametrize(("step", "weights"), [(2, [50, 50]), (3, [0, 100])])
@pytest.mark.parametrize(
    ("version", "end"), [(GOOD, (0, {"v2"})), (Version(median=1), (2, {"v1"}))]
)
@secured()
async def test_a_killed_rollout_is_named_and_resumed(cluster, team_of, step, weights, version, end):
    async def unchanged():
        assert await team.weights() == weights
        assert not await team.abandoned()

    async with team_of(cluster) as team:
        await team.run(*START, at={step: team.kill})
        await unchanged()
        await asyncio.sleep(150)
        assert [each["Subject"] for each in await team.abandoned()] == ["service-splitter/api"]
        assert (await team.run("-to=v3")).code == (await team.run(*START, "-steps=5")).code == 1
        team.traffic.versions["v2"] = version
        done = await team.run(*START, at={1: unchanged})
        assert (done.code, await team.serving()) == end, done.text
        assert not await team.abandoned()


@pytest.mark.parametrize(
    ("second", "version"), [(START, "v2"), (["-to=v2", "-steps=100"], "v2"), (["-abort"], "v1")]
)
@secured()
async def test_a_second_run_takes_over(cluster, team_of, second, version):
    async def run_again():
        assert (await team.run(*second)).code == 0

    async with team_of(cluster) as team:
        done = await team.run(*START, at={1: run_again})
        assert (done.code, "-abort" in done.text) == (3, False)
        assert (await team.splitter(), await team.serving()) == (None, {version})


@pytest.mark.parametrize("version", [GOOD, BAD])
@secured()
async def test_a_change_just_before_a_write_is_kept(cluster, team_of, version):
    async def edit_first(send, method, _):
        if method != "GET" and (entry := await team.splitter()):
            await team.put("config", entry | {"Splits": [split("v1", 70), split("v2", 30)]})
        return await send()

    async with team_of(cluster) as team:
        team.traffic.versions["v2"] = version
        assert (await team.run(*START, request=edit_first)).code == 3
        assert (await team.run(*START)).code == 1
        assert (await team.run("-abort")).code == 0
        assert await team.weights() == [70, 30]
        assert "Meta" not in await team.splitter()


@secured()
async def test_only_a_real_change_of_the_resolver_stops_it(cluster, team_of):
    async with team_of(cluster) as team:
        events = {
            1: lambda: team.put("config", RESOLVER),
            2: lambda: team.put("config", RESOLVER | {"DefaultSubset": "v2"}),
        }
        assert ((await team.run(*START, at=events)).code, await team.weights()) == (3, [50, 50])


@pytest.mark.parametrize("is_applied", [True, False])
@pytest.mark.parametrize(("version", "end"), [(GOOD, (0, {"v2"})), (BAD, (2, {"v1"}))])
@secured()
async def test_writes_of_unknown_outcome(cluster, team_of, is_applied, version, end):
    seen = set()

    async def lose(send, method, target):
        if method == "GET" or target in seen:
            return await send()
        seen.add(target)
        if is_applied:
            await send()
        return None

    async with team_of(cluster) as team:
        team.traffic.versions["v2"] = version
        assert ((await team.run(*START, request=lose)).code, await team.serving()) == end
        assert await team.splitter() is None


@pytest.mark.parametrize(
    ("subset", "version", "end"), [("v2", GOOD, (2, [])), ("v1", BAD, (3, [90, 10]))]
)
@secured()
async def test_no_traffic_moves_to_a_subset_that_has_died(cluster, team_of, subset, version, end):
    async with team_of(cluster) as team:
        team.traffic.versions["v2"] = version
        done = await team.run(*START, at={1: lambda: team.stop_instance(subset)})
        assert (done.code, await team.weights()) == end


@secured()
async def test_it_rolls_back_before_its_token_expires(cluster, team_of):
    async with team_of(cluster) as team:
        body = {"ServiceIdentities": [{"ServiceName": "api"}], "ExpirationTTL": "1m"}
        team.token = (await cluster.manage("PUT", "/v1/acl/token", body))["SecretID"]
        done = await team.run("-to=v2")
        assert (done.code, await team.splitter()) == (1, None), done.text
        assert "expires" in done.text


@secured()
async def test_a_revoked_token_stops_it(cluster, team_of):
    async with team_of(cluster) as team:
        done = await team.run(*START, at={1: lambda: cluster.revoke_token(team.token)})
        assert (done.code, await team.weights()) == (3, [90, 10])
        assert "-abort" in done.text


@pytest.mark.parametrize(
    ("kind", "fields", "remedy"),
    [
        ("defaults", {"Protocol": "tcp"}, "Protocol"),
        ("defaults", {"Protocol": "tcp"}, "lictor.port"),
        ("resolver", {"Redirect": {"Datacenter": "dc2"}}, "Redirect"),
        ("resolver", {"Subsets": SUBSETS}, "DefaultSubset"),
        ("resolver", RESOLVER | {"Subsets": SUBSETS | {"v1": {}}}, "n/v2"),
        ("resolver", RESOLVER | {"Subsets": SUBSETS | {"v2": SUBSETS["v3"]}}, "Filter"),
        ("resolver", RESOLVER | {"Failover": {"v2": {"ServiceSubset": "v1"}}}, "Failover"),
        ("resolver", RESOLVER | {"Failover": {"*": {"Datacenters": ["dc2"]}}}, "Failover"),
        ("router", {"Routes": [{"Destination": {"ServiceSubset": "v1"}}]}, "service-router"),
        ("splitter", {"Splits": [split("v1", 50), split("v3", 50)]}, "-from"),
        ("splitter", {"Splits": [split("v1", 50), split("", 50)]}, "Merge"),
        ("splitter", {"Splits": [split("v1", 100, **HEADERS)]}, "Weight = 0"),
        ("splitter", {"Splits": [split("v1", 100)], "Meta": {META_KEY: "x"}}, META_KEY),
    ],
)
@secured()
async def test_it_refuses_what_cannot_work(cluster, team_of, kind, fields, remedy):
    async with team_of(cluster) as team:
        await team.write(kind, **fields)
        before = await team.splitter()
        done = await team.run(*START)
        assert (done.code, await team.splitter()) == (1, before)
        assert remedy in done.text
        assert bool(await team.abandoned()) == (remedy == META_KEY)


@secured()
async def test_it_refuses_an_older_agent_and_a_token_that_only_reads(cluster, team_of):
    async def older(send, _, target):
        return (404, b"") if "/traffic/" in target else await send()

    async with team_of(cluster) as team:
        assert (await team.run(*START, request=older)).code == 1
        team.token = await cluster.create_token(TEAM.replace("write", "read"))
        done = await team.run(*START)
        assert (done.code, await team.splitter()) == (1, None)
        assert "service:write" in done.text


@pytest.mark.parametrize(("flags", "code"), [([], 2), (["-max-latency-ratio=3"], 0)])
@secured()
async def test_a_resumed_rollout_keeps_the_flags_that_are_omitted(cluster, team_of, flags, code):
    async with team_of(cluster) as team:
        team.traffic.versions["v2"] = Version(errors=0, median=0.032)
        await team.run(*START, "-max-latency-ratio=1.1", at={1: team.kill})
        assert (await team.run("-to=v2", *flags)).code == code


@secured()
async def test_the_traffic_of_an_older_proxy_is_named_and_is_no_success(cluster, team_of):
    async with team_of(cluster) as team:
        team.traffic.rate = 0
        await team.write("intentions", Sources=[{"Name": "*", "Action": "allow"}])
        edge = {"Source": "older", "Destination": "api", "Protocol": "http", "Requests": 999}
        for service, direction in (("older", "outbound"), ("api", "inbound")):
            proxy = {"ProxyID": service, "Service": service, "DataPlane": "builtin"}
            await team.put("lictor/proxies", proxy | {"Edges": [edge | {"Direction": direction}]})
        for flags, code in (((), 1), (("-allow-unmeasured",), 2)):
            done = await team.run(*START, *flags)
            assert (done.code, await team.splitter()) == (code, None)
            assert "1 calling service" in done.text


@secured()
async def test_a_version_whose_callers_give_up_is_rolled_back(cluster, team_of):
    async with team_of(cluster) as team:
        await team.put("config", RESOLVER | {"Failover": {"v1": {"ServiceSubset": "v3"}}})
        team.traffic.versions["v2"] = Version(errors=0, cancelled=0.3)
        assert ((await team.run(*START)).code, await team.splitter()) == (2, None)
