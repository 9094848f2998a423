"""Whether a copy can work, from the outcomes of the tasks that it cannot do without."""

from __future__ import annotations

from math import inf
from typing import Final, NamedTuple

from .metrics import SyncMetrics

KUBERNETES: Final = "reach Kubernetes"
CATALOG: Final = "reach the catalog"
"""The tasks of every copy, also a waiting one."""

MAX_REFUSAL: Final = 10.0
MAX_SILENCE: Final = 60.0
"""Seconds of refused credentials, and of other failures, after which a worker gives up the lock."""


class _Failure(NamedTuple):
    since: float
    reason: str
    refused_since: float
    """Counted apart, because an API server that is starting answers 403 for a moment."""


class Health:
    """Threads may share it. Times are seconds on a monotonic clock."""

    def __init__(self, tasks: tuple[str, ...] = (KUBERNETES, CATALOG)) -> None:
        self._untried = set(tasks)
        self._failures: dict[str, _Failure] = {}
        self.is_starting = False
        """Whether the mesh is starting, which delays only the first answer of "ready"."""
        self._was_ready = False
        self.metrics = SyncMetrics()
        self.metrics.ready.set_function(lambda: not self.obstacles())

    def succeeded(self, task: str) -> None:
        """End the failures of ``task``."""
        self._failures.pop(task, None)
        self._untried.discard(task)

    def failed(self, task: str, error: Exception, *, now: float) -> None:
        """Note a failure of ``task``."""
        earlier = self._failures.get(task, _Failure(now, "", inf))
        is_refusal = getattr(error, "status", 0) in {401, 403}
        refused_since = min(earlier.refused_since, now) if is_refusal else inf
        self._failures[task] = _Failure(earlier.since, str(error), refused_since)
        self._untried.discard(task)

    def forget_work(self) -> None:
        """Drop the failures of the tasks that only a worker has."""
        for task in self._failures.copy().keys() - {KUBERNETES, CATALOG}:
            self.succeeded(task)

    def reaches_both(self) -> bool:
        """Whether Kubernetes and the catalog accept this copy."""
        return not (self._untried or KUBERNETES in self._failures or CATALOG in self._failures)

    def obstacles(self) -> list[str]:
        """The tasks that keep it from being ready."""
        return sorted({*self._untried.copy(), *self._failures.copy()})

    def answer_probe(self) -> list[str]:
        """The reasons against readiness, as a probe gets them."""
        failures = self._failures.copy()
        reasons = [
            f"{'cannot' if it in failures else 'has yet to'} {it}" for it in self.obstacles()
        ]
        if self.is_starting and not self._was_ready:
            reasons.append("waits for the proxy to serve the containers or pods")
        self._was_ready |= not reasons
        return reasons

    def reason_to_resign(self, *, now: float) -> str:
        """Why another copy should get its turn; empty if this one should go on."""
        for task, failure in self._failures.copy().items():
            if now - failure.since > MAX_SILENCE or now - failure.refused_since > MAX_REFUSAL:
                return f"cannot {task}: {failure.reason}"
        return ""
