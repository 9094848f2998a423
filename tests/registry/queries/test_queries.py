"""Questions: their answers, ordering, caching and invalidation."""

import asyncio

import pytest
from support.catalog import Log, check, node, service

from lictor.registry.compat.encoding import encode_json
from lictor.registry.errors import Refused
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.kv import SetKey
from lictor.registry.model.questions.catalog import (
    AddressOwner,
    ChecksInState,
    FindAddress,
    ListNodes,
    NameServices,
    NodeChecks,
    NodeServices,
    ServiceChecks,
    ServiceHealth,
    ServiceInstances,
)
from lictor.registry.model.questions.kv import ListKeys, NameKeys, ReadKey
from lictor.registry.model.questions.wrappers import Filtered, WithToken
from lictor.registry.model.records import Connect
from lictor.registry.queries.acl_filter import public
from lictor.registry.queries.answer_cache import AnswerCache
from lictor.registry.queries.declarations import query
from lictor.registry.state import table
from lictor.registry.state.view import View


@pytest.fixture
def log():
    made = Log()
    made.do(RegisterEntity(node("b", meta={"rack": "1"}), service=service("web", tags=("V1", "x"))))
    made.do(RegisterEntity(node("A"), service=service("web", id="w2", tags=("v1",))))
    made.do(
        RegisterEntity(
            node("A"),
            service=service("Web", id="w1"),
            checks=(check("A", "serfHealth"), check("A", "c", service_id="w1", status="warning")),
        )
    )
    return made


@pytest.mark.parametrize("arguments", [{}, {"acl": None}])
def test_a_query_without_an_acl_rule_does_not_load(arguments):
    with pytest.raises(TypeError):
        query(**arguments)


def test_a_second_handler_for_a_question_does_not_load():
    def read_key(view: View, question: ReadKey) -> None: ...

    with pytest.raises(TypeError):
        query(acl=public)(read_key)


def test_instances_come_by_node_and_id_in_any_letter_case(log):
    rows = log.value(ServiceInstances("WEB"))
    assert [(row.node, row.service_id) for row in rows] == [("A", "w1"), ("A", "w2"), ("b", "web")]


def test_tags_are_compared_in_any_case_and_all_count(log):
    assert len(log.value(ServiceInstances("web", tags=("v1",)))) == 2
    assert len(log.value(ServiceInstances("web", tags=("v1", "X")))) == 1
    assert log.value(ServiceInstances("web", tags=("",))) == []


def test_node_metadata_filters(log):
    assert len(log.value(ServiceInstances("web", node_meta=(("rack", "1"),)))) == 1
    assert [n.name for n in log.value(ListNodes((("rack", "1"),)))] == ["b"]
    assert list(log.value(NameServices((("rack", "2"),)))) == []


def test_each_spelling_of_a_service_is_listed_with_its_tags(log):
    assert log.value(NameServices()) == {"Web": [], "web": ["V1", "x", "v1"]}


def test_health_joins_node_checks_first_and_passing_takes_all_of_them(log):
    health = log.value(ServiceHealth("web"))
    assert [[c.check_id for c in entry.checks] for entry in health] == [
        ["serfHealth", "c"],
        ["serfHealth"],
        [],
    ]
    passing = log.value(ServiceHealth("web", passing=True))
    assert [entry.service.id for entry in passing] == ["w2", "web"]


def test_lists_show_no_tags_as_an_empty_list(log):
    assert b'"Tags":[]' in log.answers.get(ServiceHealth("web")).body
    assert b'"ServiceTags":[]' in log.answers.get(ServiceChecks("web")).body


def test_mesh_instances_are_found_by_destination_service(log):
    log.do(RegisterEntity(node("b"), service=service("own", connect=Connect(native=True))))
    assert [r.service_id for r in log.value(ServiceInstances("own", connect=True))] == ["own"]
    assert log.value(ServiceInstances("web", connect=True)) == []


def test_checks_by_node_service_and_state(log):
    assert [c.check_id for c in log.value(NodeChecks("a"))] == ["c", "serfHealth"]
    assert [c.check_id for c in log.value(ServiceChecks("web"))] == ["c"]
    assert [c.check_id for c in log.value(ChecksInState("warning"))] == ["c"]
    assert len(log.value(ChecksInState("any"))) == 2


def test_an_unknown_node_is_null(log):
    assert log.answers.get(NodeServices("nope")).body == b"null"


def test_key_names_are_cut_after_the_first_separator(log):
    for key in ("foo", "foo/a/x", "foo/a/y", "foobar"):
        log.do(SetKey(key, b""))
    assert log.value(NameKeys("foo", "/")) == ["foo", "foo/", "foobar"]
    assert log.value(NameKeys("foo/", "/")) == ["foo/a/"]
    assert log.value(NameKeys("foo/")) == ["foo/a/x", "foo/a/y"]


def test_listing_names_skips_keys_but_wakes_for_any_change(log, monkeypatch):
    monkeypatch.setattr(table, "MANY_KEYS", 3)
    for number in range(10):
        log.do(SetKey(f"a/{number}", b""))
    log.do(SetKey("b", b""))
    answer = log.answers.get(NameKeys("a", "/"))
    assert (answer.value, answer.index) == (["a/"], log.state.index)
    log.do(SetKey("b", b"2"))
    assert answer.live
    log.do(SetKey("a/5", b"2"))
    assert not answer.live
    assert log.answers.get(NameKeys("a", "/")).index == log.state.index


