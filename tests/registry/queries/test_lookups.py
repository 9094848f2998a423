"""A lookup of one record gives what the general evaluation gives, and is cached only if it pays."""

import pytest
from support.cases.single_records import plain_subject
from support.catalog import Log, node
from support.simulated_acl import READER, RULES, WRITER, policy, token

from lictor.registry.errors import PermissionDenied
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.commands.kv import SetKey
from lictor.registry.model.questions.catalog import ReadNode
from lictor.registry.model.questions.kv import ListKeys, ReadKey
from lictor.registry.model.questions.wrappers import At, WithToken
from lictor.registry.queries.acl_filter import public, requires
from lictor.registry.queries.answer_cache import evaluate
from lictor.registry.queries.declarations import query
from lictor.registry.queries.evaluate import LOOKUPS

SETTINGS = ACLSettings("dc1", "deny")
KEY = WithToken(ReadKey("a/1"), READER, SETTINGS)


@pytest.fixture
def log():
    made = Log()
    made.do(SetKey("a/1", b"1"))
    made.do(RegisterEntity(node("n")))
    for secret, rules in {READER: RULES[READER], WRITER: 'acl = "read" operator = "read"'}.items():
        made.do(policy(secret, rules))
        made.do(token(secret, secret))
    return made


def outcome(read, question):
    try:
        answer = read(question)
    except PermissionDenied as error:
        return type(error), str(error)
    fields = ("value", "index", "data_index", "version", "filtered", "topics", "evaluated_at")
    return {name: getattr(answer, name) for name in fields}


@pytest.mark.parametrize("secret", [None, READER, WRITER, "", "unknown"])
@pytest.mark.parametrize("records_exist", [False, True])
def test_a_lookup_equals_the_general_evaluation(log, secret, records_exist):
    subject = plain_subject()
    for command in subject.creations() if records_exist else ():
        log.do(command)
    samples = [each for each in subject.questions(log.index) if type(each) in LOOKUPS]
    assert set(map(type, samples)) == LOOKUPS.keys()
    answers = log.answers
    for plain in (*samples, ReadKey("a/1"), ReadKey("a/absent"), ReadNode("n")):
        question = plain if secret is None else WithToken(plain, secret, SETTINGS)
        expected = outcome(lambda asked: evaluate(answers.state, asked, answers), question)
        assert outcome(answers.look_up, question) == expected


@pytest.mark.parametrize("question", [ListKeys("a/"), At(ReadKey("a/1"), 1, 0)])
def test_a_list_and_a_read_of_the_past_are_no_lookups(log, question):
    assert log.answers.look_up(WithToken(question, READER, SETTINGS)) is None


def test_only_a_repeat_of_an_unchanged_record_is_cached(log):
    for value in (b"2", b"3"):
        log.do(SetKey("a/1", value))
        assert not log.answers.look_up(KEY).live
    assert len(log.answers) == 0
    repeated = log.answers.look_up(KEY)
    assert repeated.live
    log.do(policy(READER, ""))
    assert not repeated.live


def test_watchers_and_readers_of_a_key_cost_one_evaluation_for_each_change(log):
    answers = log.answers
    for value in (b"2", b"3"):
        log.do(SetKey("a/1", value))
        before = answers.evaluations
        [shared] = {read(KEY) for read in (answers.get, answers.look_up) * 100}
        assert (shared.value.value, answers.evaluations) == (value, before + 1)


@pytest.mark.parametrize("options", [{"acl": requires("acl"), "near": str}, {"acl": public}])
def test_a_lookup_that_is_a_list_or_public_does_not_load(options):
    with pytest.raises(TypeError):
        query(lookup=True, **options)
