"""The state machine keeps a maintenance, and its checks, through every change of the catalog."""

from random import Random

import pytest
from msgspec.structs import replace
from support.catalog import NO_PROXY, SECOND, Log, check, node, service, session

from lictor.error_codes import ErrorCode
from lictor.registry.errors import InvalidRequest, NotFound, Refused
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.maintenance import (
    EndMaintenance,
    ExpireMaintenance,
    StartMaintenance,
)
from lictor.registry.model.commands.sessions import CreateSession
from lictor.registry.model.commands.txn import ApplyOperations, CheckOperation
from lictor.registry.model.maintenance.record import MAX_ABSENCE, Target, target_of
from lictor.registry.model.questions.catalog import ListMaintenance
from lictor.registry.model.questions.history import ReadTimeline

CALLER = Origin("accessor-1", "10.0.0.9")
NODE, INSTANCE, SERVICE = Target("a"), Target("a", "web"), Target(service_name="web")
TARGETS = pytest.mark.parametrize("target", [NODE, INSTANCE, SERVICE], ids=lambda it: it.scope)


def proxy(name="web", instance="web", port=0, **changes):
    settings = replace(
        NO_PROXY,
        destination_service_name=name,
        destination_service_id=instance,
        local_service_port=port,
    )
    return service(f"{name}-proxy", kind="connect-proxy", proxy=settings, **changes)


def host(name):
    return [RegisterEntity(node(name), each) for each in (service("web"), proxy(), service("db"))]


@pytest.fixture
def log():
    made = Log().with_history()
    made.time = SECOND
    made.commit(*host("a"), *host("b"))
    return made


def out(log):
    """The instances that have a critical check, or whose node has."""
    failing = {(it.node, it.service_id) for it in log.state.checks.by("state", "critical")}
    return {f"{n}/{id_}" for n, id_ in log.state.services.rows if failing & {(n, id_), (n, "")}}


COVERED = {
    NODE: {"a/web", "a/web-proxy", "a/db"},
    INSTANCE: {"a/web", "a/web-proxy"},
    SERVICE: {"a/web", "a/web-proxy", "b/web", "b/web-proxy"},
}


FIRST, SECOND_RUN = "app-0123456789", "app-abcdef0123"


def run(service_id, port=80):
    """An instance of ``lictor run``, after its sidecar."""
    sidecar = replace(proxy("app", service_id), id=f"{service_id}-proxy")
    program = replace(service("app"), id=service_id, port=port)
    return [RegisterEntity(node("a"), each) for each in (sidecar, program)]


@pytest.mark.parametrize("ending_id", [FIRST, SECOND_RUN])
@pytest.mark.parametrize("has_crashed", [False, True])
def test_a_run_that_restarts_at_its_port_stays_out(log, ending_id, has_crashed):
    log.commit(*run(FIRST), StartMaintenance(Target("a", FIRST), force=True))
    removals = [DeregisterEntity("a", service_id=id_) for id_ in (FIRST, f"{FIRST}-proxy")]
    log.commit(*([*run(SECOND_RUN), *removals] if has_crashed else [*removals, *run(SECOND_RUN)]))
    assert out(log) == {f"a/{SECOND_RUN}", f"a/{SECOND_RUN}-proxy"}
    assert not log.value(ListMaintenance())[0].absent_since
    log.commit(EndMaintenance(Target("a", ending_id)))
    assert (out(log), log.value(ListMaintenance())) == (set(), [])


@pytest.mark.parametrize("other", [(SECOND_RUN, 81), ("app-2", 80), ("blue-abcdef0123", 80)])
def test_an_instance_with_another_port_or_stem_is_another_target(log, other):
    log.commit(*run(FIRST), StartMaintenance(Target("a", FIRST), force=True), *run(*other))
    assert out(log) == {f"a/{FIRST}", f"a/{FIRST}-proxy"}


@TARGETS
def test_it_outlasts_removal_registration_and_a_snapshot(log, target):
    log.commit(StartMaintenance(target, force=True))
    assert out(log) == COVERED[target]
    log.commit(DeregisterEntity("a"), DeregisterEntity("b"))
    (entry,) = log.value(ListMaintenance())
    assert entry.absent_since
    log.machine.rebuild(log.frames())()
    for registration in (*host("a"), *host("b")):
        log.commit(registration)
        assert out(log) == COVERED[target] & {"/".join(key) for key in log.state.services.rows}
    assert not log.value(ListMaintenance())[0].absent_since
    assert (log.commit(EndMaintenance(target)), log.commit(EndMaintenance(target))) == (True, False)
    assert not log.state.checks.rows


@TARGETS
def test_no_write_of_its_check_ends_it(log, target):
    log.commit(StartMaintenance(target, force=True))
    held = next(it for it in log.state.checks.rows.values() if it.node == "a")
    passing = replace(held, status="passing")
    for write in (
        DeregisterEntity("a", check_id=held.check_id),
        RegisterEntity(node("a"), None, (passing,)),
    ):
        assert log.do(write) is True, "an agent's sync succeeds, or it would be repeated early"
        assert target.ending_command in str(log.do(write, CALLER))
    for verb in ("set", "delete"):
        assert log.do(ApplyOperations((CheckOperation(verb, passing),)), CALLER).errors
    assert log.commit(RegisterEntity(node("a"), None, (held,)), origin=CALLER), "a copy is harmless"
    assert out(log) == COVERED[target]