def test_addresses_are_found_nodes_first(log):
    log.do(RegisterEntity(node("c", address="10.7.7.7"), service=service("s", address="10.8.8.8")))
    assert log.value(FindAddress("10.7.7.7")) == AddressOwner("c")
    assert log.value(FindAddress("10.8.8.8")) == AddressOwner("c", "s")
    assert log.value(FindAddress("10.250.0.1")) is None
    log.do(RegisterEntity(node("mapped", address="::ffff:10.0.0.54")))
    assert log.value(FindAddress("10.0.0.54")) == AddressOwner("mapped")


def test_json_is_escaped_and_sorted_as_go_does():
    assert encode_json({"b": "<&>", "a": "\u2028"}) == (
        b'{"a":"\\u2028","b":"\\u003c\\u0026\\u003e"}'
    )


@pytest.mark.parametrize(
    "question",
    [ServiceHealth("web"), NameServices(), NodeServices("b"), ServiceInstances("web")],
)
async def test_a_watcher_is_woken_by_its_own_change(log, question):
    answer = log.answers.get(question)
    changed = answer.changed()
    log.do(SetKey("unrelated", b""))
    assert not changed.is_set()
    log.do(DeregisterEntity("b", service_id="web"))
    assert changed.is_set()
    assert log.answers.get(question).index > answer.index
    await asyncio.sleep(0)


def test_a_thousand_callers_cost_one_evaluation_and_one_encoding(log):
    before = log.answers.evaluations, log.answers.encodings
    bodies = {id(log.answers.get(ServiceHealth("web")).body) for _ in range(1000)}
    assert len(bodies) == 1
    assert (log.answers.evaluations, log.answers.encodings) == (before[0] + 1, before[1] + 1)


def test_answers_are_bounded_and_watched_ones_stay(log):
    answers = AnswerCache(log.state, max_answers=10)
    watched = answers.get(ReadKey("watched"))
    watched.watchers += 1
    for number in range(100):
        answers.get(ReadKey(str(number)))
    assert len(answers) <= 1 + 10
    assert watched.live


@pytest.mark.parametrize(
    ("kind", "keys", "limit"), [(ReadKey, 1, 450_000), (ListKeys, 20, 27_000_000)]
)
def test_big_bodies_push_out_the_oldest(log, kind, keys, limit):
    answers = AnswerCache(log.state, max_bytes=limit)
    for name in "abcd":
        log.commit(*(SetKey(name + "x" * length, b"x" * 100_000) for length in range(keys)))
    kept = [answer for name in "abcd" if (answer := answers.get(kind(name))).body]
    assert [answer.live for answer in kept] == [False, True, True, True]


def test_a_new_answer_stays_when_watched_ones_fill_the_cache(log):
    answers = AnswerCache(log.state, max_bytes=5_000)
    for name in "abcdef":
        log.do(SetKey(name, b"x" * 1000))
        watched = answers.get(ListKeys(name))
        watched.watchers += 1
        assert watched.body
    late = answers.get(ReadKey("late"))
    assert late.live  # otherwise its watchers would never wake


def test_a_filter_keeps_matching_rows(log):
    kept = log.value(Filtered(ServiceHealth("web"), 'Service.ID == "w2"'))
    assert [entry.service.id for entry in kept] == ["w2"]
    of_node = log.value(Filtered(NodeServices("A"), "Service == Web"))
    assert list(of_node.services) == ["w1"]
    assert log.value(Filtered(NodeServices("nope"), "Service == Web")) is None
    with pytest.raises(Refused, match="unknown selector"):
        log.value(Filtered(ListNodes(), "Bogus == 1"))


def test_question_size_counts_against_the_cache_limit(log):
    """A caller needs neither permissions nor results to fill the cache."""
    answers = AnswerCache(log.state, max_bytes=1_000_000)
    for number in range(50):
        answers.get(WithToken(ReadKey(f"{number}{'x' * 120_000}"), ""))
    assert len(answers) < 10


@pytest.mark.parametrize("first_name", ["web", "old"])
def test_health_ends_with_any_change_of_an_instances_checks(first_name):
    """The checks of all instances share a topic, but a check keeps its service's former name."""
    log = Log()

    def register(name="", *checks):
        instance = service(name, id="i") if name else None
        log.do(RegisterEntity(node("n"), instance, checks))

    def ends(change, *arguments):
        answer = log.answers.get(ServiceHealth("web"))
        change(*arguments)
        return not answer.live

    register(first_name, *(check("n", name, service_id="i") for name in "ab"))
    register("web")
    log.do(RegisterEntity(node("n"), service("db")))
    assert not ends(register, "", check("n", "other", service_id="db"))
    assert ends(log.do, DeregisterEntity("n", check_id="a"))
    assert ends(register, "", check("n", "b", service_id="db"))
    assert ends(register, "", check("n", "c", service_id="i"))
    assert ends(register, "", check("n", "c", service_id="i", status="critical"))
