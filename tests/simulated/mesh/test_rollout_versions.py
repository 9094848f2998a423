"""``lictor rollout`` with subsets from the instances' versions, and beside a team's own files."""

import json
import re
from functools import partial

import pytest
from support.canary import RESOLVER, SUBSETS
from support.markdown import ROOT, blocks
from support.rollout_team import BAD, GOOD, START, json_of, secured, split, teams

from lictor.connect.traffic.telemetry import RouteCount

pytestmark = pytest.mark.slow

QUICK = (*START[1:], "-steps=50,100", "-max-error-increase=20")
variant = partial(pytest.param, marks=pytest.mark.release)
AT_ONCE = "-steps=100"
POD = {"pod-name": "api-1"}
SETTINGS = {"Kind": "service-resolver", "Name": "api", "ConnectTimeout": "3s"}
SPLITTER = {"Kind": "service-splitter", "Name": "api", "Splits": [split("v1", 100)]}
STICKY = {"Policy": "ring_hash", "HashPolicies": [{"Field": "header", "FieldValue": "x-user"}]}


@pytest.fixture
def team_of(monkeypatch, capfd):
    return teams(monkeypatch, capfd)


async def release(team, version, *flags, **options):
    await team.start(version)
    done = await team.run(f"-to={version}", *(flags or [AT_ONCE]), **options)
    assert done.code == 0, done.text
    return done


async def apply(team, folder, *entries):
    (folder / "kv").mkdir(exist_ok=True)
    (folder / "kv" / "a").write_text("1")
    (folder / "entries.json").write_text(json.dumps(entries))
    for command in ("apply", "plan"):
        done = await team.lictor(command, "-prune", folder)
        assert done.code == 0, done.text


@secured()
async def test_the_guides_commands_release_switch_and_go_back(cluster, team_of):
    lines = "".join(text for _, text in blocks(ROOT / "docs/guides/rollout.md", "sh")).splitlines()
    rollouts = [line.split()[3:] for line in lines if line.startswith("lictor rollout api ")]
    async with team_of(cluster, bare=True) as team:
        await release(team, "1.1.0")
        await team.start("1.2.0", "1.2.1")
        team.traffic.versions |= dict.fromkeys(("v1-1-0", "v1-2-0"), GOOD)
        for flags, version in zip(rollouts, ("1.2.0", "1.2.1", "1.2.0"), strict=True):
            done = await team.run(*flags)
            assert (done.code, await team.serving()) == (0, {version}), done.text


@secured()
async def test_each_version_of_a_tcp_service_gets_traffic_only_from_its_rollout(cluster, team_of):
    versions = ["1.2.0", "1-2-0", "1.2.0+b7", "1.2.0-b7", "v1-2-0", "V1-2-0", "3fa9c1e", "007", "7"]
    async with team_of(cluster, bare=True) as team:
        await team.write("defaults", Protocol="tcp")
        await release(team, current := "first", *QUICK)
        for version in (*versions, '/a "b" \\ é', "+", "x" * 200):
            await team.start(version)
            assert await team.serving() == {current}
            await release(team, current := version)
        assert AT_ONCE in (await team.run("-to=7")).text
        assert ((await team.run("-undo")).code, await team.serving()) == (0, {"+"})


@secured()
async def test_the_entries_are_no_larger_after_50_releases_than_after_three(cluster, team_of):
    async with team_of(cluster, bare=True) as team:
        sizes = []
        for number in range(10, 60):
            await release(team, f"1.{number}.0", *(QUICK if number == 20 else ()))
            await team.stop_instance(f"1.{number - 1}.0")
            sizes.append(len(json.dumps([await team.resolver(), await team.splitter()])))
        assert max(sizes) == sizes[2]
        assert ((await team.run("-undo")).code, await team.serving()) == (1, {"1.59.0"})