def test_the_last_healthy_instance_needs_force(log):
    log.commit(StartMaintenance(INSTANCE))
    for target in (Target("b"), Target("b", "web"), Target("b", "web-proxy"), SERVICE):
        refusal = log.do(StartMaintenance(target))
        assert (refusal.code, str(refusal).endswith('"web"')) == (ErrorCode.CONFLICT, True)
        assert (out(log), len(log.state.maintenance.rows)) == (COVERED[INSTANCE], 1)
    assert "web" not in str(log.do(StartMaintenance(Target("b"), hides_services=True)))
    log.commit(RegisterEntity(node("b"), None, (check("b", "down", status="critical"),)))
    log.commit(StartMaintenance(SERVICE))  # nothing healthy is lost


@pytest.mark.parametrize("target", [Target("c"), Target("a", "wbe"), Target(service_name="wbe")])
def test_a_typo_is_refused(log, target):
    assert isinstance(log.do(StartMaintenance(target, force=True)), NotFound)


def expires(log, target):
    log.commit(ExpireMaintenance(target))
    return not log.state.maintenance.rows


def test_it_expires_at_its_end_unless_it_was_prolonged(log):
    assert isinstance(log.do(StartMaintenance(NODE, ends_at=log.time)), InvalidRequest)
    log.commit(StartMaintenance(NODE, duration=SECOND), StartMaintenance(NODE, duration=5 * SECOND))
    log.time += 4 * SECOND
    assert not expires(log, NODE)
    log.time += SECOND
    assert expires(log, NODE)
    assert not out(log)


@TARGETS
def test_a_target_that_is_gone_for_good_leaves_nothing(log, target):
    log.commit(StartMaintenance(target, force=True))
    log.time += 2 * MAX_ABSENCE
    assert not expires(log, target)
    log.commit(DeregisterEntity("a"), DeregisterEntity("b"))
    log.commit(StartMaintenance(target, "a new reason"))
    log.time += MAX_ABSENCE - 1
    assert not expires(log, target)
    log.time += 1
    assert expires(log, target)


def test_another_service_with_the_same_id_is_not_covered(log):
    log.commit(StartMaintenance(INSTANCE), RegisterEntity(node("a"), service("other", id="web")))
    assert "a/web" not in out(log)


def test_a_proxy_that_names_no_instance_follows_the_one_at_its_port(log):
    second = service("web", id="web2", port=81)
    loose = [proxy(instance="", port=port, id=f"to-{port}") for port in (80, 81, 0)]
    log.commit(*(RegisterEntity(node("a"), each) for each in (second, *loose)))
    log.commit(StartMaintenance(Target("a", "web2")))
    assert out(log) == {"a/web2", "a/to-81", "a/to-0"}


def test_sessions_stay_and_none_can_depend_on_it(log):
    log.commit(CreateSession(session("held", "a", node_checks=())), StartMaintenance(NODE))
    assert "held" in log.state.sessions.rows
    bound = session("bound", "a", node_checks=(NODE.check_id(),))
    assert isinstance(log.do(CreateSession(bound)), Refused)


@TARGETS
def test_the_history_has_its_reason_and_its_author(log, target):
    log.commit(StartMaintenance(target, "new disk", force=True), origin=CALLER)
    assert log.value(ListMaintenance("A"))[0].author == CALLER.accessor
    log.commit(EndMaintenance(target))
    ended, *_, began = log.value(ReadTimeline("web", 10))
    assert (began.status, ended.status) == ("critical", "")
    assert all(word in began.output for word in ("new disk", CALLER.accessor))


def a_command(rng):
    where, name, id_ = rng.choice("aAb"), rng.choice(("web", "Web", "db")), rng.choice("xy")
    target = rng.choice((Target(where), Target(where, id_), Target(service_name=name)))
    sidecar = proxy(name, id_, id=rng.choice("py"))
    return rng.choice(
        (
            RegisterEntity(node(where), service(name, id=id_, tags=(rng.choice("tu"),))),
            RegisterEntity(node(where), sidecar),
            DeregisterEntity(where, rng.choice(("", "x", "y", "p"))),
            StartMaintenance(target, force=rng.random() < 0.8),
            EndMaintenance(target),
        )
    )


def covers(target, where, one):
    """The oracle: whether the maintenance of a service or an instance applies to ``one``."""
    own = one.name.lower(), one.id
    served = one.proxy.destination_service_name.lower(), one.proxy.destination_service_id
    return target.node.lower() in {"", where} and any(
        name == target.service_name.lower() and target.service_id in {"", id_}
        for name, id_ in (own, served)
        if name
    )


@pytest.mark.parametrize("seed", range(5))
def test_the_checks_are_always_those_of_the_records(seed):
    rng, log = Random(seed), Log()
    log.time = SECOND
    for _ in range(400):
        result = log.do(a_command(rng))
        assert getattr(result, "code", None) is not ErrorCode.INTERNAL
        state = log.state
        targets = [record.target for record in state.maintenance.rows.values()]
        expected = {
            (where, id_, target.key, row.service.tags)
            for (where, id_), row in state.services.rows.items()
            for target in targets
            if covers(target, where, row.service)
        }
        expected |= {
            (name, "", ("node", name), None)
            for name in state.nodes.rows
            if ("node", name) in state.maintenance.rows
        }
        assert expected == {
            (where, it.service_id, target_of(it).key, it.service_tags)
            for (where, _), it in state.checks.rows.items()
        }
