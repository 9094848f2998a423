"""Materialized results equal fresh evaluations, and their cost follows the change."""

import random

import pytest
from support import churn
from support.catalog import NEW, Log, check, node, policy, service, token, uid
from support.soak import sample

from lictor.connect.discovery.config_entries import LinkedService, TerminatingGateway
from lictor.registry.errors import NoToken, RegistryError
from lictor.registry.limits.budget import Budget
from lictor.registry.model.acl import Link, ServiceIdentity
from lictor.registry.model.commands.acl import InitializeACL, SetPolicy, SetToken
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.commands.kv import DeleteKey, SetKey
from lictor.registry.model.commands.mesh import SetConfigEntry
from lictor.registry.model.questions.catalog import (
    ChecksInState,
    DumpServices,
    NameServices,
    NodeChecks,
    ServiceHealth,
)
from lictor.registry.model.questions.kv import ListKeys, ReadKey
from lictor.registry.model.questions.wrappers import Filtered, WithToken
from lictor.registry.queries import materialized, materializer, rows
from lictor.registry.queries.answer_cache import WILDCARD_VERSIONS, AnswerCache
from lictor.registry.queries.materializer import Unfinished

WEB = ServiceHealth("web")


def read_in_slices(log, question, rng, change):
    """Read with a tiny budget, while commands go on between the slices."""
    for _ in range(1000):
        try:
            with Budget(rng.choice((4, 40, 10_000))):
                return log.answers.compute(question, watched=rng.random() < 0.8)
        except Unfinished:
            if rng.random() < 0.3:
                change()
        except materializer.OverBudget:
            return log.answers.compute(question)
    raise AssertionError("it never caught up")


def is_rolled_back(log, command):
    trial = Log()
    trial.index, trial.machine.state = log.index, log.state.fork()
    result = trial.do(command)
    return isinstance(result, RegistryError) or bool(getattr(result, "errors", None))


def outcome(log, question, rng, change):
    """The answer, or the type of the error, and whether it was made just now."""
    try:
        cached = log.answers.cached(question)
        return cached or read_in_slices(log, question, rng, change), cached is None
    except RegistryError as error:
        return type(error), False


def version_of(answer):
    """The version without the mark of a wildcard. A list has its digest in place of that mark."""
    return answer.version % WILDCARD_VERSIONS


def assert_equal(answer, expected, *, with_index):
    assert (answer.body, answer.packed) == (expected.body, expected.packed), answer.question
    assert (answer.value, answer.filtered) == (expected.value, expected.filtered)
    assert answer.index <= expected.index
    if with_index:
        assert (answer.index, version_of(answer)) == (expected.index, version_of(expected))


@pytest.mark.slow
@pytest.mark.parametrize("seed", sample(range(600), 75))
def test_after_any_commands_every_result_equals_a_fresh_evaluation(seed, monkeypatch):
    """Two things raise the index of a fresh evaluation without waking a watcher, and so not that of
    a cached answer: other changes of a table whose index it has, and a rolled-back command."""
    rng, log, rollbacks = random.Random(seed), Log(), bool(seed % 2)
    monkeypatch.setattr(rows, "PAGE_ROWS", rng.choice((1, 4, 64)))
    monkeypatch.setattr(materialized, "MIN_LAG", rng.choice((2, 256)))
    for name, values in {"FEW_RECORDS": (0, 16), "FEW_SERVICES": (1, 16)}.items():
        monkeypatch.setattr(materializer, name, rng.choice(values))
    monkeypatch.setattr(materializer, "DECLINED_FOR", 3)
    log.machine.answers = AnswerCache(log.state, max_answers=rng.choice((30, 1000, 1000)))

    def change(command=None):
        command = command or churn.a_command(rng)
        if rollbacks or not is_rolled_back(log, command):
            log.do(command)

    for command in churn.first_commands(rng):
        change(command)
    questions, snapshot, seen, last = [churn.a_question(rng) for _ in range(30)], b"", [], {}
    for _ in range(50):
        for _ in range(rng.choice((1, 1, 5))):
            change()
        if rng.random() < 0.06:
            log.commit(*churn.restore_commands(snapshot) if snapshot else ())
            snapshot = churn.saved(log.state)
        for question in rng.sample(questions, 20):
            answer, is_new = outcome(log, question, rng, change)
            expected = churn.fresh(log.state, question)
            if isinstance(expected, type):
                assert answer is expected
                continue
            assert_equal(answer, expected, with_index=is_new and not rollbacks)
            before, last[question] = last.get(question, answer), answer
            assert answer.body == before.body or version_of(answer) > version_of(before)
            seen.append((answer, expected.body))
    assert sum(answer.rows is not None for answer, _ in seen) > 50
    assert all(answer.body == body for answer, body in seen)  # no later change reaches an answer


