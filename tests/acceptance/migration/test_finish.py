"""``lictor migrate finish`` against a real Consul."""

import json
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
from support.migration import SECONDS, Pair
from support.polling import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.needs_consul, pytest.mark.timeout(900)]

LEFT, FAILED = 3, 4


def create_session(agent, **fields):
    return agent.put("/v1/session/create", fields).json()["ID"]


def acquires(agent, key, session):
    return agent.put(f"/v1/kv/{key}?acquire={session}&flags=42", "held").json()


def has_left(consul, name):
    statuses = {member["Name"]: member["Status"] for member in consul.get("/v1/agent/members")}
    if statuses.get(name) == FAILED:  # a busy server has missed its last message
        consul.put(f"/v1/agent/force-leave/{name}")
    return statuses.get(name, LEFT) == LEFT


def late_uses(agent):
    return " ".join(agent.get("/v1/lictor/migration").get("LateUses", ()))


def count_until(agent, done):
    """Increment a counter by compare-and-set; return how often that was acknowledged."""
    acknowledged = last_index = 0
    while not done.wait(0.05):
        response = agent.request("GET", "/v1/kv/counter")
        if response.status == 200:
            assert int(response.headers["x-consul-index"]) >= last_index
            last_index, [entry] = int(response.headers["x-consul-index"]), response.json()
            path = f"/v1/kv/counter?cas={entry['ModifyIndex']}&flags={entry['Flags'] + 1}"
            acknowledged += agent.request("PUT", path).body.strip() == b"true"
    return acknowledged


def finish_under_writes(pair):
    done = Event()
    pair.lictor.put("/v1/kv/counter")
    with ThreadPoolExecutor(1) as pool:
        counter = pool.submit(count_until, pair.lictor, done)
        try:
            pair.migrate("finish", "-max-hold=1m")
        finally:
            done.set()
    assert pair.lictor.get("/v1/kv/counter")[0]["Flags"] >= counter.result()


def test_finish_takes_over_locks_and_reports_a_late_write(tmp_path):
    with Pair(tmp_path, consul_clients=1) as pair:
        consul, lictor = pair.start().consul, pair.lictor
        consul.put("/v1/kv/data/large", bytes(range(256)) * 2048)
        pair.migrate("start")
        refused = lictor.request("PUT", "/v1/lictor/migration/finish")
        assert (refused.status, "old0" in refused.text) == (409, True)
        pair.consul_clients[0].leave()
        wait_for("the client to leave", lambda: has_left(consul, "old0"), seconds=SECONDS)

        holder, rival = create_session(lictor, TTL="1h"), create_session(lictor)
        assert acquires(lictor, "data/job", holder)
        bound = json.dumps({"Session": holder, "Service": {"Service": "db"}})
        query = lictor.request("POST", "/v1/query", bound).json()
        backup = create_session(consul, Name="backup", Behavior="delete", LockDelay="60s")
        assert acquires(consul, "delayed", backup)
        brief = create_session(lictor, LockDelay="60s")
        assert acquires(lictor, "tree/delayed", brief)
        wait_for(
            "the loss",
            lambda: lictor.get("/v1/lictor/migration")["IncompleteSwaps"],
            seconds=SECONDS,
        )
        pair.migrate("accept", "old0")
        left = pair.migrate("status").stdout.splitlines()[-1]
        assert (consul.name in left, "delayed" in left, "job" in left) == (True, True, False)
        refused = pair.migrate("finish", check=False)
        assert (refused.returncode, "backup" in refused.stderr) == (1, True)
        consul.put(f"/v1/session/destroy/{backup}")
        lictor.put(f"/v1/session/destroy/{brief}")
        assert lictor.request("DELETE", "/v1/kv/tree/?recurse").status == 200
        session = lictor.get(f"/v1/session/info/{holder}")
        finish_under_writes(pair)

        for key in ("delayed", "tree/delayed"):
            if acquires(lictor, key, rival):  # a slow machine: then Consul's delay is over too
                assert acquires(consul, key, rival)
        wait_for("a new lock", lambda: acquires(lictor, "tree/new", rival), seconds=SECONDS)
        assert lictor.get("/v1/kv/data/?recurse") == consul.get("/v1/kv/data/?recurse")
        assert lictor.put(f"/v1/session/renew/{holder}").json() == session
        assert not acquires(lictor, "data/job", rival)
        assert lictor.get(f"/v1/query/{query['ID']}")[0]["Session"] == holder

        consul.put(f"/v1/session/destroy/{holder}")
        consul.put("/v1/kv/stray", "1")
        wait_for("the report", lambda: "stray" in late_uses(lictor), seconds=SECONDS, interval=0.2)
        assert not any(name in late_uses(lictor) for name in ("data/job", "query", "token"))
        assert lictor.get("/v1/kv/data/job")[0]["Session"] == holder
        assert lictor.request("GET", "/v1/kv/stray").status == 404
        pair.migrate("status")
        pair.consul_clients[0].launch()
        wait_for(
            "exit code 1", lambda: pair.migrate("status", check=False).returncode, seconds=SECONDS
        )
        consul.kill()
        lictor.put(f"/v1/kv/data/job?release={holder}")
        assert acquires(lictor, "data/job", rival)
