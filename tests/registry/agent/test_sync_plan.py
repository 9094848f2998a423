"""Anti-entropy plans: whatever the catalog holds, one plan fixes it and the next is empty."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.catalog import Log, node

from lictor.registry.agent.definitions import health_check, node_service
from lictor.registry.agent.local_state import LocalService, LocalState
from lictor.registry.agent.sync.anti_entropy import scale
from lictor.registry.agent.sync.plan import CHECKS_PER_COMMAND, Catalog, Changes, note, plan
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.definitions import CheckRules, ServiceDefinition
from lictor.registry.model.questions.catalog import NodeChecks, NodeServices

NODE = node(
    "N1",
    id="11111111-2222-3333-4444-555555555555",
    tagged_addresses={"lan": "10.0.0.1"},
    meta={"consul-network-segment": ""},
)
NAMES = ("a", "b", "consul")

services = st.fixed_dictionaries(
    {
        "name": st.sampled_from(NAMES),
        "port": st.integers(0, 1),
        "tags": st.sampled_from([None, (), ("t",)]),
        "meta": st.sampled_from([None, {}, {"k": "v"}]),
        "address": st.sampled_from(["", "10.0.0.9"]),
    }
)
checks = st.fixed_dictionaries(
    {
        "id": st.sampled_from(["x", "y", "z", "serfHealth"]),
        "service": st.sampled_from(["", "a", "b"]),
        "status": st.sampled_from(["passing", "critical"]),
    }
)
content = st.tuples(st.lists(services, max_size=3), st.lists(checks, max_size=4))


def local_of(received):
    local = LocalState("N1")
    for each in received[0]:
        if each["name"] != "consul":
            record = node_service(ServiceDefinition(**each))
            local.add_service(LocalService(record=record), now=0.0)
    for each in received[1]:
        if each["id"] != "serfHealth" and (
            not each["service"] or each["service"] in local.services
        ):
            found = local.services[each["service"]].record if each["service"] else None
            rules = CheckRules(status=each["status"])
            local.add_check(
                health_check(each["id"], rules, "ttl", node="N1", service=found), rules, now=0.0
            )
    return local


class CatalogHarness(Log):
    """A real catalog."""

    def fill(self, received):
        known = set()
        for each in received[0]:
            known.add(each["name"])
            self.commit(RegisterEntity(NODE, node_service(ServiceDefinition(**each))))
        for each in received[1]:
            if not each["service"] or each["service"] in known:
                record = health_check(
                    each["id"], CheckRules(status=each["status"]), "", node="N1", service=None
                )
                record = msgspec.structs.replace(record, service_id=each["service"])
                self.commit(RegisterEntity(NODE, None, (record,)))

    def catalog(self):
        found = self.value(NodeServices("N1"))
        held = self.value(NodeChecks("N1"))
        return Catalog(
            node=found.node if found else None,
            services=dict(found.services) if found else {},
            checks={check.check_id: check for check in held},
        )


@settings(max_examples=150, derandomize=True, deadline=None)
@given(ours=content, theirs=content)
def test_one_plan_fixes_the_catalog_and_the_next_is_empty(ours, theirs):
    local, world = local_of(ours), CatalogHarness()
    world.fill(theirs)
    image = world.catalog()
    kept = {name for name in ("consul",) if name in image.services}
    serf = image.checks.get("serfHealth")
    for command in plan(NODE, local, image):
        world.commit(command)
        note(image, command)
    assert plan(NODE, local, world.catalog()) == []
    assert plan(NODE, local, image) == []
    after = world.catalog()
    assert set(after.services) == set(local.services) | kept
    assert set(after.checks) - {"serfHealth"} == set(local.checks)
    if serf is not None and serf.service_id in {"", *local.services}:
        assert after.checks["serfHealth"] == serf


def test_an_empty_agent_still_registers_its_node():
    assert plan(NODE, LocalState("N1"), Catalog()) == [RegisterEntity(NODE, skip_node_update=False)]


def test_the_agents_node_record_wins_over_the_catalog():
    stale = msgspec.structs.replace(NODE, meta={"old": "1"}, create_index=3, modify_index=3)
    assert plan(NODE, LocalState("N1"), Catalog(node=stale)) == [RegisterEntity(NODE)]
    fresh = msgspec.structs.replace(NODE, create_index=3, modify_index=3)
    assert plan(NODE, LocalState("N1"), Catalog(node=fresh)) == []


def test_a_services_checks_go_with_it():
    world = CatalogHarness()
    world.fill(([{"name": "a"}], [{"id": "x", "service": "a", "status": "passing"}]))
    assert plan(NODE, LocalState("N1"), world.catalog()) == [DeregisterEntity("N1", service_id="a")]


@pytest.mark.parametrize(
    ("nodes", "factor"), [(1, 1), (128, 1), (129, 2), (256, 2), (257, 3), (8192, 7)]
)
def test_big_clusters_sync_less_often(nodes, factor):
    assert scale(nodes) == factor


def test_many_checks_are_split_into_commands_with_failing_ones_first():
    local = local_of(([{"name": "a"}], []))
    for number in range(3 * CHECKS_PER_COMMAND):
        rules = CheckRules(status="critical" if number == 100 else "passing")
        definition = health_check(
            f"c{number}", rules, "ttl", node="N1", service=local.services["a"].record
        )
        local.add_check(definition, rules, now=0.0)
    catalog = Catalog()
    commands = plan(NODE, local, catalog)
    assert [len(command.checks) for command in commands] == [CHECKS_PER_COMMAND] * 3
    assert commands[0].checks[0].check_id == "c100"
    for command in commands:
        note(catalog, command)
    assert plan(NODE, local, catalog) == []


class Unlisted(dict):
    """A table that may be asked for a key, and not walked."""

    def refuse(self):
        raise AssertionError("the cost depends on the size of the table")

    __iter__ = keys = values = items = refuse


def test_a_plan_for_some_changes_looks_at_nothing_else():
    checks = [{"id": f"of-{name}", "service": name, "status": "passing"} for name in "abc"]
    local, catalog = local_of(([{"name": name} for name in "abc"], checks)), Catalog()
    for command in plan(NODE, local, catalog):
        note(catalog, command)
    for owner in (local, catalog):
        owner.services, owner.checks = Unlisted(owner.services), Unlisted(owner.checks)
    local.remove_service("a", now=0.0)
    local.report("of-b", "critical", "", now=0.0)
    changes = Changes({"a": False, "c": True}, {"of-a": False, "of-b": False})
    commands = plan(NODE, local, catalog, changes)
    service, published = local.services["c"].record, lambda id_: (local.checks[id_].published,)
    assert commands == [
        DeregisterEntity("N1", service_id="a"),
        RegisterEntity(NODE, service, published("of-c"), skip_node_update=True),
        RegisterEntity(NODE, None, published("of-b"), skip_node_update=True),
    ]
    for command in commands:
        note(catalog, command)
    assert plan(NODE, local, catalog, Changes({"a": False}, changes.checks)) == []
