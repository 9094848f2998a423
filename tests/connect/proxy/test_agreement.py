"""What is enforced, what is explained and what the API answers is one and the same.

Rules are written to the shipped HTTP API and read back as a sidecar reads them; the shipped worker
then gets a handshake for every connection and the bytes of every request.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from contextlib import asynccontextmanager
from functools import cache
from random import Random
from types import SimpleNamespace
from urllib.parse import urlencode

import msgspec
import pytest
from msgspec.structs import replace
from support.memory_server import MemoryAgent
from support.mesh.authority import authority, uri
from support.mesh.http_callee import FINE, get
from support.mesh.policies import a_call, a_policy, by_hand
from support.mesh.worker import APP, PUBLIC, Peer, WorkerHarness, client_context, snapshot
from support.soak import SOAK

from lictor.connect.discovery.config_entries import MeshSettings
from lictor.connect.proxycfg.agent_responses import IntentionEntry
from lictor.connect.proxycfg.builder import _rule
from lictor.connect.proxycfg.snapshot import Policy, Public

POLICIES = 250 if SOAK else 25
CALLS = 40
"""For each policy: 10,000 pairs where there is time."""


@cache
def context_of(source):
    return client_context(authority().leaf(uri(source)))


class Sidecars:
    """Two workers of ``db``: one authorizes connections, the other requests."""

    def __init__(self):
        leaf = authority().leaf(uri("db"))
        public = Public(bind=PUBLIC, app=APP, protocol="http")
        self.tcp = WorkerHarness(snapshot(leaf, access_log=True))
        self.http = WorkerHarness(snapshot(leaf, access_log=True, public=public))
        self.callers = {}
        """Kept from one policy to the next, as long as the worker keeps them."""

    def enforce(self, policy):
        for world in (self.tcp, self.http):
            world.change(policy=policy)

    def meet(self, call):
        """Whether ``call`` reaches the application, and the reason in the access log."""
        world = self.tcp if call.sent is None else self.http
        reached = self._connect(call.source) if call.sent is None else self._ask(call)
        protocol = world.snapshot.public.protocol
        *_, access = (one.access for one in world.access_entries if one.access.protocol == protocol)
        world.access_entries.clear()
        return reached, access.reason

    def _connect(self, source):
        world = self.tcp
        peer = Peer(world, world.io.call(PUBLIC), context_of(source)).pump(4)
        reached = bool(world.applications)
        assert peer.cut_off != reached
        if reached:
            world.applications.pop().close()
            peer.goodbye()
        peer.end.close()
        world.settle()
        return reached

    def _ask(self, call):
        world, sent = self.http, call.sent
        peer = self.callers.get(call.source)
        if peer is None or peer.pump(1).closed or peer.cut_off:
            peer = Peer(world, world.io.call(PUBLIC), context_of(call.source)).pump(4)
            self.callers[call.source] = peer
        peer.send(get(sent.path, *map(": ".join, sent.headers), method=sent.method))
        asked = [(end, head) for end in world.applications if (head := end.read())]
        normalizes = world.worker.state.rbac.matches_on_path(call.source)
        for end, head in asked:
            target = head.decode().split()[1]
            assert target.partition("?")[0] == call.meant if normalizes else target == sent.path
            end.send(FINE)
        answer, peer.received = peer.pump(2).received, b""
        assert answer == FINE if asked else answer.split()[1] in {b"400", b"403"}
        return bool(asked)


class API:
    """An agent's, over one connection."""

    def __init__(self, client):
        self.client = client

    async def get(self, path, query):
        answer = await self.client.request("GET", f"{path}?{urlencode(query)}")
        assert answer.status == 200, answer.text
        return json.loads(answer.body)

    async def write(self, policy):
        """Make the rules those of ``policy``; the policy as a sidecar comes to know it."""
        for destination in ("db", "*"):
            sources = [
                {"Name": rule.source, "Action": rule.action, "Permissions": rule.permissions}
                for rule in policy.rules
                if rule.destination == destination
            ]
            entry = {"Kind": "service-intentions", "Name": destination, "Sources": sources}
            answer = await (
                self.client.request("PUT", "/v1/config", msgspec.json.encode(entry))
                if sources
                else self.client.request("DELETE", f"/v1/config/service-intentions/{destination}")
            )
            assert answer.status == 200, answer.text
        found = await self.get("/v1/connect/intentions/match", {"by": "destination", "name": "db"})
        read = msgspec.convert(found["db"] or [], list[IntentionEntry])
        return Policy(rules=tuple(map(_rule, read)), default_allow=policy.default_allow)

    async def check(self, call):
        ends = {"source": call.source, "destination": "db"}
        return (await self.get("/v1/connect/intentions/check", ends))["Allowed"]

    async def explain(self, call):
        query = [("source", call.source), ("destination", "db")]
        if sent := call.sent:
            query += [("path", sent.path), ("method", sent.method)]
            query += [("header", f"{name}:{value}") for name, value in sent.headers]
        return await self.get("/v1/lictor/intentions/explain", query)