@pytest.mark.parametrize("old", [variant([""]), ["", "0.9", "1.0"]])
@secured()
async def test_a_first_rollout_starts_from_all_other_instances(cluster, team_of, old):
    async with team_of(cluster, bare=True) as team:
        await team.start(*old)
        before = await team.serving()
        await team.start("v3")
        team.traffic.versions["v3"] = BAD
        assert ((await team.run("-to=v3", *QUICK)).code, await team.serving()) == (2, before)
        assert len((await team.resolver())["Subsets"]) == 1
        await release(team, "v2", *QUICK)
        assert (await team.splitter(), await team.serving()) == (None, {"v2"})
        assert ((await team.run("-undo")).code, await team.serving()) == (0, before)


@secured()
async def test_the_traffic_history_has_each_rollout_once(cluster, team_of):
    async with team_of(cluster, bare=True) as team:
        await release(team, "v1")
        await team.start("v3")
        team.traffic.versions["v3"] = BAD
        await team.run("-to=v3", *QUICK)
        await release(team, "v2", *QUICK)
        await team.run("-undo")
        await release(team, "4.0")
        await team.put("config", await team.resolver() | SETTINGS)
        found = await cluster.get("c", "/v1/lictor/traffic/history/api", token=team.token)
    rollouts = found["Rollouts"]
    assert [(it["Old"], it["New"], it["Outcome"], it["End"] > it["Start"]) for it in rollouts] == [
        ("", "v1", "released", False),
        ("v1", "v3", "rolled-back", True),
        ("v1", "v2", "released", True),
        ("v2", "v1", "undo", False),
        ("v1", "4.0", "released", False),
    ]
    assert sorted(found["Versions"].values()) == ["4.0", "v1", "v2", "v3"]
    others = [it["Kind"] for it in found["Changes"] if not it.get("ByRollout")]
    assert (others.count("service-resolver"), others.count("service-splitter")) == (1, 0)


@secured()
async def test_a_blind_write_of_the_resolver_does_not_erase_the_release(cluster, team_of):
    async with team_of(cluster, bare=True) as team:
        send = partial(cluster.response, "c", token=team.token)
        await release(team, "v1")
        await team.start("v2")
        assert (await send("PUT", "/v1/config", SETTINGS)).status == 409
        assert (await send("PUT", "/v1/config", SETTINGS, token="")).status == 403
        await team.put("config", await team.resolver() | SETTINGS)
        assert await team.serving() == {"v1"}
        index = (await send("GET", "/v1/config/service-resolver/api")).json()["ModifyIndex"]
        await team.put(f"config?cas={index}", SETTINGS)
        assert await team.serving() == {"v1", "v2"}


@secured()
async def test_a_fix_and_a_quiet_service_are_switched_at_once(cluster, team_of):
    async with team_of(cluster) as team:
        team.traffic.rate = 0
        assert AT_ONCE in (await team.run(*START)).text
        await team.start("v1", status="critical")
        assert AT_ONCE in (await team.run(*START)).text
        await release(team, "v2")
        assert ((await team.run("-undo")).code, await team.serving()) == (1, {"v2"})


def fail_calls_to(team, subset, protocol="http"):
    fields = {"destination": "api", "service": "api", "subset": subset, "protocol": protocol}
    team.traffic.report = lambda _: [RouteCount(**fields, requests=2, failures=2)]


@pytest.mark.parametrize(("protocol", "splits"), [("tcp", None), ("http", [split("v1", 100)])])
@secured()
async def test_a_switch_without_a_successful_call_is_undone(cluster, team_of, protocol, splits):
    async with team_of(cluster, bare=True) as team:
        await release(team, "v0")
        await release(team, "v1")
        if splits:
            await team.write("splitter", Splits=splits)
        before = await team.resolver(), await team.splitter()
        await team.start("v2")
        fail_calls_to(team, "v2", protocol)
        done = await team.run("-to=v2", AT_ONCE)
        assert (done.code, await team.resolver(), await team.splitter()) == (2, *before), done.text
        if not splits:
            found = await cluster.get("c", "/v1/lictor/traffic/history/api", token=team.token)
            last = found["Rollouts"][-1]
            assert (last["Old"], last["New"], last["Outcome"]) == ("v1", "v2", "rolled-back")


