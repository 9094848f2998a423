"""An intention has the times of its creation and its last change, whichever route wrote it."""

import asyncio

from support.simulated_cluster import simulated

from lictor.registry.http.api.intentions.responses import NEVER
from lictor.registry.model.commands.mesh import SetServiceIntentions
from lictor.registry.model.records import ServiceIntentions, SourceIntention
from lictor.registry.server.federation.join_merge import is_same
from lictor.registry.state.commands.mesh.config_entries import set_intentions
from lictor.registry.state.store import State, Transaction

ENTRY = "/v1/config/service-intentions/api"


@simulated(1, **{"connect.enabled": True})
async def test_an_entry_gives_times_to_the_intentions_that_it_changes(cluster):
    async def write(**actions):
        await asyncio.sleep(10)
        sources = [{"Name": name, "Action": action} for name, action in actions.items()]
        entry = {"Kind": "service-intentions", "Name": "api", "Sources": sources}
        await cluster.call("s0", "PUT", "/v1/config", entry)
        rules = await cluster.get("s0", "/v1/connect/intentions")
        return {rule["SourceName"]: (rule["CreatedAt"], rule["UpdatedAt"]) for rule in rules}

    first = await write(web="allow", cron="allow")
    created, updated = first["web"]
    assert created == updated != NEVER
    stored = await cluster.get("s0", ENTRY)
    assert "Legacy" not in str(stored)
    assert (await write(web="allow", cron="allow"), await cluster.get("s0", ENTRY)) == (
        first,
        stored,
    )
    second = await write(web="deny", cron="allow")
    assert (second["cron"], second["web"][0]) == (first["cron"], created)
    assert second["web"][1] > updated
    exact = "/v1/connect/intentions/exact?source=web&destination=api"
    await cluster.call("s0", "PUT", exact, {"Action": "allow"})
    assert (await cluster.get("s0", exact))["CreatedAt"] == created


def entry(**times):
    source = SourceIntention(name="web", action="deny", precedence=9, type="consul", **times)
    return ServiceIntentions(name="api", sources=(source,), create_index=0, modify_index=0)


def test_no_time_is_stored_while_a_server_may_be_of_the_last_release():
    tx = Transaction(State())
    tx.begin(1, 5)
    set_intentions(tx, SetServiceIntentions(entry(), as_written=True))
    assert tx.state.intentions.rows["api"].sources == entry().sources


def test_the_times_are_no_conflict_between_two_datacenters():
    assert is_same(entry(legacy_create_time=1, legacy_update_time=2), entry())
