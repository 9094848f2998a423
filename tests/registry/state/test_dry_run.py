"""The order that a dry run gives to writes of config entries."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace

import pytest

from lictor.connect.intentions.match import decide
from lictor.connect.intentions.permissions import Request
from lictor.registry.config_entries.validation import kind_of, read_entry
from lictor.registry.limits.budget import LOOP_BUDGET, Budget, OverBudget
from lictor.registry.model.apply import entry_write
from lictor.registry.model.commands.mesh import DeleteConfigEntry
from lictor.registry.model.records import ServiceIntentions
from lictor.registry.state.commands.mesh.dry_run import dry_run
from lictor.registry.state.commands.mesh.intention_order import IntentionChange, order_intentions
from lictor.registry.state.store import State


def entry(kind, name, **fields):
    return read_entry(*kind_of({"Kind": kind, "Name": name, **fields}))


def intentions(name, **actions):
    sources = [{"Name": source, "Action": action} for source, action in actions.items()]
    return entry("service-intentions", name, Sources=sources)


def order(old, *new):
    state = State()
    for each in old:
        table = state.intentions if isinstance(each, ServiceIntentions) else state.config_entries
        table.put(each, index=1)
    rows = dict(state.config_entries.rows), dict(state.intentions.rows)
    writes = [each if isinstance(each, DeleteConfigEntry) else entry_write(each) for each in new]
    found = dry_run(state, writes)
    assert (found.problems, rows) == ((), (state.config_entries.rows, state.intentions.rows))
    return [step.id.partition("/")[0] + "*" * bool(step.interim) for step in found.steps]


def route(service):
    return entry("tcp-route", "r", Parents=[{"Name": "edge"}], Services=[{"Name": service}])


def test_a_route_opens_after_a_deny_and_closes_before_an_allow():
    allow, deny = intentions("db", edge="allow"), intentions("db", edge="deny")
    assert order([allow], route("db"), deny) == ["service-intentions", "tcp-route"]
    for closing in (DeleteConfigEntry("tcp-route", "r"), route("web")):
        assert order([route("db"), deny], closing, allow) == ["tcp-route", "service-intentions"]
    mixed = intentions("db", edge="deny", a="allow"), intentions("db", edge="allow", a="deny")
    steps = order([route("db"), mixed[0]], route("web"), mixed[1])
    assert steps == ["service-intentions*", "tcp-route", "service-intentions"]


def test_an_allow_that_moves_from_the_wildcard_is_never_interrupted():
    wildcard, own = intentions("*", web="allow"), intentions("db", web="allow")
    for old, new in ((wildcard, own), (own, wildcard)):
        changes = [IntentionChange("old", old, None), IntentionChange("new", None, new)]
        before, after = order_intentions(changes, gateways_change=False)
        assert [step.id for step in before + after] == ["new", "old"]


@pytest.mark.parametrize("sizes", [(1, 5000), (5000, 1)], ids=["large draft", "large entry"])
def test_many_sources_take_a_dry_run_off_the_event_loop(sizes):
    old, new = (intentions("db", **{f"s{at}": "allow" for at in range(size)}) for size in sizes)
    state, write = State(), entry_write(new)
    state.intentions.put(old, index=1)
    with pytest.raises(OverBudget), Budget(LOOP_BUDGET):
        dry_run(state, [write])


def drawn(rng, name):
    sources = []
    for source in rng.sample(["a", "b", "*"], rng.randrange(4)):
        http = {"PathPrefix": rng.choice(["/x", "/y"])}
        permissions = {"Permissions": [{"Action": rng.choice(["allow", "deny"]), "HTTP": http}]}
        choices = [{"Action": "allow"}, {"Action": "deny"}] + [permissions] * (name != "*")
        sources.append({"Name": source} | rng.choice(choices))
    jwt = rng.choice([None, None, None, {"Providers": [{"Name": rng.choice("pq")}]}])
    return entry("service-intentions", name, Sources=sources, JWT=jwt) if sources else None


def allowed(entries):
    rules = [
        SimpleNamespace(
            source=source.name, destination=each.name, action=source.action, jwt=each.jwt,
            permissions=source.permissions, source_ns="default", destination_ns="default",
        )
        for each in filter(None, entries.values())
        for source in each.sources
    ]  # fmt: skip
    return {
        (source, destination, default, path, issuer)
        for source in "abc"
        for destination in ("db", "api", "other")
        for default in (False, True)
        for path, issuer in (("/x", ""), ("/y", "p"), ("/z", "q"))
        if decide(
            rules,
            source=source,
            destination=destination,
            default_allow=default,
            request=Request(method="GET", path=path),
            jwt_refusal=lambda needed, has=issuer: "" if needed.providers[0].name == has else "no",
        ).allowed
    }


def test_no_step_allows_what_neither_the_old_nor_the_new_intentions_do():
    rng = Random(1)
    for case in range(400):
        old, new = ({name: drawn(rng, name) for name in ("*", "db", "api")} for _ in range(2))
        changes = [IntentionChange(n, old[n], new[n]) for n in old if old[n] != new[n]]
        before, after = order_intentions(changes, gateways_change=case % 4 == 0)
        limit, now = allowed(old) | allowed(new), dict(old)
        for step in before + after:
            now[step.id] = step.interim or new[step.id]
            assert allowed(now) <= limit, (old, new, step)
        assert now == new
