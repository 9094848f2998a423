"""Runs a pure check against the servers, and reads only what the check asks for.

A check is a function of :class:`Facts`. What it asks for and is not yet known is noted, and is
``None`` meanwhile. The driver reads all that, and runs the check again, until nothing is missing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from itertools import batched
from typing import Any, Final, NamedTuple

from lictor.error_codes import ErrorCode
from lictor.registry.backend.interface import Backend
from lictor.registry.errors import PermissionDenied, Refused, RegistryError
from lictor.registry.limits.budget import spend
from lictor.registry.model.operator.mesh import ListProxies, ReadTraffic, ReadTrafficRows
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.mesh import ListConfigEntries, ReadConfigEntry
from lictor.registry.queries.answer import Answer

CONCURRENT_READS: Final = 32

type Report = ListProxies | ReadTraffic | ReadTrafficRows


class Need(NamedTuple):
    """A read, and the datacenter that it is for; empty for that of the callers."""

    request: Question | Report
    datacenter: str = ""


class Facts:
    """The results of the reads so far, for one run of a check."""

    def __init__(self, results: Mapping[Need, object]) -> None:
        self._results = results
        self.missing: dict[Need, None] = {}
        """What the check has asked for in vain, in order."""

    def get(self, request: Question | Report, datacenter: str = "") -> Any:
        """The value of a read; ``None`` if it is still missing.

        Raises:
            RegistryError: the read has failed.
        """
        spend(2)
        need = Need(request, datacenter)
        if need not in self._results:
            self.missing[need] = None
            return None
        result = self._results[need]
        if isinstance(result, RegistryError):
            raise result.detached()
        return result.value if isinstance(result, Answer) else result

    def visible(self, request: Question | Report) -> Any:
        """As :meth:`get`, but ``None`` too if the token may not read it."""
        with suppress(PermissionDenied):
            return self.get(request)
        return None

    def is_filtered(self, question: Question, datacenter: str) -> bool:
        """Whether ACLs have removed a part of the value of ``question``."""
        result = self._results.get(Need(question, datacenter))
        return isinstance(result, Answer) and result.filtered


class FactReader:
    """Reads with the caller's token: config entries from ``primary``, and the rest from ``home``.

    ``compute`` runs a pure function without stalling the event loop.
    """

    def __init__(
        self, home: Backend, primary: Backend, compute: Callable[[Any], Awaitable[Any]]
    ) -> None:
        self._home = home
        self._primary = primary
        self._compute = compute

    async def run[T](self, check: Callable[[Facts], T]) -> T:
        """The result of ``check``, once it has all that it asks for. Raises RegistryError."""
        results: dict[Need, object] = {}
        while True:
            found, missing = await self._compute(partial(_attempt, check, results))
            if not missing:
                result: T = found
                return result
            for needs in batched(missing, CONCURRENT_READS, strict=False):
                values = await asyncio.gather(*map(self._read, needs))
                results.update(zip(needs, values, strict=True))

    async def _read(self, need: Need) -> object:
        request, servers = need.request, self._home
        if isinstance(request, ReadConfigEntry | ListConfigEntries):
            servers = self._primary
        elif need.datacenter:
            if (there := servers.for_datacenter(need.datacenter)) is None:
                unreachable = ErrorCode.DATACENTER_UNREACHABLE
                return Refused(f"{need.datacenter} cannot be reached", code=unreachable)
            servers = there
        try:
            if isinstance(request, Question):
                return await servers.read(request)
            return await servers.operate(request)
        except RegistryError as error:
            return error.detached()


def _attempt[T](
    check: Callable[[Facts], T], results: Mapping[Need, object]
) -> tuple[T, list[Need]]:
    facts = Facts(results)
    return check(facts), list(facts.missing)
