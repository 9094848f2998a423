"""Who may see the past values of keys, and the names of deleted keys."""

from __future__ import annotations

import asyncio
import json
import re
from base64 import b64encode

import pytest
from support.network_client import Exchange
from support.simulated_acl import MANAGED, READER, ROOT, WRITER, grant, policy, with_acls
from support.simulated_cluster import simulated

READS = 'key_prefix "secret/" { policy = "read" }'
WRITES = 'key_prefix "secret/" { policy = "write" }'
WRITES_ANOTHER = READS + ' key "secret/own" { policy = "write" }'
OLD = b"old password"
GONE = (OLD, b64encode(OLD), b"secret/deleted")


async def write_the_past(cluster):
    """Delete one key and replace another. Return an index before, and one between."""
    before = (await cluster.manage("GET", "/v1/lictor/history"))["OldestIndex"]
    for key in ("deleted", "replaced"):
        await cluster.manage("PUT", f"/v1/kv/secret/{key}", OLD)
    between = (await cluster.manage("GET", "/v1/kv/secret/replaced"))[0]["ModifyIndex"]
    await cluster.manage("DELETE", "/v1/kv/secret/deleted")
    await cluster.manage("PUT", "/v1/kv/secret/replaced", b"new")
    return before, between


async def stream(cluster, name, token, after):
    transport, reader = await cluster.connect(name, Exchange)
    target = f"/v1/lictor/stream?kv=secret/&after={after}&token={token}"
    transport.write(f"GET {target} HTTP/1.0\r\n\r\n".encode())
    await asyncio.sleep(2)
    transport.abort()
    return bytes(reader.received)


def keys_of(received):
    """Whether each event is a snapshot, and its keys."""
    events = map(json.loads, re.findall(rb"^data: (.*)$", received, re.MULTILINE))
    return [
        (
            "Snapshot" in event,
            [each["Key"] for each in event["KV"]["Added"] + event["KV"]["Changed"]],
        )
        for event in events
    ]


async def past_answers(cluster, name, token, before, between):
    paths = [
        f"kv/secret/deleted?at={between}",
        f"kv/secret/replaced?raw&at={between}",
        f"kv/secret/?recurse&at={between}",
        f"kv/secret/?recurse&stale&limit=1&at={between}",
        f"kv/?recurse&filter=Flags==0&at={between}",
        f"kv/secret/?keys&at={between}",
        f"kv/secret/?keys&separator=/&at={between}",
        "lictor/history/kv/secret/deleted",
        "lictor/history/kv/secret/replaced",
        "lictor/history/deleted/secret/",
        "lictor/history/deleted/",
        "lictor/history/deletes/",
        "lictor/history/folder/secret/",
        "lictor/undelete/kv/secret/?recurse",
        "lictor/undelete/kv/secret/deleted",
        f"lictor/rollback/kv/secret/replaced?to={between}",
        f"lictor/rollback/kv/secret/?recurse&to={between}",
    ]
    answers = {"stream": (200, await stream(cluster, name, token, before))}
    for path in paths:
        answers[path] = await cluster.request(name, "GET", f"/v1/{path}", token=token)
    return answers


def leaks(answers):
    """The paths that show what is gone. A denial may repeat the name in the request."""
    assert {status for status, _ in answers.values()} <= {200, 403, 404}
    shown = {path: body for path, (status, body) in answers.items() if status == 200}
    return {path for path, body in shown.items() if any(secret in body for secret in GONE)}


@pytest.mark.parametrize("rules", [READS, WRITES_ANOTHER])
@pytest.mark.parametrize("is_new", [True, False], ids=["new token", "widened token"])
@with_acls(1)
async def test_a_reader_gets_no_past_value_on_any_route(cluster, rules, is_new):
    if not is_new:
        await grant(cluster, READER, 'key "other" { policy = "read" }')
    past = await write_the_past(cluster)
    await grant(cluster, WRITER, WRITES)
    await (grant(cluster, READER, rules) if is_new else cluster.apply(policy(READER, rules)))
    for name in ("s0", "c"):
        for writer in (ROOT, WRITER):  # first, so that a shared cache would have their answers
            answers = await past_answers(cluster, name, writer, *past)
            assert leaks(answers) == answers.keys()
        answers = await past_answers(cluster, name, READER, *past)
        assert leaks(answers) == set()
        assert keys_of(answers["stream"][1]) == [(True, ["secret/replaced"])]
        assert b"secret/replaced" in answers["lictor/history/folder/secret/"][1]


@with_acls(1)
async def test_a_reader_resumes_its_stream_and_a_younger_token_with_its_rules_does_not(cluster):
    reader = await cluster.create_token(READS)
    await cluster.manage("PUT", "/v1/kv/secret/first", b"1")
    after = (await cluster.manage("GET", "/v1/kv/secret/first"))[0]["ModifyIndex"]
    await write_the_past(cluster)
    younger = await cluster.manage("PUT", "/v1/acl/token", {"Policies": [{"Name": "p0"}]})
    for name in ("s0", "c"):
        assert keys_of(await stream(cluster, name, reader, after)) == [
            (False, ["secret/deleted"]),
            (False, ["secret/replaced"]),
            (False, []),
            (False, ["secret/replaced"]),
        ]
        received = await stream(cluster, name, younger["SecretID"], after)
        assert keys_of(received) == [(True, ["secret/first", "secret/replaced"])]
        assert not any(secret in received for secret in GONE)


@simulated(1, **MANAGED, primary_datacenter="dc1")
async def test_a_new_token_that_only_the_primary_stores_gets_no_older_change(cluster):
    await cluster.add_datacenter(**{"acl.tokens.replication": ROOT})
    await cluster.create_token(READS)
    await asyncio.sleep(15)
    after = (await cluster.call("far", "GET", "/v1/lictor/history", token=ROOT))["OldestIndex"]
    await cluster.call("far", "PUT", "/v1/kv/secret/deleted", OLD, token=ROOT)
    await cluster.call("far", "DELETE", "/v1/kv/secret/deleted", token=ROOT)
    await asyncio.sleep(1)
    token = await cluster.manage("PUT", "/v1/acl/token", {"Policies": [{"Name": "p0"}]})
    await asyncio.sleep(1)
    await cluster.call("far", "PUT", "/v1/kv/secret/later", b"1", token=ROOT)
    received = await stream(cluster, "far", token["SecretID"], after)
    assert keys_of(received) == [(True, []), (False, ["secret/later"])]
