"""Script checks: map a command's exit code and output to a check result. Pure.

Source: exit codes of Consul 1.8.7, as observed.
"""

from __future__ import annotations

from typing import Final, Protocol

import msgspec

from lictor.registry.compat import durations
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.model.definitions import CheckRules
from lictor.registry.model.records import CRITICAL, PASSING, WARNING

from .result import CheckResult, ProbeFailed, readable

DEFAULT_TIMEOUT: Final = 30.0


class CommandResult(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of a command that was started."""

    exit_code: int | None
    """``None`` after a timeout; negative when a signal ended it."""
    output: bytes
    """The last bytes of standard output and error, interleaved."""
    total: int
    """Total bytes of output."""


class ScriptProber(Protocol):
    """Runs commands."""

    async def run(self, command: tuple[str, ...], *, timeout: float, keep: int) -> CommandResult:
        """Run ``command``, never through a shell; kill it and its children after ``timeout``.

        Raises:
            ProbeFailed: it could not be started.
        """


def timeout_of(rules: CheckRules) -> float:
    """Seconds that one run of a command may take."""
    return rules.timeout / NANOSECONDS if rules.timeout > 0 else DEFAULT_TIMEOUT


async def probe(prober: ScriptProber, rules: CheckRules, *, keep: int) -> CheckResult:
    """Run a script check once."""
    timeout = timeout_of(rules)
    try:
        ran = await prober.run(rules.command, timeout=timeout, keep=keep)
    except ProbeFailed as error:
        return CheckResult(CRITICAL, str(error))
    return evaluate(ran, timeout=timeout)


def evaluate(ran: CommandResult, *, timeout: float) -> CheckResult:
    """The check result for a command: exit code 0 passes, 1 warns, the rest is critical."""
    output = readable(ran.output.decode("utf-8", "surrogateescape"))
    if ran.total > len(ran.output):
        output = f"The last {len(ran.output)} of {ran.total} bytes:\n{output}"
    if ran.exit_code is None:
        text = f"The command timed out after {durations.format_ns(round(timeout * NANOSECONDS))}"
        return CheckResult(CRITICAL, f"{text}\n\n{output}" if output else text)
    return CheckResult({0: PASSING, 1: WARNING}.get(ran.exit_code, CRITICAL), output)
