"""The failover of a prepared query with a stored token, which agents never get to see."""

from __future__ import annotations

import structlog

from lictor.registry.acl.check_credentials import without_credentials
from lictor.registry.errors import NoToken, RegistryError
from lictor.registry.model.prepared_query import PreparedQuery
from lictor.registry.model.questions.base import Mode
from lictor.registry.model.questions.prepared_queries import ExplainQuery, FailOverQuery
from lictor.registry.model.questions.wrappers import WithToken
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.prepared.execute import failover_targets, instances_question
from lictor.registry.queries.token_lookup import NOT_FOUND

from .datacenters import RemoteDatacenters
from .replica import Replica

log = structlog.get_logger("server")


async def fail_over(
    asked: WithToken,
    mode: Mode,
    *,
    replica: Replica,
    datacenters: RemoteDatacenters,
    known: list[str],
) -> Answer:
    """Answer a ``FailOverQuery``. ``known`` names the datacenters, nearest first.

    Only the stored query decides what is asked, and where. An unreachable datacenter has nothing.

    Raises:
        NoToken: the query has no token that is valid there.
    """
    question = asked.question
    assert isinstance(question, FailOverQuery)
    query: PreparedQuery | None
    query = (await replica.evaluator.read(ExplainQuery(question.name), watched=False)).value
    secret = datacenters.outbound_token(query.token) if query else ""
    if query is None or not secret:
        raise NoToken(NOT_FOUND)
    targets = failover_targets(query.service.failover, known, asked.manner.datacenter)
    is_target = any(each.datacenter == question.datacenter and not each.peer for each in targets)
    answer = Answer(asked, [], 0, set(), replica.machine.answers)
    answer.live = False
    if is_target and (servers := datacenters.get(question.datacenter)) is not None:
        sought = instances_question(query.service, connect=question.connect)
        try:
            found = await servers.read_once(WithToken(sought, secret), mode=mode)
        except NoToken:
            raise
        except RegistryError as error:
            log.warning(
                "prepared query failover failed", datacenter=question.datacenter, error=str(error)
            )
        else:
            answer.value = without_credentials(found.value)  # the caller may be anybody
            answer.index, answer.weight = found.index, found.weight
    return answer
