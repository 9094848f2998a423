"""Joins a gossip pool through several addresses, without waiting for each that does not answer."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterable
from contextlib import suppress
from typing import Any, Final

from lictor.registry.compat.error_text import problem_list
from lictor.runtime.interfaces import Clock, Runtime
from lictor.runtime.tasks import cancel_and_wait

from .addresses import Address, parse_address
from .driver import Driver
from .errors import InvalidAddress, JoinFailed, MembershipError
from .join_errors import join_error, resolve_error
from .serf.core import Serf

JOIN_HEAD_START: Final = 0.25
"""Seconds that a join waits for one address before it also tries the next."""


async def in_turn[T](attempts: Iterable[Coroutine[Any, Any, T]], clock: Clock) -> list[T]:
    """Start ``attempts`` one after another, and return all their results.

    An attempt that takes longer than :data:`JOIN_HEAD_START` continues beside the next attempt.
    """
    tasks: list[asyncio.Task[T]] = []
    try:
        for attempt in attempts:
            tasks.append(asyncio.get_running_loop().create_task(attempt))
            with suppress(TimeoutError):
                async with clock.timeout(JOIN_HEAD_START):
                    await asyncio.wait(tasks[-1:])
        return await asyncio.gather(*tasks)
    finally:
        await cancel_and_wait(*tasks)


class Joiner:
    """Joins one gossip pool to other members. ``default_port`` is for an address without a port."""

    def __init__(self, runtime: Runtime, default_port: int) -> None:
        self._runtime = runtime
        self._default_port = default_port
        self._merging = asyncio.Lock()

    async def join(
        self, serf: Serf, driver: Driver, addresses: Iterable[str], *, ignore_old: bool
    ) -> tuple[int, list[str]]:
        """Join through ``addresses``; return how many members were reached, and the errors.

        Raises:
            JoinFailed: none was reached.
        """
        clock = self._runtime.clock

        async def join_member(text: str, target: Address) -> str:
            try:
                await driver.screen(target)
                async with self._merging:  # the first pool that is merged decides on the others
                    serf.ignoring_old_events = ignore_old
                    try:
                        await driver.exchange(target, join=True, is_screened=True)
                    finally:
                        serf.ignoring_old_events = False
            except (OSError, MembershipError) as error:
                return join_error(text, target, error)
            return ""

        async def join_address(text: str) -> list[str]:
            try:
                to = parse_address(text, self._default_port)
            except InvalidAddress as error:
                return [resolve_error(text, error)]
            try:
                targets = await self._targets(to, own=serf.swim.own.address)
            except OSError as error:
                return [join_error(text, to, error)]
            return await in_turn((join_member(text, target) for target in targets), clock)

        errors = [it for each in await in_turn(map(join_address, addresses), clock) for it in each]
        joined, failures = errors.count(""), list(filter(None, errors))
        if failures and not joined:
            raise JoinFailed(problem_list(failures))
        if joined:
            serf.intend_to_join()
            driver.flush()
        return joined, failures

    async def _targets(self, to: Address, *, own: Address) -> list[Address]:
        """Resolve ``to`` into all its addresses if it has several; otherwise return ``to`` itself.

        A name may stand for several members, and its first address may be this member's own. Only
        addresses of the IP family of ``own`` count, because one member may have both kinds.
        """
        host, port = to
        is_ipv6 = ":" in own[0]
        found = [each for each in await self._runtime.resolve(host) if (":" in each) == is_ipv6]
        return [(each, port) for each in found] if len(found) > 1 else [to]
