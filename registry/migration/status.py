"""The status of a migration, at the leader."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.errors import RegistryError
from lictor.registry.model.migration.api import MigratingHost, MigrationPart, MigrationStatus
from lictor.registry.model.migration.record import ACTIVE, HALTED, Migration
from lictor.registry.queries.token_lookup import stored_token
from lictor.registry.rpc.timeouts import within

from .hosts import consul_hosts, hosts_of

if TYPE_CHECKING:  # the doctor asks long after the end
    from .context import Context
    from .driver import Driver, Part

MAX_LINES: Final = 100
COMPARE_TIMEOUT: Final = 120.0
SETTLE_TIME: Final = 2.0
"""Seconds that a change gets to cross before it counts as a difference."""


async def status_of(
    migration: Migration, driver: Driver | None, *, compare: bool
) -> MigrationStatus:
    """The status. Only with ``compare`` does it ask Consul."""
    status = MigrationStatus(
        phase=migration.phase,
        id=migration.id,
        started_at=migration.started_at // NANOSECONDS,
        phase_since=migration.phase_since // NANOSECONDS,
        halted=migration.halted,
        max_stale_seconds=migration.max_stale,
        closes_at=migration.closes_at // NANOSECONDS,
        closed=migration.closed,
        finish_failure=tuple(migration.cutover.failure.splitlines()),
        late_uses=migration.cutover.findings,
    )
    if driver is None or driver.leadership is None:
        return status
    context = driver.context
    if migration.consul_owns:
        status = _with_expiry(status, context)
    parts = driver.leadership.parts if migration.phase in ACTIVE else {}
    found: dict[str, Sequence[str]] = {}
    if compare and parts:
        results = await asyncio.gather(*(_differences(context, it) for it in parts.values()))
        found = dict(zip(parts, results, strict=True))
        status = replace(
            status,
            in_sync=not any(results),
            consul_hosts=await _hosts_left(context),
            lictor_hosts=hosts_of(context.members()),
        )
    elif compare and migration.phase == "finished" and status.late_uses:
        status = replace(status, consul_hosts=await _hosts_after_switch(context))
    if parts and (incomplete := await _incomplete_swaps(context, settle=compare)):
        in_sync = False if compare else None
        status = replace(status, in_sync=in_sync, incomplete_swaps=_bounded(incomplete))
    watching = ["cutover"] if migration.phase == "finished" else []
    names = dict.fromkeys([*parts, *watching, *context.problems])
    return replace(status, parts=tuple(_part(context, it, found.get(it, ())) for it in names))


def _with_expiry(status: MigrationStatus, context: Context) -> MigrationStatus:
    from .start.preflight import certificate_expiry

    access = context.migration.consul
    token, expiry = stored_token(context.state, access.token), certificate_expiry(access.cert_pem)
    return replace(
        status,
        token_expires_at=token.expires_at // NANOSECONDS if token else 0,
        certificate_expires_at=int(expiry.timestamp()) if expiry else 0,
    )


async def _differences(context: Context, part: Part) -> Sequence[str]:
    """Those that last. A busy fleet always has changes under way."""
    clock = context.runtime.clock
    try:
        first = set(await within(clock, COMPARE_TIMEOUT, part.compare(), peer="Consul"))
        if not first:
            return ()
        await clock.sleep(SETTLE_TIME)
        second = await within(clock, COMPARE_TIMEOUT, part.compare(), peer="Consul")
    except RegistryError as error:
        return [f"not compared: {error}"]
    return [each for each in second if each in first]


async def _incomplete_swaps(context: Context, *, settle: bool) -> Sequence[str]:
    """A host that has just changed sides may still have the instances of its former agent."""
    from .catalog.swaps import incomplete_swaps

    found = incomplete_swaps(context.state, hosts_of(context.members()))
    if found or not (settle and context.state.host_baselines.rows):
        return found
    await context.runtime.clock.sleep(SETTLE_TIME)
    return await _incomplete_swaps(context, settle=False)


async def _hosts_left(context: Context) -> tuple[MigratingHost, ...] | None:
    from .workloads import read_locks, with_workloads

    try:
        hosts = await consul_hosts(context.consul)
    except RegistryError:  # the parts say why
        return None
    locks = await read_locks(context.runtime, context.consul, hosts)
    return with_workloads(hosts, context.state, locks)


async def _hosts_after_switch(context: Context) -> tuple[MigratingHost, ...] | None:
    """Consul may be gone by now, and so may the credentials."""
    if context.migration.consul.addresses:
        with suppress(RegistryError):
            asking = consul_hosts(context.consul)
            return await within(context.runtime.clock, SETTLE_TIME, asking, peer="Consul")
    return None


def _part(context: Context, name: str, differences: Sequence[str]) -> MigrationPart:
    synced_at, now = context.synced_at.get(name), context.runtime.clock.now()
    problems = context.problems.get(name, ())
    if not context.migration.halted:  # a part reports a halt until its next round
        problems = tuple(each for each in problems if not each.startswith(HALTED))
    return MigrationPart(
        name=name,
        synced_seconds_ago=None if synced_at is None else round(now - synced_at, 1),
        problems=_bounded(problems),
        differences=_bounded(differences),
    )


def _bounded(lines: Sequence[str]) -> tuple[str, ...]:
    more = [f"and {len(lines) - MAX_LINES} more"] if len(lines) > MAX_LINES else []
    return (*lines[:MAX_LINES], *more)
