"""``/v1/lictor/kv/locks``."""

from __future__ import annotations

import json

from support.simulated_acl import ROOT, form_with_acls, grant
from support.simulated_cluster import simulated

from lictor.registry.queries.handlers import kv_locks

TEAM = "aaaaaaaa-0000-0000-0000-00000000000e"
LOCKS = "/v1/lictor/kv/locks"


@simulated()
async def test_locks_are_listed_by_prefix_session_and_node_as_far_as_readable(cluster, monkeypatch):
    async def put(path, body):
        content = json.dumps(body).encode()
        assert await cluster.status("s0", "PUT", f"/v1/{path}", content, token=ROOT) == 200

    async def locked(query, token=ROOT):
        found = await cluster.get("c", f"{LOCKS}?{query}", token=token)
        return [each["Key"] for each in found["Locks"]], found["Omitted"]

    await form_with_acls(cluster, 1)
    await grant(cluster, TEAM, 'key_prefix "a/" { policy = "read" }')
    await put("kv/a/free", "")
    sessions = {}
    for node, keys in (("one", ("b", "a/deep/z")), ("two", ("a/y", "a/x"))):
        await put("catalog/register", {"Node": node, "Address": "192.0.2.1"})
        await put("session/create", {"Node": node, "NodeChecks": []})
        (session,) = await cluster.get("s0", f"/v1/session/node/{node}", token=ROOT)
        sessions[node] = session["ID"]
        for key in keys:
            await put(f"kv/{key}?acquire={session['ID']}", "")
    assert await locked("") == (["a/deep/z", "a/x", "a/y", "b"], 0)
    assert await locked("prefix=a/&separator=/") == (["a/x", "a/y"], 0)
    assert await locked("node=ONE") == (["a/deep/z", "b"], 0)
    assert await locked(f"node=two&session={sessions['one']}") == ([], 0)
    assert await locked(f"session={sessions['one']}", TEAM) == (["a/deep/z"], 0)
    assert await cluster.status("c", "GET", f"{LOCKS}?node=one", token=TEAM) == 403
    await put(f"session/destroy/{sessions['two']}", {})
    monkeypatch.setattr(kv_locks, "MAX_LOCKS", 1)
    assert await locked("") == (["a/deep/z"], 1)
    assert await locked("", TEAM) == (["a/deep/z"], 0)
