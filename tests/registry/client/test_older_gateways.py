"""An agent that would drop a route's restriction gets the rule without its services."""

import asyncio

from lictor.raft.transport.handshake import Versions
from lictor.registry.config_entries.validation import read_entry
from lictor.registry.model.commands.mesh import SetConfigEntry
from lictor.registry.model.questions.mesh import ListConfigEntries

from .scenario import with_client

ROUTES = ListConfigEntries("http-route")
JWT = {"JWT": {"Providers": [{"Name": "staff"}]}}
LISTENER = {"Port": 80, "Protocol": "http"}


def write(cluster, kind, name, **fields):
    cluster.apply(SetConfigEntry(read_entry(kind, {"Name": name, **fields}), None))


def configure(cluster):
    write(cluster, "jwt-provider", "staff", JSONWebKeySet={"Local": {"Filename": "keys"}})
    write(cluster, "api-gateway", "front", Listeners=[LISTENER])
    by_segments = {"Matches": [{"Path": {"Match": "segment-prefix", "Value": "/a/"}}]}
    rules = [each | {"Services": [{"Name": "web"}]} for each in ({}, {"Filters": JWT}, by_segments)]
    write(cluster, "http-route", "shop", Parents=[{"Name": "front"}], Rules=rules)


def served(answer):
    return [bool(each.services) for each in answer.value[0].rules]


@with_client(versions=Versions(1, 7))
async def test_an_older_agent_gets_newer_rules_closed(cluster, client):
    configure(cluster)
    first = await client.read(ROUTES)
    assert served(first) == [True, False, False]
    paths = [(each.path.match, each.path.value) for each in first.value[0].rules[2].matches]
    assert paths == [("exact", "/a"), ("prefix", "/a/")]
    waiting = asyncio.ensure_future(client.read(ROUTES, index=first.index))
    await asyncio.sleep(1)
    write(cluster, "api-gateway", "front", Listeners=[LISTENER | {"Default": JWT}])
    assert served(await waiting) == [False, False, False]


@with_client()
async def test_a_current_agent_gets_them_whole(cluster, client):
    configure(cluster)
    assert served(await client.read(ROUTES)) == [True, True, True]
