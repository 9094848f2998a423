"""The commands that write config entries name a dead end before they make it."""

import asyncio
import json

import pytest
from support.canary import RESOLVER, SUBSETS
from support.rollout_team import json_of, secured, split, teams
from support.simulated_acl import ROOT

from lictor.connect.traffic.telemetry import REPORT_INTERVAL

pytestmark = pytest.mark.slow

ALLOW = "-allow-dead-ends"
NAMED = ("-kind=service-splitter", "-name=api")
SILENT, WARNED, REFUSED = (0, False), (0, True), (1, True)


@pytest.fixture
def team_of(monkeypatch, capfd):
    return teams(monkeypatch, capfd)


def splitter(**weights):
    splits = [split(*each) for each in weights.items()]
    return {"Kind": "service-splitter", "Name": "api", "Splits": splits}


def router(prefix):
    route = {"Match": {"HTTP": {"PathPrefix": prefix}}, "Destination": {"ServiceSubset": "v3"}}
    return {"Kind": "service-router", "Name": "api", "Routes": [route]}


def http_route(service):
    rules = [{"Services": [{"Name": service}]}]
    return {"Kind": "http-route", "Name": "shop", "Parents": [{"Name": "edge"}], "Rules": rules}


def ingress(service):
    listener = {"Port": 80, "Protocol": "http", "Services": [{"Name": service, "Hosts": ["a.b"]}]}
    return {"Kind": "ingress-gateway", "Name": "edge", "Listeners": [listener]}


async def write(team, folder, entry):
    """The exit code, and whether the command named a dead end."""
    await asyncio.sleep(REPORT_INTERVAL + 1)
    (folder / "entry.json").write_text(json.dumps(entry))
    done = await team.lictor("config", "write", folder / "entry.json")
    assert (ALLOW in done.text) == bool(done.code), done.text
    return done.code, "% of the traffic" in done.text


@pytest.mark.parametrize("command", ["apply", "write", "delete", "rollback"])
@secured()
async def test_failing_served_traffic_needs_a_flag(cluster, team_of, tmp_path, command):
    async with team_of(cluster) as team:
        await team.put("config", splitter(v1=100))
        past = await cluster.get("c", "/v1/config/service-splitter/api", token=ROOT)
        await team.put("config", splitter(v2=100))
        await team.stop_instance("v1")
        await asyncio.sleep(REPORT_INTERVAL + 1)
        (tmp_path / "entry.json").write_text(json.dumps(splitter(v1=100)))
        plan = await team.lictor("plan", "-format=json", tmp_path)
        [found] = json_of(plan)["DeadEnds"]
        assert (plan.code, found["Percent"], found["Served"]) == (2, 100, True)
        words, rest = {
            "apply": (["apply"], [tmp_path]),
            "write": (["config", "write"], [tmp_path / "entry.json"]),
            "delete": (["config", "delete"], NAMED),
            "rollback": (["config", "rollback"], [*NAMED, f"-to={past['ModifyIndex']}"]),
        }[command]
        for flags, end in (([], (1, {"v2"})), ([ALLOW], (0, set()))):
            done = await team.lictor(*words, *flags, *rest)
            assert (done.code, await team.serving()) == end
            assert found["Cause"] in done.text


@pytest.mark.parametrize(
    ("before", "entry", "result"),
    [
        (RESOLVER, splitter(v1=99, v3=1), REFUSED),
        (RESOLVER, splitter(v1=50, v2=50, v3=0), SILENT),
        (splitter(v1=90, v3=10), splitter(v1=50, v3=50), REFUSED),
        (splitter(v1=50, v3=50), splitter(v1=90, v3=10), SILENT),
        (RESOLVER | {"Failover": {"v3": {"ServiceSubset": "v1"}}}, splitter(v3=100), SILENT),
        (RESOLVER, RESOLVER | {"Subsets": SUBSETS | {"v1": SUBSETS["v3"]}}, REFUSED),
        (RESOLVER, RESOLVER | {"Redirect": {"Service": "gone"}}, REFUSED),
        (RESOLVER, router("/"), REFUSED),
        (RESOLVER, router("/orders"), WARNED),
        (http_route("api"), http_route("gone"), REFUSED),
        (ingress("api"), ingress("gone"), REFUSED),
    ],
)
@secured()
async def test_what_counts_as_a_new_dead_end(cluster, team_of, tmp_path, before, entry, result):
    async with team_of(cluster) as team:
        team.token = ROOT
        await team.write("defaults", "gone", Protocol="http")
        await team.put("config", before)
        assert await write(team, tmp_path, entry) == result


@secured()
async def test_without_traffic_a_script_keeps_its_exit_code(cluster, team_of, tmp_path):
    async with team_of(cluster, bare=True) as team:
        team.traffic.rate = 0
        assert await write(team, tmp_path, RESOLVER) == SILENT
        assert await write(team, tmp_path, splitter(v1=90, v2=10)) == SILENT
        await team.start("v1")
        assert await write(team, tmp_path, router("/orders")) == WARNED
        assert await write(team, tmp_path, splitter(v2=100)) == WARNED


@secured()
async def test_a_service_that_its_terminating_gateway_drops(cluster, team_of, tmp_path):
    entry = {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "api"}]}
    async with team_of(cluster, bare=True) as team:
        for service in ({"Service": "api"}, {"Service": "out", "Kind": "terminating-gateway"}):
            body = {"Node": "n", "Address": "n", "Service": service | {"Port": 80}}
            await team.put("catalog/register", body)
        team.token = ROOT
        assert await write(team, tmp_path, entry) == SILENT
        assert await write(team, tmp_path, entry | {"Services": [{"Name": "*"}]}) == SILENT
        assert await write(team, tmp_path, entry | {"Services": []}) == REFUSED


@secured()
async def test_the_doctor_names_the_entry_that_leads_there(cluster, team_of):
    upstream = {"DestinationName": "api", "LocalBindPort": 1}
    proxy = {"DestinationServiceName": "web", "Upstreams": [upstream]}
    sidecar = {"Service": "web-proxy", "Kind": "connect-proxy", "Port": 2, "Proxy": proxy}
    async with team_of(cluster) as team:
        await team.put("catalog/register", {"Node": "n", "Address": "n", "Service": sidecar})
        for entry in (RESOLVER | {"DefaultSubset": "v3"}, splitter(v3=100), router("/")):
            await team.put("config", entry)
            checks = (await cluster.get("c", "/v1/lictor/doctor", token=ROOT))["Checks"]
            [found] = next(it["Findings"] for it in checks if it["Code"] == "upstream-dead-end")
            assert f"{entry['Kind']}/api" in found["Fix"]


@secured()
async def test_deleting_a_released_resolver_warns_that_all_versions_get_traffic(cluster, team_of):
    async with team_of(cluster) as team:
        assert (await team.lictor("rollout", "api", "-to=v2", "-steps=100")).code == 0
        done = await team.lictor("config", "delete", "-kind=service-resolver", "-name=api")
        assert (done.code, "lictor rollout" in done.text) == (0, True)