@asynccontextmanager
async def api_of(*, default_allow):
    async with MemoryAgent(default_allow=default_allow) as agent:
        client = await agent.connect()
        try:
            yield API(client)
        finally:
            await client.close()


async def agreed(api, sidecars, policy, calls):
    """Under ``policy``, the verdict on each of ``calls`` that everybody comes to."""
    sidecars.enforce(await api.write(policy))
    verdicts = []
    for call in calls:
        expected, reply = by_hand(policy, call), await api.explain(call)
        about = (policy, call)
        assert sidecars.meet(call) == (reply["Allowed"], reply["Reason"]), about
        named = [
            (each["Rule"]["SourceName"], each["Rule"]["DestinationName"])
            for each in reply["Considered"]
            if each["Decides"]
        ]
        rule = expected.rule
        assert named[:1] == ([(rule.source, rule.destination)] if rule else []), about
        assert not named[1:] or (rule.permissions and expected.permission is None), about
        assert reply["Allowed"] == expected.allowed, about
        assert reply.get("Permission") == expected.permission, about
        # check takes no request: to it, as to a connection, a rule with permissions says no
        assert await api.check(call) == (reply["Allowed"] and reply["Layer"] == 4), about
        verdicts.append(expected)
    return verdicts


def kinds(call, verdict):
    """What a pair is an example of."""
    yield ("request" if call.sent else "connection", verdict.allowed)
    if verdict.ambiguous:
        yield "ambiguous"
    if verdict.permission is not None:
        http = verdict.rule.permissions[verdict.permission].http
        yield from (name for name in http.__struct_fields__ if getattr(http, name))
        if call.sent.path != call.meant:
            yield "spelt otherwise"


@pytest.mark.slow
async def test_worker_explanation_and_check_agree_with_the_named_rule_and_without_it():
    """Without the named rule the verdict is that of the next in line, which may say the same."""
    rng, sidecars, seen = Random(13), Sidecars(), Counter()
    async with api_of(default_allow=True) as lenient, api_of(default_allow=False) as strict:
        for _ in range(POLICIES):
            policy, calls = a_policy(rng), [a_call(rng) for _ in range(CALLS)]
            api = lenient if policy.default_allow else strict
            decided = defaultdict(list)
            verdicts = await agreed(api, sidecars, policy, calls)
            for call, verdict in zip(calls, verdicts, strict=True):
                seen.update(kinds(call, verdict))
                if verdict.rule is not None:
                    decided[verdict.rule].append(call)
            for rule, its in decided.items():
                others = replace(policy, rules=tuple(one for one in policy.rules if one != rule))
                for call, now in zip(its, await agreed(api, sidecars, others, its), strict=True):
                    seen["turned"] += now.allowed != by_hand(policy, call).allowed
    assert len(seen) == 12, seen
    assert min(seen.values()) >= POLICIES // 5, seen
    assert seen["turned"] > POLICIES * CALLS // 5


@pytest.mark.parametrize(
    "settings",
    [
        {"MergeSlashes": True},
        {"InsecureDisablePathNormalization": True},
        *({"HeadersWithUnderscoresAction": each} for each in ("DROP_HEADER", "REJECT_REQUEST")),
        *(
            {"PathWithEscapedSlashesAction": each}
            for each in (
                "KEEP_UNCHANGED", "REJECT_REQUEST", "UNESCAPE_AND_REDIRECT", "UNESCAPE_AND_FORWARD",
            )
        ),
    ],
)  # fmt: skip
async def test_worker_and_explanation_agree_under_request_normalization(settings):
    permissions = [
        {"Action": "deny", "HTTP": {"PathPrefix": "/admin/"}},
        {"Action": "deny", "HTTP": {"Header": [{"Name": "X-Role", "Exact": "guest"}]}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
    ]
    rule = SimpleNamespace(source="web", destination="db", action="", permissions=permissions)
    mesh = {"HTTP": {"Incoming": {"RequestNormalization": settings}}}
    sidecars = Sidecars()
    world = sidecars.http
    async with api_of(default_allow=False) as api:
        await api.client.request("PUT", "/v1/config", json.dumps({"Kind": "mesh", **mesh}).encode())
        sidecars.enforce(await api.write(SimpleNamespace(rules=[rule], default_allow=False)))
        world.change(mesh=msgspec.convert(mesh, MeshSettings))
        for path, headers in (
            *((each, ()) for each in ("/a", "//admin/", "/%61dmin/", "/admin%2F", "/a%2Fb", "/%z")),
            ("/a", (("X_Role", "guest"),)),
        ):
            sent = SimpleNamespace(method="GET", path=path, headers=headers)
            reply = await api.explain(SimpleNamespace(source="web", sent=sent))
            peer = Peer(world, world.io.call(PUBLIC), context_of("web")).pump(4)
            peer.send(get(path, *map(": ".join, headers)))
            asked = [end for end in world.applications if end.read()]
            for end in asked:
                end.send(FINE)
            peer.pump(2)
            enforced = (bool(asked), world.access_entries[-1].access.reason)
            assert enforced == (reply["Allowed"], reply["Reason"]), (path, headers)
