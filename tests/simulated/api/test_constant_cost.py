"""An operation on one record costs the same however many others there are.

Every sample runs among few records of each kind, and again among many. Its work is counted in the
client agent and the leader, with authorization, history and the routines that a write wakes.
"""

import asyncio
import gc
import json
import re
from collections import Counter
from functools import partial
from itertools import count

import pytest
from support.api_writes import REQUESTS, login_bodies
from support.cases.single_records import EXEMPT, Subject, entry
from support.host_records import adoption_body
from support.simulated_acl import ROOT, form_with_acls
from support.simulated_cluster import simulate
from support.work_counts import count_visits, counted_work

from lictor.registry.client.subscriptions import IDLE_TIMEOUT
from lictor.registry.http.api.table import GROUPS
from lictor.registry.queries.declarations import QUERIES
from lictor.registry.state.declarations import COMMANDS

ADDED = 200
"""Records of each kind by which the second size is larger."""

TOLERANCE = {"lines": 2 * ADDED, "items": ADDED // 2, "bytes": 2 * ADDED}
"""Below the cost of the cheapest scan, and above that of longer numbers and deeper searches."""

ROUNDS = 5
"""The cheapest round counts, since a periodic routine may add to any."""

SETTLING = 0.003
"""Seconds for the routines that an operation wakes."""

ROUTES = [route for group in GROUPS for route in group.rows]
SETTINGS = {"acl.tokens.agent": ROOT, "connect.enabled": True}

SCANS = {
    "in Python": (lambda state: state.kv.changed_since(0), "lines"),
    "of rows in C": (lambda state: list(state.nodes.rows.values()), "items"),
    "by a copy": (lambda state: dict(state.tokens.rows), "items"),
    "of an index entry": (lambda state: list(state.checks.by("state", "passing")), "items"),
    "of sorted keys": (lambda state: max(state.kv.prefix_keys("")), "items"),
}
"""What the counts must notice, and which of them."""


class Sampler:
    """Runs the samples on a cluster, each round with new records."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._server = cluster.servers["s0"]
        self._state = self._server.machine.state
        self._numbers = count(1000)
        self._known = login_bodies(cluster.world.host("s0").runtime.clock.wall())
        """The values of ``$name``, and the fields of earlier responses."""

    async def prepare(self):
        method = self._known["method"] | {"Name": "model"}
        await self.send("PUT /v1/acl/auth-method", "", method)
        await self.send("POST /v1/query", "", {"Name": "model", "Service": {"Service": "consul"}})
        await self._write(entry("terminating-gateway", "exit", Services=[{"Name": "*"}]))
        now = self._cluster.world.host("s0").runtime.clock.wall()
        await self.send("PUT /v1/lictor/hosts/adopt", "", adoption_body(now))
        [self._method] = self._state.auth_methods.rows.values()
        [self._query] = self._state.queries.rows.values()

    def _subject(self):
        return Subject(next(self._numbers), self._query, self._method)

    async def grow(self, subjects):
        for alike in zip(*(self._subject().creations() for _ in range(subjects)), strict=True):
            await asyncio.gather(*map(self._server.write, alike))
        await asyncio.sleep(3.0)

    async def _write(self, command):
        assert await self._server.write(command) is not False, command

    async def send(self, route, rest="", body=None):
        method, path = route.split()
        rest = re.sub(r"\$(\w+)", lambda found: str(self._known[found[1]]), rest)
        start, _, end = path.partition("{")
        body = self._known[body[1:]] if isinstance(body, str) and body[0] == "$" else body
        status, content = await self._cluster.request(
            "c",
            method,
            start + rest + end.partition("}")[2],
            b"" if body is None else body,
            token=self._known["SecretID"] if "logout" in path else ROOT,
        )
        assert status == 200, (route, content)
        if method != "GET" and content.startswith(b"{"):
            self._known |= json.loads(content)

    def samples(self):
        """The name and the action of each. One must have run before the next is taken."""
        subject = self._subject()
        for command in subject.creations():
            yield type(command).__name__, partial(self._write, command)
        index = self._known["index"] = self._state.index
        for question in subject.questions(index):
            yield type(question).__name__, partial(self._server.read, question)
        for request in (*subject.requests(index), *REQUESTS):
            if request[0].split()[1] not in EXEMPT:
                yield request[0], partial(self.send, *request)
        for command in subject.changes(index):
            yield type(command).__name__, partial(self._write, command)

    async def measure(self, only=None):
        """The work of each sample, by its name and its number among those of that name."""
        await asyncio.sleep(2 * IDLE_TIMEOUT)  # ends the subscriptions that the last round started
        count_visits(self._state)
        costs, seen = {}, Counter()
        for name, action in self.samples():
            seen[name] += 1
            if only is not None and (name, seen[name]) not in only:
                await action()
                await asyncio.sleep(SETTLING)
                continue
            with counted_work() as costs[name, seen[name]]:
                await action()
                await asyncio.sleep(SETTLING)
        return costs

    async def measure_scans(self):
        costs = {}
        for name, (scan, _) in SCANS.items():
            with counted_work() as costs[name]:
                scan(self._state)
        with counted_work() as costs["list"]:
            await self.send("GET /v1/catalog/nodes")
        return costs


def excess(small, large):
    """By sample, the counts that grew beyond the tolerance, at both sizes."""
    grown = {}
    for sample, work in large.items():
        for unit, allowed in TOLERANCE.items():
            if work[unit] - small[sample][unit] >= allowed:
                grown.setdefault(sample, {})[unit] = (small[sample][unit], work[unit])
    return grown


async def compare_sizes(cluster):
    gc.collect()  # or the first size could reuse the compiled policies of an earlier test
    await form_with_acls(cluster, 1, **SETTINGS)
    sampler = Sampler(cluster)
    await sampler.prepare()
    await sampler.measure(only=())  # imports and first uses
    await sampler.grow(10)
    small, small_scans = await sampler.measure(), await sampler.measure_scans()
    await sampler.grow(ADDED)
    grown = small
    for _ in range(ROUNDS):
        if not (grown := excess(small, await sampler.measure(only=grown))):
            break
    scans = excess(small_scans, await sampler.measure_scans())
    return {"sampled": {name for name, _ in small}, "grown": grown, "scans": scans}


@pytest.fixture(scope="module")
def outcome():
    return simulate(compare_sizes, latency=(0.0001, 0.0001))


def test_no_operation_on_one_record_costs_more_among_many(outcome):
    assert not outcome["grown"], "\n".join(map(str, outcome["grown"].items()))


def test_the_counts_notice_each_kind_of_scan(outcome):
    for name, (_, unit) in SCANS.items():
        assert unit in outcome["scans"][name]
    assert "bytes" in outcome["scans"]["list"]


def test_every_declaration_has_a_sample_or_a_reason(outcome):
    kinds = {kind.__name__ for kind in (*COMMANDS, *QUERIES)}
    routes = {
        f"{route.method} {route.path}"
        for route in ROUTES
        if route.path not in EXEMPT and (route.listing is None or "{" in route.path)
    }
    assert (kinds | routes) - EXEMPT - outcome["sampled"] == set(), (
        "add a sample to Subject, or a name to REASONS, in tests/support/cases/single_records.py"
    )
    assert EXEMPT - kinds - {route.path for route in ROUTES} == set()
    assert EXEMPT & outcome["sampled"] == set()
