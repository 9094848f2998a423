"""Reads of global tokens in a secondary datacenter that does not store them.

The primary authorizes and answers them. Source: observed on Consul 1.8.7, which has no local tokens
in such a datacenter; here they are added to the list.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial

from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.acl.permissions import require
from lictor.registry.errors import NoToken
from lictor.registry.limits.budget import metered, ordered, spend
from lictor.registry.model.acl import ACLToken
from lictor.registry.model.questions.acl import ListTokens, ReadOwnToken, ReadRights, ReadToken
from lictor.registry.model.questions.base import Mode
from lictor.registry.model.questions.wrappers import WithToken
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.blocking import must_block
from lictor.registry.queries.handlers.acl import visible_token
from lictor.registry.queries.token_lookup import NOT_FOUND, Found, stored_token
from lictor.registry.queries.token_resolver import granted_to
from lictor.registry.server.replica import Replica
from lictor.registry.state.view import View
from lictor.runtime.tasks import cancel_and_wait

from .primary_tokens import PrimaryTokens


class GlobalTokenReads:
    """Answers the questions about tokens that raise ``ReadElsewhere``."""

    def __init__(self, replica: Replica, tokens: PrimaryTokens) -> None:
        self._replica = replica
        self._tokens = tokens

    async def read(self, asked: WithToken, mode: Mode, index: int, wait: float) -> Answer:
        """As ``Backend.read``. The answer is not live."""
        question = asked.question
        if isinstance(question, ReadOwnToken):
            await self._tokens.renew(question.secret)
            own = await self._replica.read(question, mode, index, wait)
            return self._answer(asked, own.value, own.index)
        if isinstance(question, ListTokens):
            return await self._list(asked, mode, index, wait)
        if isinstance(question, ReadRights):
            named = WithToken(ReadToken(question.accessor), asked.secret)
            token = (await self._at_primary(named, mode)).value
            if token is None or token.local:
                raise NoToken(NOT_FOUND)
            view = View(self._replica.machine.state)
            return self._answer(asked, granted_to(view, Found(token), asked.manner), view.index)
        found = await self._at_primary(asked, mode, index, wait)
        return self._answer(asked, found.value, found.index)

    async def _at_primary(
        self, asked: WithToken, mode: Mode, index: int = 0, wait: float = 0.0
    ) -> Answer:
        servers = self._tokens.primary.servers()
        sent = WithToken(asked.question, servers.forwarded_token(asked.secret))
        return await servers.read_once(sent, mode=mode, index=index, wait=wait)

    async def _list(self, asked: WithToken, mode: Mode, index: int, wait: float) -> Answer:
        """The primary's tokens and the local ones. The index is the sum of theirs."""
        listed, reads = await self._list_now(asked, mode)
        if not must_block(listed, index):
            return listed
        waits = [asyncio.ensure_future(read(wait)) for read in reads]
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await cancel_and_wait(*waits)  # an error recurs below
        return (await self._list_now(asked, mode))[0]

    async def _list_now(
        self, asked: WithToken, mode: Mode
    ) -> tuple[Answer, list[Callable[[float], Awaitable[Answer]]]]:
        """The list, and the blocking reads that return when a part of it changes."""
        replica, question = self._replica, asked.question
        permissions = WithToken(ReadRights(), asked.secret, asked.manner)
        reader: Authorizer = (await replica.evaluator.read(permissions)).value.authorizer
        caller = stored_token(replica.machine.state, asked.secret)
        there = None
        reads: list[Callable[[float], Awaitable[Answer]]] = []
        if caller is not None and caller.local:  # the primary does not know it
            require(reader, "acl", "", "read")
        else:
            there = await self._at_primary(asked, mode)
            reads.append(partial(self._at_primary, asked, mode, max(1, there.index)))
        here = await replica.evaluator.read(question)
        reads.append(partial(replica.read, question, mode, max(1, here.index)))
        tokens = await replica.evaluator.workers.run(partial(_merged, there, here.value, reader))
        listed = self._answer(asked, tokens, here.index + (there.index if there else 0))
        listed.weight = len(tokens)
        return listed, reads

    def _answer(self, asked: WithToken, value: object, index: int) -> Answer:
        answer = Answer(asked, value, index, set(), self._replica.machine.answers)
        answer.live = False
        return answer


def _merged(there: Answer | None, here: Iterable[ACLToken], reader: Authorizer) -> list[ACLToken]:
    """The primary's global tokens, and the tokens of this datacenter that ``reader`` may see."""
    spend(there.weight if there else 0)
    readable = metered(here) if reader.allows("acl", "", "read") else ()
    tokens = {token.accessor_id: visible_token(reader, token) for token in readable}
    theirs = metered(there.value if there else ())
    tokens |= {token.accessor_id: token for token in theirs if not token.local}
    return ordered(tokens.values(), key=lambda token: token.accessor_id)