@secured()
async def test_a_failed_switch_does_not_go_back_to_a_stopped_version(cluster, team_of):
    async with team_of(cluster) as team:
        await team.stop_instance("v1")
        fail_calls_to(team, "v2")
        assert ((await team.run("-to=v2", AT_ONCE)).code, await team.serving()) == (3, {"v2"})


@pytest.mark.parametrize(
    ("others", "new", "end"), [([], GOOD, (0, {"v3"})), (["v1"], BAD, (2, {"v1"}))]
)
@secured()
async def test_a_rollout_starts_although_the_current_version_has_no_pod(
    cluster, team_of, others, new, end
):
    async with team_of(cluster, bare=True) as team:
        for version in ("v1", "v2"):
            await release(team, version)
        for version in ("v1", "v2"):
            await team.stop_instance(version)
        await team.start("v3", *others, meta=POD)
        assert (await team.run("-to=v2")).code == 1
        team.traffic.versions["v3"] = new
        done = await team.run("-to=v3", *QUICK)
        assert (done.code, await team.serving()) == end, done.text
        assert (await team.resolver())["Subsets"].keys() == {"v2", *end[1]}


@pytest.mark.parametrize(
    ("meta", "named"),
    [
        (POD, ["lictor.meta.version", "app.kubernetes.io/version"]),
        ({"external-docker-name": "api-1"}, ["lictor.meta.version"]),
        ({}, ["-meta=version"]),
    ],
)
@secured()
async def test_an_unknown_version_is_told_how_its_instances_get_one(cluster, team_of, meta, named):
    async with team_of(cluster, bare=True) as team:
        await team.start("", meta=meta)
        text = (await team.run("-to=v2")).text
    ways = ("lictor.meta.version", "app.kubernetes.io/version", "-meta=version")
    assert [way for way in ways if way in text] == named


@pytest.mark.parametrize("writes", [4, *map(variant, (1, 2, 3, 5, 6))])
@secured()
async def test_the_same_command_completes_a_rollout_killed_at_any_write(cluster, team_of, writes):
    sent = []

    async def die(send, method, _):
        sent.append(method != "GET")
        team.is_cut_off = sum(sent) == writes
        return await send()

    async with team_of(cluster, bare=True) as team:
        await release(team, "v0")
        await release(team, "v1")
        await team.start("v2")
        await team.run(*START, "-steps=50,100", request=die)
        await release(team, "v2", *QUICK)
        assert (await team.splitter(), await team.serving()) == (None, {"v2"})
        assert (await team.resolver())["Subsets"].keys() == {"v1", "v2"}


@secured()
async def test_an_abort_moves_no_traffic_to_a_version_that_has_stopped(cluster, team_of):
    async with team_of(cluster, bare=True) as team:
        await release(team, "v1")
        await team.start("v2")
        await team.run("-to=v2", *QUICK, at={2: team.kill})
        await team.stop_instance("v1")
        assert ((await team.run("-abort")).code, await team.weights()) == (1, [50, 50])
        await team.start("v1")
        assert ((await team.run("-abort")).code, await team.serving()) == (0, {"v1"})


@pytest.mark.parametrize(("flags", "end"), [(["-undo"], "v1"), (["-to=v2", AT_ONCE], "v2")])
@secured()
async def test_a_rollout_that_ended_below_100_leaves_no_splitter(cluster, team_of, flags, end):
    async with team_of(cluster, bare=True) as team:
        await release(team, "v1")
        await release(team, "v2", *START[1:], "-steps=30", "-max-error-increase=20")
        assert await team.weights() == [70, 30]
        assert (await team.run(*flags)).code == 0
        assert (await team.splitter(), await team.serving()) == (None, {end})