def instance(number, status="passing", host=None):
    name = host or f"n{number:04}"
    checks = (check(name, f"c{number}", service_id=f"w{number}", status=status),)
    return RegisterEntity(node(name), service("web", id=f"w{number}"), checks, True)


def fleet(size=300, host=None):
    log = Log()
    log.commit(InitializeACL(), *(instance(number, host=host) for number in range(size)))
    return log


def as_token(log, number, question, rules=""):
    """``question`` for a new token with these rules, or else with a service identity."""
    held = {"service_identities": (ServiceIdentity(service_name=f"s{number}"),)}
    if rules:
        log.commit(SetPolicy(policy(number, rules=rules)))
        held = {"policies": (Link(id=uid(number)),)}
    log.commit(SetToken(token(number, **held)))
    return WithToken(question, uid(100 + number), churn.SETTINGS)


def work(log, question):
    with Budget(1e9) as budget:
        assert log.answers.get(question).body
    return budget.spent


@pytest.mark.parametrize(
    "question",
    [
        WEB,
        ServiceHealth("web", passing=True),
        ChecksInState("any"),
        Filtered(ChecksInState("any"), 'Status == "passing"'),
        DumpServices(),
    ],
)
@pytest.mark.parametrize("host", [None, "one-node"])
def test_one_changed_check_costs_a_fraction_of_the_list(question, host):
    log = fleet(host=host)
    asked = as_token(log, 1, question)
    first, before = work(log, asked), log.answers.get(asked)
    log.commit(instance(7, "critical", host))
    assert not before.live
    assert work(log, asked) < first / 10
    assert len(log.answers.get(asked).rows.changes_since(before.rows)) == 1


def test_one_changed_instance_costs_a_fraction_of_the_service_names():
    log = fleet()
    first = work(log, NameServices())
    log.commit(RegisterEntity(node("n0000"), service("web", id="w0", tags=("new",))))
    assert work(log, NameServices()) < first / 10
    assert log.value(NameServices()) == {"web": ["new"]}


def test_one_changed_key_costs_a_fraction_of_its_prefix():
    log = Log()
    log.commit(*(SetKey(f"app/{number}", b"x") for number in range(300)))
    first = work(log, ListKeys("app/"))
    log.commit(DeleteKey("app/7"), SetKey("app/8", b"y"), SetKey("other", b"y"))
    assert work(log, ListKeys("app/")) < first / 10


@pytest.mark.parametrize("nodes", ["", "n00"])
def test_tokens_that_see_the_same_rows_share_them_and_their_encoding(nodes):
    log, answers = fleet(), []
    for number in range(1, 4):
        rules = f"""node_prefix "{nodes}" {{ policy = "read" }}
            service "web" {{ policy = "read" }}  service "s{number}" {{ policy = "write" }}"""
        asked = as_token(log, number, WEB, rules)
        assert number == 1 or work(log, asked) < 10
        answers.append(log.answers.get(asked))
        assert answers[-1].body is answers[0].body
        assert (len(answers[-1].value), answers[-1].filtered) == (
            (100, True) if nodes else (300, False)
        )


