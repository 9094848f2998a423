"""OS service checks: query systemd for the state of a unit.

Source: ``systemctl(1)``, ``show``; statuses as Consul documents them for ``os_service``.
"""

from __future__ import annotations

from typing import Final

from lictor.registry.model.definitions import CheckRules
from lictor.registry.model.records import CRITICAL, PASSING, WARNING

from .dial import timeout_of
from .result import CheckResult, ProbeFailed
from .script import CommandResult, ScriptProber

MAX_ANSWER: Final = 4096
PROPERTIES: Final = ("LoadState", "ActiveState", "SubState")
STATUS: Final = {
    "active": PASSING,
    "reloading": PASSING,
    "refreshing": PASSING,
    "activating": WARNING,
    "deactivating": CRITICAL,
    "inactive": CRITICAL,
    "failed": CRITICAL,
    "maintenance": CRITICAL,
}
"""The check status for each known ``ActiveState``."""


async def probe(prober: ScriptProber, rules: CheckRules) -> CheckResult:
    """Ask for the state of a unit once."""
    command = ("systemctl", "show", f"--property={','.join(PROPERTIES)}", "--", rules.os_service)
    try:
        ran = await prober.run(command, timeout=timeout_of(rules), keep=MAX_ANSWER)
    except ProbeFailed as error:
        return CheckResult(CRITICAL, f"cannot query systemd: {error}")
    return evaluate(rules.os_service, ran)


def evaluate(unit: str, ran: CommandResult) -> CheckResult:
    """The check result for the output of ``systemctl``."""
    text = ran.output.decode("utf-8", "replace").strip()
    if ran.exit_code is None:
        return CheckResult(CRITICAL, "cannot query systemd: timed out")
    if ran.exit_code != 0:
        return CheckResult(CRITICAL, f"cannot query systemd: {text}")
    values = dict(line.partition("=")[::2] for line in text.splitlines())
    load, active, sub = (values.get(name, "") for name in PROPERTIES)
    if load in {"not-found", "masked"}:
        return CheckResult(CRITICAL, f"Service {unit}: {load}")
    return CheckResult(
        STATUS.get(active, WARNING), f"Service {unit}: {active or 'unknown'} ({sub})"
    )