@secured()
async def test_a_running_rollout_is_shown_and_outlasts_other_commands(cluster, team_of, tmp_path):
    async def meanwhile():
        await apply(team, tmp_path, SETTINGS | {"LoadBalancer": STICKY})
        for flags in (["-to=v3"], ["-to=v3", AT_ONCE], ["-undo"]):
            assert (await team.run(*flags)).code == 1
        shown.update(json_of(await team.run("-format=json")))
        chain = await cluster.get("c", "/v1/discovery-chain/api", token=team.token)
        assert chain["Chain"]["ServiceMeta"] == {"lictor-sticky-splits": "true"}

    shown = {}
    async with team_of(cluster, bare=True) as team:
        await apply(team, tmp_path, SETTINGS | {"LoadBalancer": STICKY})
        await release(team, "1.0")
        await team.start("v3", status="critical")
        await release(team, "2.0", *QUICK, at={2: meanwhile})
    rows = [(it["Version"], it["Healthy"], it["Weight"], it["State"]) for it in shown["Versions"]]
    assert rows == [("1.0", 1, 50, "current"), ("2.0", 1, 50, "canary"), ("v3", 0, 0, "")]
    assert shown["Rollout"]["To"] == "2.0"


@pytest.mark.parametrize("write", [1, 2])
@secured()
async def test_of_two_rollouts_that_start_together_one_wins(cluster, team_of, write):
    sent = []

    async def overtake(send, method, _):
        sent.append(method != "GET")
        if sent[-1] and sum(sent) == write:
            await release(team, "v3")
        return await send()

    async with team_of(cluster, bare=True) as team:
        await release(team, "v1")
        await team.start("v2")
        done = await team.run(*START, request=overtake)
        assert (done.code, "Error: " in done.text) == (1, True)
        assert (await team.splitter(), await team.serving()) == (None, {"v3"})


@secured()
async def test_a_subset_stays_while_another_teams_router_names_it(cluster, team_of):
    async with team_of(cluster, bare=True) as team:
        await release(team, "v1")
        team.agent = "s0"  # the simulated CLI drops the header with a forwarded error's code
        await team.write("defaults", "edge", Protocol="http")
        route = {"Destination": {"Service": "api", "ServiceSubset": "v1"}}
        await team.write("router", "edge", Routes=[route])
        for version in ("v2", "v3", "v4"):
            done = await release(team, version)
        assert (await team.resolver())["Subsets"].keys() == {"v1", "v3", "v4"}, done.text


@secured()
async def test_a_folder_changes_and_prunes_only_its_own_settings(cluster, team_of, tmp_path):
    async with team_of(cluster, bare=True) as team:
        await apply(team, tmp_path, SETTINGS)
        await release(team, "1.0")
        exported = await team.resolver()
        await release(team, "2.0")
        for entries in ([SETTINGS | {"ConnectTimeout": "7s"}], [exported], [], []):
            await apply(team, tmp_path, *entries)
            timeout = entries[0]["ConnectTimeout"] if entries else None
            assert (await team.resolver()).get("ConnectTimeout") == timeout
            assert await team.serving() == {"2.0"}
        assert ((await team.run("-undo")).code, await team.serving()) == (0, {"1.0"})


@pytest.mark.parametrize("version", ["v2", variant("2.0")])
@pytest.mark.parametrize(
    ("entries", "edited"),
    [
        ([RESOLVER], [RESOLVER | {"DefaultSubset": "v3"}]),
        ([RESOLVER, SPLITTER], [RESOLVER, SPLITTER | {"Splits": [split("v3", 100)]}]),
    ],
)
@secured()
async def test_only_an_edited_file_moves_traffic(
    cluster, team_of, tmp_path, version, entries, edited
):
    async with team_of(cluster) as team:
        again = partial(apply, team, tmp_path, *entries)
        await again()
        await release(team, version, *QUICK, at={2: again})
        await again()
        assert await team.serving() == {version}
        await team.start("v3")
        await apply(team, tmp_path, *edited)
        assert await team.serving() == {"v3"}