def test_a_wildcard_gateway_does_not_make_mesh_lists_depend_on_every_service():
    log, linked = fleet(3), (LinkedService(name="*"),)
    gateway = service("edge", kind="terminating-gateway")
    log.commit(SetConfigEntry(TerminatingGateway(name="edge", services=linked, **NEW)))
    log.commit(RegisterEntity(node("g"), gateway))
    web, db = (log.answers.get(ServiceHealth(name, connect=True)) for name in ("web", "db"))
    assert ([row.service.name for row in web.value], db.value) == (["edge"], [])
    log.commit(RegisterEntity(node("h"), service("db")))
    assert (web.live, db.live) == (True, False)
    assert log.value(db.question) == web.value


def test_an_unknown_token_causes_no_work():
    log = fleet()
    with Budget(10), pytest.raises(NoToken):
        log.answers.get(WithToken(WEB, "unknown", churn.SETTINGS))


def test_a_filter_that_is_asked_once_leaves_nothing_behind():
    log = fleet()
    [result] = log.answers.get(WEB).chain
    for number in range(5):
        question = Filtered(WEB, f'Service.ID == "w{number}"')
        assert len(log.answers.compute(question, watched=False).value) == 1
    assert not result.selections


def test_a_result_that_is_no_longer_read_is_no_longer_followed():
    log = fleet(20)
    log.answers.get(WEB)
    for number in range(400):
        log.commit(instance(1, ("critical", "passing")[number % 2]))
    assert not len(log.answers._results)


def test_a_list_that_changes_faster_than_it_is_built_is_evaluated_whole():
    log = fleet(host="one-node")
    for number in range(20):
        try:
            with Budget(100):
                log.answers.compute(WEB)
        except Unfinished:
            log.commit(RegisterEntity(node("one-node", address=f"10.0.1.{number}")))
        except materializer.OverBudget:
            break
    assert log.answers.get(WEB).rows is None


@pytest.mark.parametrize("others", [1, 400])
def test_a_list_that_outgrows_the_cache_while_it_is_built_is_still_answered(others):
    log = Log()
    log.commit(*(SetKey(f"a/{number}", b"x" * 1000) for number in range(100)))
    answers, found = AnswerCache(log.state, max_bytes=20_000), None
    for turn in range(50):
        try:
            with Budget(20):
                found = answers.compute(ListKeys("a/"))
        except Unfinished:
            for number in range(others):
                answers.get(ReadKey(f"{turn}-{number}"))
            continue
        except materializer.OverBudget:
            found = answers.compute(ListKeys("a/"))
        break
    assert len(found.value) == 100
    assert (found.rows is not None) == (others == 1)


def test_watched_results_leave_room_for_others(monkeypatch):
    monkeypatch.setattr(materializer, "FEW_RECORDS", 0)
    log = fleet()
    answers = log.machine.answers = AnswerCache(log.state, max_answers=5)
    watched = []
    for number in range(50):
        watched.append(answers.get(NodeChecks(f"n{number:04}")))
        watched[-1].watchers += 1
    unwatched = [answers.get(ReadKey(key)) for key in "abc"]
    assert all(answer.live for answer in watched + unwatched)
    assert answers.watched_bytes
    for answer in watched:
        answer.watchers -= 1
    for number in range(50):
        answers.get(ReadKey(str(number)))
    assert not any(answer.live for answer in watched)
    assert (answers.watched_bytes, len(answers._results)) == (0, 0)


def test_new_filters_of_a_short_list_share_its_evaluation():
    log = Log()
    log.do(RegisterEntity(node=node("a"), service=service("web")))
    for number in range(5):
        question = Filtered(question=WEB, expression=f'Service.ID != "{number}"')
        assert len(log.answers.compute(question, watched=False).value) == 1
    assert log.answers.cached(WEB) is not None
