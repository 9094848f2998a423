"""Alias checks whose target is on another node: watch its health in the catalog."""

from __future__ import annotations

from collections.abc import Callable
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
"""Seconds after which the service is looked up again even if no check changed."""


async def follow_remote(
    registry: Registry,
    clock: Clock,
    check_id: str,
    rules: CheckRules,
    report: Callable[[CheckResult], None],
) -> None:
    """Report the target's aggregated health at every change, until cancelled."""
    index = 0
    while True:
        try:
            checks = await registry.read(NodeChecks(rules.alias_node), index=index, wait=WAIT)
            services = (await registry.read(NodeServices(rules.alias_node))).value
        except RegistryError as error:
            log.warning("failed to read alias target", check=check_id, error=str(error))
            index = 0  # the servers may come back with lower indexes
            await clock.sleep(RETRY)
            continue
        index = max(checks.index, 1)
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
