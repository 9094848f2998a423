"""Alias checks whose target is on another node: watch its health in the catalog."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

import structlog

from lictor.registry.backend.interface import Registry
from lictor.registry.errors import RegistryError
from lictor.registry.model.definitions import CheckRules
from lictor.registry.model.questions.catalog import NodeChecks, NodeServices
from lictor.registry.model.records import CRITICAL
from lictor.runtime.interfaces import Clock

from .alias import follow, missing
from .result import CheckResult

log = structlog.get_logger("agent")

RETRY: Final = 5.0
"""Seconds before a failed read is retried; meanwhile the check is unchanged."""

WAIT: Final = 60.0
"""Seconds after which the target is read again even if nothing changed."""


async def follow_remote(
    registry: Registry,
    clock: Clock,
    check_id: str,
    rules: CheckRules,
    report: Callable[[CheckResult], None],
) -> None:
    """Report the target's aggregated health at every change, until cancelled."""
    of_checks, of_services = NodeChecks(rules.alias_node), NodeServices(rules.alias_node)
    indexes: dict[NodeChecks | NodeServices, int] = {}
    while True:
        try:
            if indexes:
                await _wait_for_change(registry, indexes)
            checks = await registry.read(of_checks)
            instances = await registry.read(of_services)
        except RegistryError as error:
            log.warning("failed to read alias target", check=check_id, error=str(error))
            indexes = {}  # the servers may come back with lower indexes
            await clock.sleep(RETRY)
            continue
        # an instance without checks comes and goes without a change of the node's checks
        indexes = {of_checks: checks.index, of_services: instances.index}
        services = instances.value
        if services is None:
            report(
                CheckResult(
                    CRITICAL, f"The alias target {rules.alias_node} is not a node in the catalog"
                )
            )
        elif rules.alias_service and rules.alias_service not in services.services:
            report(missing(rules.alias_service, rules.alias_node))
        else:
            report(
                follow(
                    check
                    for check in checks.value
                    if check.service_id in {"", rules.alias_service} and check.check_id != check_id
                )
            )
        await clock.sleep(0)  # yield, in case the read did not block


async def _wait_for_change(
    registry: Registry, indexes: Mapping[NodeChecks | NodeServices, int]
) -> None:
    """Wait until the answer to one of the questions has passed its index. Raises RegistryError."""
    reads = [
        asyncio.ensure_future(registry.read(question, index=max(index, 1), wait=WAIT))
        for question, index in indexes.items()
    ]
    try:
        done, _ = await asyncio.wait(reads, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for read in reads:
            read.cancel()
        await asyncio.gather(*reads, return_exceptions=True)
    for read in reads:
        if read in done:
            read.result()
