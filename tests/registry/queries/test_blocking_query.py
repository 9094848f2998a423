"""When a query blocks, and which answer ends it."""

import pytest
from support.catalog import Log

from lictor.registry.model.commands.kv import SetKey
from lictor.registry.model.questions.kv import ListKeys
from lictor.registry.queries.blocking import BlockingQuery, must_block


def answer_at(index, *, live=True):
    log = Log()
    log.do(SetKey("a", b"1"))
    answer = log.answers.get(ListKeys(""))
    answer.index, answer.live = index, live
    return answer


@pytest.mark.parametrize(("seen", "blocks"), [(0, False), (9, False), (10, True), (11, True)])
def test_a_query_blocks_on_an_index_that_the_caller_has_seen(seen, blocks):
    assert must_block(answer_at(10), seen) is blocks


@pytest.mark.parametrize(
    ("index", "live", "ends"),
    [(10, True, False), (12, True, False), (13, True, True), (9, True, True), (9, False, False)],
)
def test_a_query_ends_when_the_index_passes_the_callers_or_goes_back(index, live, ends):
    query = BlockingQuery(None, answer_at(10), index=12, until=0.0)
    assert query.update(answer_at(index, live=live)) is ends