@pytest.mark.parametrize(
    ("version", "written", "end"),
    [
        ("2.0", [SETTINGS], "2.0"),
        ("v2", [RESOLVER | {"Subsets": SUBSETS | {"v4": {}}}], "v2"),
        ("v2", [RESOLVER], "v1"),
        ("v2", [RESOLVER | {"DefaultSubset": "v2"}, RESOLVER], "v1"),
    ],
)
@secured()
async def test_config_write_after_a_release(cluster, team_of, tmp_path, version, written, end):
    async with team_of(cluster) as team:
        await release(team, version)
        for entry in written:
            (tmp_path / "entry.json").write_text(json.dumps(entry))
            assert (await team.lictor("config", "write", tmp_path / "entry.json")).code == 0
        assert await team.serving() == {end}


@secured()
async def test_it_waits_a_while_for_a_version_that_is_starting(cluster, team_of):
    async with team_of(cluster, bare=True) as team:
        await team.start("2.0", status="critical")
        for version in ("1.0", "2.0"):
            done = await team.run(f"-to={version}", *QUICK, at={0: partial(team.start, version)})
            assert (done.code, await team.serving()) == (0, {version}), done.text
        assert ((await team.run("-to=typo")).code, await team.serving()) == (1, {"2.0"})


@secured()
async def test_a_new_timeout_does_not_keep_a_bad_version_serving(cluster, team_of, tmp_path):
    async with team_of(cluster, bare=True) as team:
        await release(team, "v1")
        await team.start("v2")
        team.traffic.versions["v2"] = BAD
        done = await team.run(*START, at={2: partial(apply, team, tmp_path, SETTINGS)})
        assert (done.code, await team.serving()) == (2, {"v1"}), done.text
        assert (await team.resolver())["ConnectTimeout"] == "3s"


@secured()
async def test_a_version_with_two_splits_is_refused_before_any_write(cluster, team_of):
    async with team_of(cluster, bare=True) as team:
        await release(team, "v1")
        await team.start("v2")
        marked = {"Weight": 10, "RequestHeaders": {"Set": {"x-beta": "1"}}}
        await team.write("splitter", Splits=[{"Weight": 90}, marked])
        before = await team.resolver(), await team.splitter()
        for flags in (QUICK, [AT_ONCE]):
            assert (await team.run("-to=v2", *flags)).code == 1
            assert (await team.resolver(), await team.splitter()) == before


@secured()
async def test_connections_that_stay_are_named_as_far_as_the_token_may_know(cluster, team_of):
    async with team_of(cluster) as team:
        await release(team, "v2")
        held = RouteCount(destination="api", service="api", subset="v2", protocol="tcp", open=3)
        team.traffic.report = lambda _: [held]
        done = await team.run("-undo")
        assert (done.code, "Done" in done.text, await team.serving()) == (3, False, {"v1"})
        assert "3 from web on c" in done.text
        assert "3 from web on c" in (await team.run()).text
        for rules, shown in (("write", {"Source": "web"}), ("read", {})):
            token = await cluster.create_token(f'service "api" {{ policy = "{rules}" }}')
            found = await cluster.get("c", "/v1/lictor/traffic/subsets?service=api", token=token)
            named = [each for row in found["Rows"] for each in row.get("OpenBy", ())]
            assert named == [{"Subset": "v2", "Open": 3} | shown]
        team.traffic.report = lambda _: []
        assert (await team.run("-to=v1")).code == 0
        assert "Remaining" not in json_of(await team.run("-format=json"))


@secured()
async def test_a_route_to_an_unreleased_version_is_told_its_subset(cluster, team_of, tmp_path):
    async def write(kind, text):
        (tmp_path / "a.hcl").write_text(f'Kind = "service-{kind}"\nName = "api"\n{text}')
        return await team.lictor("config", "write", tmp_path / "a.hcl")

    route = (
        'Routes = [{ Match { HTTP { PathPrefix = "/a" } } Destination { ServiceSubset = "%s" } }]'
    )
    async with team_of(cluster, bare=True) as team:
        await release(team, "1.1")
        await team.start("1.2")
        refusal = (await write("router", route % "1.2")).text
        subsets = re.search(r'Subsets = \{ "(.*?)".*\} \}', refusal)
        assert (await write("resolver", subsets[0])).code == 0
        assert (await write("router", route % subsets[1])).code == 0
        assert await team.serving() == {"1.1", "1.2"}
