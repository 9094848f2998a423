"""Intentions that would look right and match nothing, and the limit of an entry's sources."""

import json

import pytest
from support.simulated_cli import SimulatedCLI
from support.simulated_cluster import simulated

from lictor.registry.config import InvalidConfig
from lictor.registry.config_entries.bootstrap import bootstrap_commands
from lictor.registry.errors import Refused, TooLarge
from lictor.registry.limits import input_limits
from lictor.registry.model.commands.mesh import SetIntention, SetServiceIntentions
from lictor.registry.model.records import ServiceIntentions, SourceIntention
from lictor.registry.state.commands.mesh.intention_guard import check_intention_write
from lictor.registry.state.store import State

PATH = "/v1/connect/intentions"
MISSPELLED = [
    ("report ", "api"),
    ("\treport", "api"),
    ("report\xa0", "api"),
    ("rep\u200bort", "api"),
    ("Report", "api"),
    ("* ", "api"),
    ("report", "api "),
    ("report", "api\n"),
]


def entry(source, destination, **fields):
    sources = [{"Name": source, "Action": "deny", **fields}]
    return {"Kind": "service-intentions", "Name": destination, "Sources": sources}


async def register(cluster, *names):
    for name in names:
        body = {"Node": "n", "Address": "10.9.9.9", "Service": {"Service": name}}
        await cluster.call("s0", "PUT", "/v1/catalog/register", body)


async def statuses(cluster, source, destination, id_):
    """The status of each route that writes this deny."""
    calls = cluster.agents["s0"]._http.local_calls
    rule = {"SourceName": source, "DestinationName": destination, "Action": "deny"}
    writes = [
        ("POST", PATH, {}, rule),
        ("PUT", f"{PATH}/{id_}", {}, rule),
        ("PUT", f"{PATH}/exact", {"source": source, "destination": destination}, rule),
        ("PUT", "/v1/config", {}, entry(source, destination)),
    ]
    return [
        (await calls.call(method, path, query, "", json.dumps(body).encode())).status
        for method, path, query, body in writes
    ]


@simulated(1, **{"connect.enabled": True})
async def test_every_route_refuses_a_misspelled_name(cluster):
    await register(cluster, "report", "api")
    other = {"SourceName": "a", "DestinationName": "b", "Action": "deny"}
    id_ = (await cluster.call("s0", "POST", PATH, other))["ID"]
    for source, destination in MISSPELLED:
        assert 200 not in await statuses(cluster, source, destination, id_), (source, destination)
        draft = {"Entries": [entry(source, destination)]}
        assert (await cluster.call("s0", "POST", "/v1/lictor/apply/dry-run", draft))["Problems"]
    assert len(await cluster.get("s0", PATH)) == 1
    await register(cluster, "Report")
    for source, destination in (("Report", "API"), ("later", "api")):
        assert (await statuses(cluster, source, destination, id_))[2:] == [200, 200]


@simulated(1, **{"connect.enabled": True})
async def test_a_plan_names_the_new_names_that_no_service_has(cluster):
    await register(cluster, "report", "api")

    async def unknown(*draft):
        plan = await cluster.call("s0", "POST", "/v1/lictor/intentions/plan", list(draft))
        return plan.get("UnknownAdded", []), plan.get("UnknownRemoved", [])

    assert await unknown(entry("report", "API"), entry("*", "*")) == ([], [])
    assert await unknown(entry("reprot", "apu")) == (["apu", "reprot"], [])
    await cluster.call("s0", "PUT", "/v1/config", entry("reprot", "api"))
    assert await unknown(entry("reprot", "api")) == ([], [])
    assert await unknown(entry("report", "api")) == ([], ["reprot"])


@simulated(1, **{"connect.enabled": True})
async def test_a_deny_in_another_letter_case_denies_or_is_refused(cluster, monkeypatch, capfd):
    lictor = SimulatedCLI(monkeypatch, capfd)

    async def create(words):
        return (await lictor(cluster, "intention", "create", *words.split())).code

    async def is_allowed():
        return (await cluster.get("s0", f"{PATH}/check?source=cron&destination=store"))["Allowed"]

    assert [await create("Cron store"), await create("-deny cron store")] == [0, 1]
    await register(cluster, "cron", "store")
    assert (await create("-replace -deny CRON store"), await is_allowed()) == (1, True)
    assert (await create("-replace -deny cron STORE"), await is_allowed()) == (0, False)
    assert len(await cluster.get("s0", PATH)) == 1


def test_a_bootstrap_entry_with_white_space_is_refused():
    with pytest.raises(InvalidConfig):
        bootstrap_commands([entry("report ", "api")])


def deny(name, **fields):
    return SourceIntention(name=name, action="deny", precedence=9, type="consul", **fields)


def storing(*sources):
    state = State()
    stored = ServiceIntentions(name="api", sources=sources, create_index=0, modify_index=0)
    state.intentions.put(stored, index=1)
    return state, stored


def test_a_stored_misspelling_may_be_written_back():
    state, stored = storing(deny("report "), deny("web", namespace="prod"))
    check_intention_write(state, SetServiceIntentions(stored))
    for source in (deny("other "), *(deny("other", namespace=ns) for ns in ("Default", "prod"))):
        with pytest.raises(Refused):
            check_intention_write(state, SetIntention("api", source))


def test_a_full_entry_takes_no_further_source():
    sources = [deny(f"s{at}") for at in range(input_limits.SOURCES.maximum)]
    check_intention_write(storing(*sources[1:])[0], SetIntention("api", deny("last")))
    state, _ = storing(*sources)
    check_intention_write(state, SetIntention("api", deny("s7", description="changed")))
    with pytest.raises(TooLarge):
        check_intention_write(state, SetIntention("api", deny("one-more")))
