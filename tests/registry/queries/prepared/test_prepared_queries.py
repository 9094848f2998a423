"""Prepared queries: storage, lookup, instance selection and invalidation."""

import msgspec
import pytest
from support.catalog import SESSION, check, node, service, session
from support.mentions import Mentions
from support.prepared_queries import identifier, query

from lictor.registry.errors import Refused
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.prepared_queries import DeleteQuery, SetQuery
from lictor.registry.model.commands.sessions import CreateSession, DestroySession
from lictor.registry.model.questions.prepared_queries import (
    ExecuteQuery,
    ExplainQuery,
    ListQueries,
    ReadQuery,
)
from lictor.registry.queries.prepared.templates import problem


def put(log, *queries):
    for one in queries:
        log.do(SetQuery(one, problem=problem(one)))


def explained(log, name):
    found = log.value(ExplainQuery(name))
    return found and found.service.service


def test_the_id_wins_over_the_name_over_the_longest_prefix(log):
    put(
        log,
        query(1, "geo-", "1${name.suffix}", prefix=True),
        query(2, "geo-db", "2${name.suffix}", prefix=True),
        query(3, "geo-db-main", "3"),
        query(4, "", "4${name.full}", prefix=True),
    )
    assert explained(log, identifier(3)) == "3"
    assert explained(log, "GEO-db-main") == "3"
    assert explained(log, "geo-db-x") == "2-x"
    assert explained(log, "geo-web") == "1web"
    assert explained(log, "other") == "4other"
    log.do(DeleteQuery(identifier(4)))
    assert explained(log, "other") is None


@pytest.mark.parametrize(
    ("second", "expected"),
    [
        (query(2, "ONE"), 'Name "ONE"'),
        (query(2, "one", prefix=True), 'Name "one"'),
        (
            query(2, "", prefix=True),
            "without a Name",
        ),
        (query(2, "x", session=SESSION), f'invalid session "{SESSION}"'),
        (
            query(2, "x", "${", prefix=True),
            "Service.Service ... '${'",
        ),
        (
            query(2, "one", "${", prefix=True),
            'Name "one"',
        ),
        (query(2, identifier(1)), f'"{identifier(1)}" is the ID'),
    ],
)
def test_invalid_queries_are_refused(log, second, expected):
    put(log, query(1, "one"), query(9, "", prefix=True))
    before = log.value(ListQueries())
    refusal = log.do(SetQuery(second, problem=problem(second)))
    assert isinstance(refusal, Refused)
    assert str(refusal) == Mentions(expected)
    assert log.value(ListQueries()) == before


def test_a_missing_query_cannot_be_modified(log):
    for command in (SetQuery(query(1, "a"), exists=True), DeleteQuery(identifier(1))):
        refusal = log.do(command)
        assert isinstance(refusal, Refused)
        assert f"no prepared query {identifier(1)}" in str(refusal)


def test_writing_the_same_again_still_moves_the_index(log):
    put(log, query(1, "a"))
    (first,) = log.value(ReadQuery(identifier(1)))
    put(log, query(1, "a"))
    (second,) = log.value(ReadQuery(identifier(1)))
    assert second == msgspec.structs.replace(first, modify_index=first.modify_index + 1)


def test_a_session_takes_its_queries_with_it(log):
    log.do(RegisterEntity(node("n1")))
    log.do(CreateSession(session(SESSION, "n1", lock_delay=0, node_checks=())))
    put(log, query(1, "", session=SESSION), query(2, "stays"))
    log.do(DestroySession(SESSION))
    assert [one.id for one in log.value(ListQueries())] == [identifier(2)]


@pytest.fixture
def three(log):
    for number, (status, tags) in enumerate(
        [("passing", ("V1", "a")), ("warning", ("v2", "a")), ("critical", ("v3",))], 1
    ):
        name = f"n{number}"
        log.do(
            RegisterEntity(
                node(name, meta={"rack": str(number)}),
                service=service("web", tags=tags),
                checks=(check(name, "c", service_id="web", status=status),),
            )
        )
    return log


@pytest.mark.parametrize(
    ("criteria", "found"),
    [
        ({}, ["n1", "n2"]),
        ({"only_passing": True}, ["n1"]),
        ({"ignore_check_ids": ("c",)}, ["n1", "n2", "n3"]),
        ({"ignore_check_ids": ("c",), "only_passing": True}, ["n1", "n2", "n3"]),
        ({"tags": ("v1",)}, ["n1"]),
        ({"tags": ("!V2",)}, ["n1"]),
        ({"tags": ("a", "!v1")}, ["n2"]),
        ({"tags": ("a", "nobody")}, []),
        ({"node_meta": {"rack": "2"}}, ["n2"]),
        ({"service_meta": {"v": "1"}}, []),
        ({"connect": True}, []),
    ],
)
def test_instance_selection(three, criteria, found):
    put(three, query(1, "q", "Web", **criteria))
    match = three.value(ExecuteQuery("q"))
    assert sorted(instance.node.name for instance in match.nodes) == found


def test_an_answer_lives_until_the_query_or_what_it_finds_changes(three):
    put(three, query(1, "geo-", "web", prefix=True), query(2, "other"))
    answer = three.answers.get(ExecuteQuery("geo-x"))
    three.do(RegisterEntity(node("n9"), service=service("db")))
    put(three, query(2, "other", "changed"))
    assert answer.live
    three.do(DeregisterEntity("n1"))
    assert not answer.live
    answer = three.answers.get(ExecuteQuery("geo-x"))
    put(three, query(3, "geo-x", "db"))
    assert not answer.live
    assert three.value(ExecuteQuery("geo-x")).query.service.service == "db"


def test_name_regexp_groups_are_interpolated(log):
    put(log, query(1, "geo-", "${match(2)}.${match(1)}${match(9)}", prefix=True,
                   regexp="^geo-(.*)-(.*)$"))  # fmt: skip
    assert explained(log, "geo-db-eu") == "eu.db"
    assert explained(log, "geo-db") == "."


def test_a_filter_is_an_additional_condition(log):
    for number, env in enumerate(("prod", "test", "prod"), 1):
        log.do(RegisterEntity(node=node(f"n{number}"), service=service("web", meta={"env": env})))
    put(
        log,
        query(1, "one", filter='Service.Meta.env == "prod" and Node.Node != "n1"'),
        query(2, "pre-", filter='Node.Node == "${name.suffix}"', prefix=True),
    )
    found = log.value(ExecuteQuery("one"))
    assert [each.node.name for each in found.nodes] == ["n3"]
    assert log.value(ExecuteQuery("pre-n1")).nodes == ()
