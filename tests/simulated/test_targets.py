"""Prepared queries that fail over to a list of targets."""

import json

from support import simulated_datacenters as two
from support.newer_api import NODE, play

PEER, FAR = {"Peer": "p"}, {"Datacenter": "dc2"}


def query(**failover):
    return {"Name": "q", "Service": {"Service": "web", "Failover": failover}}


def test_targets_are_filled_in_and_tried_in_order_each_once():
    async def scenario(cluster, _):
        web = json.dumps({**NODE, "Service": {"Service": "web"}}).encode()
        await cluster.ask("far", "PUT", "/v1/catalog/register", web)
        places = [{"Datacenter": name} for name in ("dc1", "nowhere", "${name.suffix}")]
        body = query(Targets=[PEER, PEER, *places, {"Peer": "last"}])
        body["Template"] = {"Type": "name_prefix_match"}
        await cluster.ask("s0", "POST", "/v1/query", json.dumps(body).encode())
        for name, expected in (("qdc2", ("dc2", 2, 1)), ("q", ("dc1", 2, 0))):
            found = await cluster.get("s0", f"/v1/query/{name}/execute")
            assert (found["Datacenter"], found["Failovers"], len(found["Nodes"])) == expected
        (record,) = (await cluster.client("s0").dns("qdc2.query.consul")).rr
        assert str(record.rdata) == NODE["Address"]

    two.play(scenario)


def test_targets_are_in_a_snapshot_and_shown_only_where_they_were_set():
    async def story(user):
        path = "/query/" + (await user.ask("POST", "/query", query(Targets=[PEER, FAR])))["ID"]
        await user.undone(user.ask("DELETE", path))
        assert (await user.get(path))[0]["Service"]["Failover"]["Targets"] == [PEER, FAR]
        await user.put(path, query(NearestN=1, Targets=None))
        assert list((await user.get(path))[0]["Service"]["Failover"]) == ["NearestN", "Datacenters"]

    play(story)


def test_targets_stand_alone_and_each_names_one_place():
    async def story(user):
        for body, words in (
            (query(Targets=[FAR], NearestN=1), b"cannot be set with"),
            (query(Targets=[FAR], Datacenters=["dc2"]), b"cannot be set with"),
            (query(Targets=[FAR, {}]), b"Targets[1] must have either"),
            (query(Targets=[FAR | PEER]), b"Targets[0] must have either"),
            (query(Targets=["dc2"]), b"expected an object, got a string"),
        ):
            assert words in (await user.send("POST", "/query", body))[1]
        assert await user.get("/query") == []

    play(story)
